"""Tables and figures of results. Figures are read as a person reads them: by the labels of their axes."""

import csv
import io
import json
import math
from copy import deepcopy
from dataclasses import replace
from functools import cache
from itertools import combinations
from xml.etree import ElementTree

import numpy as np
import pytest

from bflnode.fl.analyses.regressions.inference import estimate, spline_curve
from bflnode.node.cli.training.analysis_output import FileRequest
from bflnode.node.reports.analysis_export import by_stem
from bflnode.node.reports.analysis_files import result_files, write_files
from bflnode.node.reports.analysis_plots import FigureError, figures, without_terms
from bflnode.node.reports.drawing import text_width
from bflnode.node.support.result_table import ResultTable
from tests.fl.analyses.clinical import COLON, SPLINE, PlannedStudy, read
from tests.fl.analyses.private.test_private_analyses import clinic, run, sample

ARMS = ["=1+1", "</text>&\"'", "对照组（标准治疗）", "Доза 10 мг", "W" * 150, "long name " * 15 + "end"]
ARM = "reference(rx, Obs)"
ORIGIN = "{http://www.w3.org/2000/svg}"


@cache
def colon():
    table = dict(read("colon"))
    table["six"] = np.random.default_rng(0).choice(ARMS, len(table["site"]))
    table["sex"] = np.where(table["sex"] == 1, "M", "F")
    study = PlannedStudy(table)
    study.schema = replace(
        study.schema,
        columns=tuple(replace(one, unit="days") if one.name == "time" else one for one in study.schema.columns),
    )
    study.shards = [replace(shard, schema=study.schema.to_bytes()) for shard in study.shards]
    plan = study.planned_task(
        {**COLON, "name": "baseline", "analysis": "describe", "columns": ["age", "sex"], "by": "rx"},
        {**COLON, "name": "adjusted", "formula": f"{ARM} + {SPLINE} + log1p(nodes) + six"},
        {**COLON, "name": "sexes", "formula": ARM, "by": "sex"},
        {**COLON, "name": "centres", "formula": ARM, "per_site": True},
        {**COLON, "name": "broken", "formula": "log(nodes)"},
    )
    return json.loads(json.dumps(study.run_task(plan)))


def analysis(name):
    return deepcopy(next(one for one in colon()["analyses"] if one["name"] == name))


@cache
def files():
    return result_files(colon())


def rows(content):
    return list(csv.DictReader(io.StringIO(content.decode("utf-8-sig"), newline="")))


class Picture:
    """The texts, markers and lines of a figure, without its title and notes."""

    def __init__(self, svg):
        self.root = ElementTree.fromstring(svg)
        self.body = self.root.findall(f"{ORIGIN}g")[1]
        self.texts = [(one.text, float(one.get("x")), float(one.get("y"))) for one in self.body.iter(f"{ORIGIN}text")]
        self.words = " ".join(one.text for one in self.root.iter(f"{ORIGIN}text"))

    def line(self, label):
        """The texts to the right of the lowest text `label`, by position."""
        _, left, height = max((one for one in self.texts if one[0] == label), key=lambda one: one[2])
        return {x: text for text, x, y in self.texts if y == height and x > left}

    def scale(self, first, second, transform=float):
        """From a position to its value, by two labels of the horizontal axis."""
        start, end = ([x for text, x, _ in self.texts if text == label][-1] for label in (first, second))
        low, high = transform(float(first)), transform(float(second))
        return lambda x: low + (high - low) * (x - start) / (end - start)

    def marker(self, tooltip):
        [path] = (one for one in self.body.iter(f"{ORIGIN}path") if one.findtext(f"{ORIGIN}title") == tooltip)
        return points(path.get("d").strip("MZ")).mean(axis=0)

    def lines(self):
        return [(points(one.get("points")), one.attrib) for one in self.body.iter(f"{ORIGIN}polyline")]


def points(text):
    return np.array([pair.split(",") for pair in text.split()], float)


def test_estimates_and_covariance_are_read_back_bit_for_bit():
    found = analysis("adjusted")
    table, matrix = (rows(files()[f"adjusted-{name}.csv"]) for name in ("estimates", "covariance"))

    for key in ("coef", "se", "p", "ratio", "ratio_low", "ratio_high"):
        assert [float(row[key]) for row in table] == [term[key] for term in found["coefficients"]]
    assert [[float(row[term["term"]]) for term in found["coefficients"]] for row in matrix] == found["covariance"]


