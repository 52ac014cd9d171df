"""The terminal, notebooks, the dashboard, CSV files and figures show the same report."""

import html
import json
import re
from functools import cache
from pathlib import Path

import pytest

from bflnode.fl.analyses.notes import NOTE_KINDS
from bflnode.node.cli.console.analysis_text import show_analysis
from bflnode.node.dashboard.public_pages import Pages
from bflnode.node.reports.analysis_files import result_files
from bflnode.node.reports.cautions import notes_of
from bflnode.node.reports.sections import report_sections
from bflnode.studies import Results
from tests.node.dashboard.test_analysis_files import Picture, rows
from tests.node.reports.cases import CASES, parts, result

CAUTIONS = {
    "untidy": "repeated-persons merged-values discarded-values uncounted-changes",
    "untidy description": "repeated-persons merged-values discarded-values uncounted-changes",
    "untidy version 1": "uncounted-merges",
    "curves of version 1": "version-1-curves",
    "no person column": "not-clustered",
    "some person columns": "repeated-persons partly-clustered",
    "few persons": "few-clusters",
    "repeated events": "repeated-events model-based-hazards-test",
    "unequal sites": "sites-without-rows uninformative-sites few-events",
    "equal sites": "no-site-variance",
    "per site": "omitted-sites",
    "subgroups": "not-clustered omitted-subgroup failed-subgroup",
    "propensity": "estimated-weights model-based-hazards-test version-2-weights version-2-hazards-test",
    "suspected code": "suspected-codes",
    "balance": "estimated-weights one-arm-sites imbalance unknown-balance",
    "reversed site": "contradicting-sites",
    "imputation": "imputation-assumptions few-imputations imputation-convergence version-2-imputation",
    "table 1": "withheld-groups approximate-quartiles version-2-quartiles",
    "two classes": "metrics-per-row",
    "three classes": "metrics-per-row averaged-auc",
    "private classes": "noise clipped-log-loss",
    "private errors": "noise clipped-errors",
    "private description": "noise clipped-values",
    "private without rows": "noise count-within-noise",
}
WITHOUT_FIGURES = {"three classes", "private errors", "private without rows"}
RELEASED_NOTES = json.loads(Path(__file__).with_name("released_notes.json").read_text())


@cache
def template():
    return Pages(None)._templates.get_template("analysis.html")


@cache
def files(case):
    return result_files(result(case))


def whole_reports(found, capsys):
    """The page is without its figures, whose footnotes would hide a missing note."""
    show_analysis(found)
    page = re.sub(r"(?s)<svg.*?</svg>", "", template().render(analysis=found, task="ab" * 32, root=""))
    summary = Results(found, "study").summary()
    return {
        "terminal": capsys.readouterr().out,
        "Python": summary.as_text(),
        "notebook": html.unescape(summary.as_html()),
        "dashboard": html.unescape(page),
    }


def footnotes(name, content):
    if name.endswith(".svg"):
        return Picture(content).words.replace("\N{NO-BREAK SPACE}", " ")
    return rows(content)[-1].get("warning", "")


def test_only_analysed_columns_get_the_caution_about_suspected_codes():
    (found,) = (one for one in notes_of(result("suspected code")) if one["code"] == "suspected-codes")

    assert "age = 999 may mean missing" in found["text"]


def test_every_caution_has_a_case():
    cautions = {code for code, (severity, _) in NOTE_KINDS.items() if severity == "caution"}
    from_membership = {"new-split"}  # needs a chain: see test_lost_history.py

    assert {code for case in CASES for code in CAUTIONS[case].split()} == cautions - from_membership


@pytest.mark.parametrize("case", CASES)
def test_every_caution_is_in_all_five_outputs(case, capsys):
    cautions = [one for own in Results(result(case), "study").cautions.values() for one in own]
    outputs = whole_reports(result(case), capsys)
    for suffix in (".csv", ".svg"):
        outputs[suffix] = " ".join(footnotes(*file) for file in files(case).items() if file[0].endswith(suffix))
    if case in WITHOUT_FIGURES:
        assert outputs.pop(".svg") == ""

    assert {one["code"] for one in cautions} == set(CAUTIONS[case].split())
    absent = [(one["code"], name) for one in cautions for name, text in outputs.items() if one["text"] not in text]
    assert absent == ([("merged-values", ".svg")] if case == "untidy description" else [])  # no histogram of categories
    listed = [row["code"] for row in rows(files(case)["notes.csv"]) if row["severity"] == "caution"]
    assert listed == [one["code"] for one in cautions]
    assert all([note["text"] for note in one["typed_notes"]] == one["notes"] for one in parts(result(case)))


@pytest.mark.parametrize("case", ["table 1", "balance", "per site", "subgroups", "curves of version 1"])
def test_all_front_ends_have_the_same_facts_tables_and_remarks(case, capsys):
    found = result(case) | {"round": 9, "model": "feed" * 16, "cohort": ["first-account"]}
    expected = {"table 1": ["Kaplan-Meier estimate, group = B"], "per site": ["first-account"]}.get(case, [])
    for section in report_sections(found):
        expected += [section.heading, section.obstacle, *section.remarks, *(value for _, value in section.facts)]
        expected += [text for table in section.tables for text in (table.title, *table.rows[-1], *table.notes)]

    for name, output in whole_reports(found, capsys).items():
        assert [text for text in expected if text not in output] == [], name


@pytest.mark.parametrize(
    ("case", "words", "names"),
    [
        ("no person column", "--unit", "summary.csv estimates.csv joint-tests.csv forest.svg spline-age.svg"),
        ("per site", "no estimates of their own", "sites.csv sites-heterogeneity.csv sites-arm_drug.svg"),
        ("repeated events", "is model-based", "hazards-tests.csv forest.svg"),
        ("untidy description", "cause: values", "summary.csv columns.csv histograms.csv"),
        ("subgroups", "which failed", "wards-subgroups.csv subgroups-stage_II.svg subgroups-stage_III.svg"),
    ],
)
def test_a_caution_is_in_exactly_the_files_that_it_concerns(case, words, names):
    assert {name for name, content in files(case).items() if words in footnotes(name, content)} == set(names.split())


@pytest.mark.parametrize(
    ("case", "errors"),
    [
        ("no person column", "robust (HC0), not clustered"),
        ("subgroups", "robust (HC0), not clustered"),
        ("some person columns", "robust (HC0), clustered by person only at sites with a person column"),
        ("few persons", "robust (HC0), clustered by person"),
    ],
)
def test_figures_name_the_standard_errors_that_were_computed(case, errors):
    for figure in Results(result(case), "study").figures().values():
        before, named, after = Picture(figure.svg).words.partition(f"Standard errors: {errors}.")
        assert (bool(named), "clustered" in before + after) == (True, case == "few persons")  # "Analysed as"


def test_figures_name_imputation_and_the_subset():
    assert "Pooled over 5 imputations" in Picture(files("imputation")["forest.svg"]).words
    assert "score > -9 and ward == early" in Picture(files("subgroups")["subgroups-stage_II.svg"]).words


def test_a_selected_analysis_and_a_single_table_keep_their_cautions():
    plan, summary = Results(result("subgroups"), "study"), Results(result("no person column"), "study").summary()

    assert plan["wards"].cautions == plan.cautions
    assert (["--unit" in str(table) for table in summary.tables], str(summary).count("--unit")) == ([True] * 3, 1)


def test_the_type_of_a_note_decides_whatever_its_code_and_wording():
    newer = {"code": "future", "severity": "caution", "text": "Mind this.", "tables": ["estimates"], "subjects": []}
    harmless = newer | {"severity": "remark", "text": "Warning: a column's name."}
    found = result("few persons") | {"notes": [newer["text"], harmless["text"]], "typed_notes": [newer, harmless]}

    assert rows(result_files(found)["estimates.csv"])[0]["warning"] == "Mind this."


@pytest.mark.parametrize("case", RELEASED_NOTES)
def test_a_stored_report_without_typed_notes_keeps_their_texts(case):
    for found, texts in zip(parts(result(case)), RELEASED_NOTES[case], strict=True):
        stored = {key: value for key, value in found.items() if key != "typed_notes"} | {"notes": texts}
        known_faults = [one for one in notes_of(found) if one["code"].startswith("version-2")]

        assert [one["text"] for one in notes_of(stored)] == [*texts, *(one["text"] for one in known_faults)]


def test_a_report_that_0_3_0_stored_prints_its_notes_and_the_warning_about_its_curves(capsys):
    keys = "analysis status failure message target event time site_effects sites rows_used rows_dropped events"
    lists = "coefficients references metrics variables curves calibration"
    stored = {key: value for key, value in result("curves of version 1").items() if key in f"{keys} {lists}".split()}
    stored["curves"] = [{key: curve[key] for key in ("column", "level", "points")} for curve in stored["curves"]]

    show_analysis(stored | {"notes": ["Mind this."]})

    printed = capsys.readouterr().out
    assert ("Mind this." in printed, "They can be far too low" in printed) == (True, True)