def test_a_failed_analysis_is_named_and_all_others_have_their_files(tmp_path, capsys):
    request = FileRequest(tmp_path, None, (), force=False)
    request.report(colon(), request.prepare(colon()), as_json=True)
    summary = {row["name"]: row for row in rows(files()["summary.csv"])}

    assert (summary["broken"]["status"], summary["broken"]["message"]) == ("failed", analysis("broken")["message"])
    assert capsys.readouterr() == ("", f"no files for broken, which failed: {analysis('broken')['message']}\n")
    assert not [name for name in files() if name.startswith("broken")]
    assert set(files()) >= {
        *("baseline-table1.csv", "baseline-log-rank.csv", "baseline-survival-rx.svg", "baseline-histogram-age.svg"),
        *("adjusted-forest.svg", "adjusted-spline-age.svg", "sexes-sex-F-estimates.csv", "sexes-subgroups.csv"),
        *("subgroups-rx_Lev.svg", "centres-sites.csv", "centres-sites-rx_Lev-plus-5FU.svg"),
    }


def test_table_one_is_written_at_full_precision_and_formatted():
    ages = read("colon")["age"][read("colon")["rx"] == "Obs"]
    [exact] = (row for row in rows(files()["baseline-table1.csv"]) if (row["column"], row["group"]) == ("age", "Obs"))
    formatted = {row["column"]: row["Obs"] for row in rows(files()["baseline-table1-formatted.csv"])}

    assert float(exact["mean"]) == pytest.approx(ages.mean(), rel=1e-9)
    assert formatted["age, mean (SD)"] == f"{ages.mean():.1f} ({ages.std(ddof=1):.1f})"


def test_no_cell_is_a_formula_and_numbers_stay_numbers():
    cells = {
        cell for name, one in files().items() if name.endswith(".csv") for row in rows(one) for cell in row.values()
    }
    table = ResultTable("<i>", ["@a", "b"], [[" =1", "-1.5"], ["\x1b对", "<b>"]], notes=["+x"])

    assert ("'=1+1" in cells, [cell for cell in cells if cell.startswith("=")]) == (True, [])
    assert table.to_csv() == "'@a,b\r\n' =1,-1.5\r\n\x1b对,<b>\r\n'+x,\r\n"
    assert table.to_text() == "<i>\n@a   b\n---  ----\n =1  -1.5\n?对  <b>\n+x"
    assert "".join(ElementTree.fromstring(table.to_html().replace("\x1b", "")).itertext()).count("<") == 2


def test_file_names_stay_in_the_folder_and_differ_on_every_file_system():
    names = ["../../x", "X", "x-2", "-x", "age < 65", "age > 65", "é", "e\u0301", "", "对" * 200]

    assert list(by_stem(([name, "t"], None) for name in names)) == [
        *("x-t", "X-t-2", "x-2-t", "x-t-3", "age-lt-65-t", "age-gt-65-t", "é-t", "é-t-2", "t", "对" * 16 + "-t")
    ]


def test_nothing_is_written_if_one_file_would_be_replaced(tmp_path):
    write_files(tmp_path, {"b.csv": b"mine"})
    with pytest.raises(FileExistsError, match=r"b\.csv already exists"):
        write_files(tmp_path, {"a.csv": b"1", "b.csv": b"2"})
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"b.csv": b"mine"}

    write_files(tmp_path, {"b.csv": b"mine"})
    write_files(tmp_path, {"b.csv": b"2"}, force=True)
    assert (tmp_path / "b.csv").read_bytes() == b"2"


def test_a_forest_plot_shows_each_interval_at_its_place_on_a_log_axis():
    picture = Picture(files()["adjusted-forest.svg"])
    term = next(one for one in analysis("adjusted")["coefficients"] if one["level"] == "Lev+5FU")
    value, (x, y) = picture.scale("1", "2", math.log), picture.marker("rx = Lev+5FU vs Obs")
    [interval] = (line[:, 0] for line, _ in picture.lines() if np.allclose(line[:, 1], y))

    assert [*value(interval), value(x)] == pytest.approx([term["coef_low"], term["coef_high"], term["coef"]], abs=2e-3)
    assert list(picture.line("Obs").values()) == ["312", "reference"]
    assert "{ratio:.3f} ({ratio_low:.3f} to {ratio_high:.3f})".format(**term) in picture.line("Lev+5FU").values()


def test_chosen_terms_are_shown_in_their_order_and_the_others_are_named():
    picture = Picture(figures(colon(), ["nodes", "rx_Lev+5FU"])["adjusted-forest"].svg)
    labels = [text for text, x, _ in picture.texts if x < 30]

    assert labels == ["Term", "log1p(nodes)", "rx", "Obs", "Lev+5FU"]
    assert "The model also has spline(age), six." in picture.words
    assert without_terms(colon(), ["six"]) == ["sexes (sex = F)", "sexes (sex = M)", "centres"]
    with pytest.raises(FigureError, match=r"term 'weight': choose from rx, spline\(age\)"):
        figures(colon(), ["weight"])


def test_a_spline_curve_passes_through_its_estimates():
    picture = Picture(files()["adjusted-spline-age.svg"])
    curve = max((line for line, _ in picture.lines()), key=len)
    ages, heights = picture.scale("40", "70")(curve[:, 0]), {text: y - 4 for text, _, y in picture.texts}
    effects = math.log(1.4) * (curve[:, 1] - heights["1"]) / (heights["1.4"] - heights["1"])

    expected = [one["coef"] for one in spline_curve(analysis("adjusted"), "age", ages, 55)]
    assert (ages[[0, -1]], effects) == (pytest.approx([39, 77], abs=0.02), pytest.approx(expected, abs=2e-3))


def test_the_numbers_at_risk_are_those_of_the_rows_at_the_times_of_the_axis():
    table, picture = read("colon"), Picture(files()["baseline-survival-rx.svg"])
    axis = max(y for text, _, y in picture.texts if text == "0")
    ticks = {x: float(text) for text, x, y in picture.texts if y == axis}

    for arm in ("Obs", "Lev", "Lev+5FU"):
        time, died = (table[name][table["rx"] == arm] for name in ("time", "status"))
        shown = {ticks[x]: int(text) for x, text in picture.line(arm).items() if x in ticks}
        assert shown == {at: ((time > at) | ((time == at) & (died == 0))).sum() for at in ticks.values()}
        assert list(shown)[:6] == list(range(0, 3000, 500))
    assert f"Log-rank p = {analysis('baseline')['log_rank']['p']:.3f}" in picture.words
    assert "time (days)" in picture.words


def test_six_curves_differ_without_colour_and_their_labels_stay_text():
    picture = Picture(files()["adjusted-survival-six.svg"])
    dashes = {style["stroke-dasharray"] for line, style in picture.lines() if len(line) > 2}

    assert len(dashes) == len(list(picture.body.iter(f"{ORIGIN}polygon"))) == 6
    assert set(ARMS[:4]) <= {text for text, _, _ in picture.texts}


def test_subgroups_and_sites_show_their_estimates_and_heterogeneity():
    for name, comparison in (
        ("subgroups-rx_Lev.svg", colon()["subgroups"][0]),
        ("centres-sites-rx_Lev.svg", analysis("centres")["per_site"][0]),
    ):
        picture = Picture(files()[name])
        for one in comparison["estimates"]:
            assert float(list(picture.line(one["label"]).values())[1].split()[0]) == pytest.approx(one["ratio"], 5e-3)
        assert f"Q = {comparison['heterogeneity']['q']:.2f}" in picture.words


def extreme():
    found = analysis("adjusted")
    for term, moments in zip(found["coefficients"][-4:], [(0, 9), (25, 400), (1e-5, 1e-6), (-900, 2)], strict=True):
        term.update(estimate(found, *moments))
    return found | {"target": "W\x00" * 100, "units": {"age": "years " * 30, "time": "日" * 90}}


def test_no_text_leaves_its_figure_or_covers_another():
    for figure in (*figures(colon()).values(), *figures(extreme()).values()):
        picture, boxes = Picture(figure.svg), []
        for one in (one for one in picture.body.iter(f"{ORIGIN}text") if "transform" not in one.attrib):
            width = text_width(one.text)
            left = float(one.get("x")) - width * ("start", "middle", "end").index(one.get("text-anchor")) / 2
            boxes.append((left, left + width, float(one.get("y")), one.text))
        assert [box for box in boxes if box[0] < 0 or box[1] > float(picture.root.get("width"))] == []
        assert [
            (a, b) for a, b in combinations(boxes, 2) if abs(a[2] - b[2]) < 12 and a[0] < b[1] and b[0] < a[1]
        ] == []


def test_an_interval_beyond_the_axis_has_an_arrow_and_its_figures():
    svg = figures(extreme())["forest"].svg

    assert svg.count("continues beyond the axis") == 5
    assert "7.20e+10 (2.38e-330 to 2.18e+351)" in svg


def test_private_results_keep_their_noise_intervals():
    study, model = sample("binary")
    described, evaluated = run(clinic(), "describe"), run(study, "evaluate", model)
    columns, scores = result_files(described), result_files(evaluated)

    def interval(content, key):
        return [float(rows(content)[0][f"{key}_noise_{end}"]) for end in ("low", "high")]

    assert interval(columns["columns.csv"], "mean") == described["variables"][0]["intervals"]["mean"]
    assert interval(scores["summary.csv"], "auc") == evaluated["intervals"]["auc"]
    assert interval(scores["calibration.csv"], "observed") == evaluated["calibration"][0]["intervals"]["observed"]
    for svg in (columns["histogram-age.svg"], scores["calibration.svg"]):
        assert "noise intervals" in Picture(svg).words
