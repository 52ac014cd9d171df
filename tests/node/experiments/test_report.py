"""What is said about experiments: summaries over seeds, reports, and the verbs of the command line."""

import json
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pandas as pd
import pytest
from click.testing import CliRunner, Result

from bflnode.node.cli.root import bflnode
from bflnode.node.experiments.file import ExperimentError, parse_experiment
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.report_markup import latex_text, to_latex, to_markdown
from bflnode.node.experiments.results import RoundResult, last_rounds, spread
from bflnode.node.experiments.store import TABLES, ExperimentFolder, RunState, make_folder, open_folder
from bflnode.node.support.result_table import ResultTable

FILE = """
name = "made"
rounds = 2
clients = 3
seeds = [1, 2]
[[methods]]
name = "paa"
[[methods]]
name = "fedavg"
"""


def made(directory: Path, rounds: int = 2) -> ExperimentFolder:
    """An experiment with chosen numbers: post is 0.1 * round + 0.2 * seed, and a client is paid its number."""
    file = directory / "file.toml"
    file.write_text(FILE)
    folder = make_folder(directory / "made", file, parse_experiment(FILE.encode(), file), FILE.encode())
    folder.save_metadata(packages={"torch": "1"})
    for plan in folder.plans:
        run = folder.run(plan)
        run.prepare(None)
        sizes: dict[str, int] = {}
        for number in range(1, rounds + 1):
            place = (plan.entry.title, "0.5", plan.seed, number)
            measured = (0.5, 0.1 * number + 0.2 * plan.seed, 0.25 if number == 2 else None, 1.0)
            paid = [(*place, client, "none", 0, 3, 0, 0, client * 10**6, 5, 1) for client in range(3)]
            rows: dict[str, Sequence[Sequence[object]]] = {"rounds.csv": [(*place, 3, *measured, 2**20, 0, 1, 2, "ab")]}
            if plan.entry.name == "paa":
                rows["payouts.csv"] = paid
            sizes = run.append(rows)
        if rounds:
            run.save(RunState(round=rounds, head="ab" * 32, newcomers="", sizes=sizes))
    return folder


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(bflnode, ["experiment", *arguments], standalone_mode=False)


def test_the_standard_deviation_is_the_samples_and_one_seed_has_none() -> None:
    assert spread([0.4, 0.6]).deviation == pytest.approx(0.1 * 2**0.5)
    assert spread([0.4]).deviation is None


def test_only_last_rounds_of_finished_runs_are_summarised() -> None:
    results = [
        RoundResult("m", 0.1, seed, number, {"post": 0.1 * number + seed})
        for seed, last in ((1, 2), (2, 2), (3, 1))
        for number in range(1, last + 1)
    ]

    last = last_rounds(results, 2)[("m", 0.1)]["post"]
    assert (last.mean, last.count) == (pytest.approx(1.7), 2)


@pytest.mark.slow
def test_a_report_has_tables_over_seeds_plots_and_what_the_ledger_paid(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib", reason="the extra `experiments` isn't installed")
    folder = made(tmp_path)

    answer = write_report([folder], tmp_path / "report", True)

    text = (tmp_path / "report" / "report.md").read_text()
    assert "| fedavg | 0.500 ± 0.141 |" in text
    assert "| paa | 0.250 ± 0.000 |" in text
    assert "| paa-alpha0.5-seed1 | 0.000 | 2.000 | 4.000 | 0.000 |" in text
    assert "| fedavg | 1.000 | 0.000 | 2.00 | 1.00 |" in text
    names = {Path(path).name for path in answer["plots"]}
    assert names == {
        *("received-alpha0.5.png", "post-alpha0.5.png", "global-alpha0.5.png"),
        *("rewards-paa-alpha0.5-seed1.png", "rewards-paa-alpha0.5-seed2.png"),
    }
    assert all(Path(path).read_bytes().startswith(b"\x89PNG") for path in answer["plots"])
    assert json.loads((tmp_path / "report" / "report.json").read_text()) == answer
    assert answer["experiments"][0]["last_round"][1]["post"]["mean"] == pytest.approx(0.5)


def test_without_matplotlib_the_message_says_what_to_install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    folder = made(tmp_path)

    with pytest.raises(ExperimentError, match=r"pip install 'bflnode\[experiments\]', or report with --no-plots"):
        write_report([folder], tmp_path, True)
    assert write_report([folder], tmp_path, False)["plots"] == []


def test_an_experiment_without_a_round_has_nothing_to_report(tmp_path: Path) -> None:
    with pytest.raises(ExperimentError, match="no learning round has ended yet"):
        write_report([made(tmp_path, rounds=0)], tmp_path, False)


def test_tables_of_a_run_begin_with_their_columns(tmp_path: Path) -> None:
    folder = made(tmp_path)

    for name, columns in TABLES.items():
        assert (folder.run(folder.plans[0]).path / name).read_text().splitlines()[0] == ",".join(columns)


def test_the_list_says_how_far_experiments_are(tmp_path: Path) -> None:
    made(tmp_path, rounds=1)

    (listed,) = json.loads(invoke("list", str(tmp_path), "--json").output)
    assert (listed["name"], listed["state"], listed["finished"]) == ("made", "stopped", 0)
    first = listed["runs"][0]
    assert (first["name"], first["round"], first["rounds"]) == ("paa-alpha0.5-seed1", 1, 2)
    assert "made: 0 of 4 runs done, stopped" in invoke("list", str(tmp_path / "made")).output
    assert "no experiments here" in invoke("list", str(tmp_path / "made" / "runs")).output


def test_a_damaged_experiment_doesnt_hide_the_others(tmp_path: Path) -> None:
    made(tmp_path)
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken" / "experiment.toml").write_text("name = ")

    broken, whole = json.loads(invoke("list", str(tmp_path), "--json").output)
    assert (broken["state"], whole["state"]) == ("damaged", "done")
    assert "experiment.json is missing or damaged" in broken["error"]


def test_an_experiment_that_is_done_is_not_run_again(tmp_path: Path) -> None:
    made(tmp_path)

    output = invoke("resume", str(tmp_path / "made")).output
    assert "made: 4 of 4 runs done, done" in output
    assert "reused 4 of 4 runs" in output
    assert (tmp_path / "made" / "rounds.csv").read_text().count("\n") == 1 + 2 * 4


def test_resuming_what_isnt_there_says_how_to_begin(tmp_path: Path) -> None:
    with pytest.raises(ExperimentError, match="make one with `bflnode experiment run"):
        CliRunner().invoke(
            bflnode, ["experiment", "resume", str(tmp_path)], standalone_mode=False, catch_exceptions=False
        )


LISTED = """
name = "listed"
rules = "rules.py"
rounds = 3
clients = 5
seeds = [1, 2]
architecture = "linear"
methods = [{ name = "picky" }, { name = "prior-rows" }, { name = "fedavg" }]
data = { samples = 400 }
training = { epochs = 1 }
attack = { name = "scale", share = [0, 0.35], strength = 1000 }
"""

RULES = """
from bflnode.methods import Mechanism

class Picky(Mechanism):
    name = "picky"

    def screen(self, gathered):
        return [one.client for one in gathered.sent if one.client != gathered.seed % 5]
"""


@pytest.fixture(scope="module")
def listed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A real experiment with a mechanism, a ledger and a method without pay. Clients 3 and 4 attack."""
    directory = tmp_path_factory.mktemp("listed")
    (directory / "rules.py").write_text(RULES)
    (directory / "file.toml").write_text(LISTED)
    assert invoke("run", str(directory / "file.toml"), "-o", str(directory / "out")).exception is None
    return directory / "out"


def written(
    directory: Path, settings: str, runs: dict[str, dict[str, list[tuple]]], method: str = "bfln"
) -> ExperimentFolder:
    """Two rounds of the methods a and b. Rows start with their round, and rounds.csv ends a run."""
    content = f"""name = "hand"
rounds = 2
methods = [{{ name = "{method}", label = "a" }}, {{ name = "{method}", label = "b" }}]
{settings}""".encode()
    file = directory / "file.toml"
    folder = make_folder(directory / "hand", file, parse_experiment(content, file), content)
    for plan in folder.plans:
        if tables := runs.get(f"{plan.entry.title}{plan.seed}"):
            run = folder.run(plan)
            run.prepare(None)
            run.append(
                {name: [(plan.entry.title, 0.5, plan.seed, *row) for row in rows] for name, rows in tables.items()}
            )
            run.save(RunState(round=tables["rounds.csv"][-1][0], head="", newcomers=""))
    return folder


def accuracies(*values: float) -> dict[str, list[tuple]]:
    return {"rounds.csv": [(number, 1, one, one, one, 1, 0, 0, 1, one, "") for number, one in enumerate(values, 1)]}


def reported(folder: ExperimentFolder, **options: str) -> tuple[dict[tuple[str, str], dict], str]:
    (answer,) = write_report([folder], folder.path, False, **options)["experiments"]
    return {(one["method"], one["measure"]): one for one in answer["comparisons"]}, (
        folder.path / "report.md"
    ).read_text()


def test_differences_are_paired_by_the_seeds_that_both_methods_finished(tmp_path: Path) -> None:
    runs = {"a1": (0, 0.1), "a2": (0, 0.5), "a3": (0, 0.9), "b1": (0, 0.2), "b2": (0, 0.8), "b3": (0.7,)}
    folder = written(tmp_path, "seeds = [1, 2, 3]", {name: accuracies(*values) for name, values in runs.items()})

    text = reported(folder)[1]
    assert "| a | 0.500 ± 0.400 |\n| b | 0.500 ± 0.424 (n = 2) |" in text
    assert "| b | +0.200 ± 0.100 (n = 2) |" in text
    assert "| b | 0.000 | 0.000 | 0.25 | 1.00 |" in text
    assert reported(folder, against="b")[0]["a", "post"]["difference"] == pytest.approx(-0.2)
    with pytest.raises(ExperimentError, match="has no method 'c': give --against one of a, b"):
        reported(folder, against="c")


def test_pay_counts_fees_final_pay_and_clients_without_rows(tmp_path: Path) -> None:
    """Of the attackers 3 and 4, only 3 trains. Client 1 is expelled after round 1, and client 2 is paid for nothing."""
    trained = [(number, client, int(client == 3)) for number in (1, 2) for client in (0, 1, 3)]
    paid = [(1, 0, "none", 10, 0), (1, 1, "none", 10, 0), (1, 3, "copy", 0, 0), (1, 4, "no_client", 0, 6)]
    paid += [(2, 0, "none", 10, 2), (2, 2, "no_client", 8, 0), (2, 3, "none", 10, 0)]

    def tables(paid: list[tuple]) -> dict[str, list[tuple]]:
        rows = [(number, client, why, 0, 1, net, 0, net, fee, 0) for number, client, why, net, fee in paid]
        return accuracies(0, 0) | {"clients.csv": trained, "payouts.csv": rows}

    first = tables(paid) | {"contributions.csv": [(2, 0, 1, 20, 0), (2, 3, 1, 4, 0)]}
    first["aggregators.csv"] = [(1, 4, 1), (2, 0, 0)]
    second = tables([(1, 3, "none", 10, 0)]) | {"aggregators.csv": [(2, 3, 1)]}
    settings = 'clients = 5\nattack = { name = "lazy", share = 0.35 }\nseeds = [1]'
    found, text = reported(written(tmp_path, settings, {"a1": first, "b1": second}))

    expected = {
        "attacker_pay": (20 / 2) / (60 / 3),
        "attacker_rounds": 1 / 2,
        "attacker_updates_left_out": 1 / 2,
        "honest_updates_left_out": 1 / 4,
        "honest_clients_left_out": 1,
    }
    assert {key: found["a", key]["mean"] for key in expected} == expected
    assert not found.keys() & {("b", "attacker_pay"), ("b", "attacker_rounds")}
    assert "honest clients earned nothing in b-alpha0.5-seed1" in text
    assert "2 of 5 clients attack with lazy." in text


@pytest.mark.parametrize("edition", [11, 12])
def test_the_report_says_which_clients_a_sampled_run_covers(tmp_path: Path, edition: int) -> None:
    settings = f'edition = {edition}\nclients = 5\nsample = 1\nseeds = [1]\nattack = {{ name = "noise" }}'
    text = reported(written(tmp_path, settings, {"a1": accuracies(0, 0) | {"clients.csv": [(1, 0, 0), (2, 1, 0)]}}))[1]

    assert ("including those that were not sampled" in text) == (edition == 12)
    assert ("only the clients that were sampled" in text, "largest cluster's model" in text) == (edition == 11,) * 2
    assert "no attacker was ever sampled in a-alpha0.5-seed1" in text


def test_the_centralised_baseline_is_said_to_ignore_the_attack(tmp_path: Path) -> None:
    tables = accuracies(0, 0) | {"clients.csv": [(1, 9, 1)]}
    folder = written(tmp_path, 'seeds = [1]\nattack = { name = "noise" }', {"a1": tables}, "centralised")

    assert "clients attack with noise, strength 1." in reported(folder)[1]
    assert "a sends no updates, so it ignores the attack." in (folder.path / "tables/hand/summary.tex").read_text()


@pytest.mark.slow
def test_a_metrics_name_is_not_drawn_as_a_formula(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib", reason="the extra `experiments` isn't installed")
    tables = accuracies(0, 0) | {"metrics.csv": [(2, 0, 0, "received", r"$\cost$", 1)]}
    folder = written(tmp_path, 'seeds = [1]\nrecipe = "own"', {"a1": tables}, "fedavg")

    (path,) = write_report([folder], tmp_path, True)["pdf_plots"]

    assert Path(path).read_bytes().startswith(b"%PDF")


def test_many_excluded_clients_are_summed_in_the_text_and_listed_in_the_json(tmp_path: Path) -> None:
    tables = accuracies(0) | {"payouts.csv": [(1, client, "rejected", *[0] * 7) for client in range(100)]}
    folder = written(tmp_path, "clients = 100\nseeds = [1, 2]", {"a1": tables, "a2": tables})

    assert "| a-alpha0.5 | the method's own screening (200) | - |" in reported(folder)[1]
    assert len(json.loads((folder.path / "report.json").read_text())["experiments"][0]["excluded_clients"]) == 200


@pytest.mark.slow
def test_the_figures_of_a_real_experiment_equal_a_calculation_from_its_csv_files(listed: Path, tmp_path: Path) -> None:
    def attacked(name: str) -> pd.DataFrame:
        return pd.read_csv(listed / f"{name}.csv").query("share > 0")

    run, paid = ["method", "seed"], attacked("payouts").eval("total = net + aggregator_income")
    honest, hostile = paid.query("client < 3"), paid.query("client >= 3")
    expected = {
        "received": attacked("rounds").query("round == 3").groupby(run)["received"].mean(),
        "attacker_pay": (hostile.groupby(run)["total"].sum() / 2) / (honest.groupby(run)["total"].sum() / 3),
        "attacker_rounds": attacked("aggregators").groupby(run)["hostile"].mean(),
        "honest_updates_left_out": honest.eval("out = exclusion != 'none'").groupby(run)["out"].mean(),
        "attacker_updates_left_out": hostile.eval("out = exclusion != 'none'").groupby(run)["out"].mean(),
    }

    (answer,) = write_report([open_folder(listed)], tmp_path, False)["experiments"]

    found = {(one["method"], one["measure"]): one for one in answer["comparisons"] if one["attack"] == "scale"}
    for key, values in expected.items():
        own, paired = values["prior-rows"], values["prior-rows"] - values["picky"]
        figures = [found["prior-rows", key][name] for name in ("mean", "deviation", "difference", "standard_error")]
        assert figures == pytest.approx([own.mean(), own.std(), paired.mean(), paired.sem()]), key
    assert ("fedavg", "attacker_pay") not in found
    assert len(answer["last_round"]) == 6
    assert [tuple(one.values())[:4] for one in answer["methods"]] == [
        ("picky", False, True, ["own"]),
        ("prior-rows", True, True, ["updates", "labels"]),
        ("fedavg", False, False, []),
    ]
    assert "No ledger checked the pay of picky." in (tmp_path / "tables/listed/summary.tex").read_text()
    assert "The rule file is rules.py (SHA-256 " in (tmp_path / "report.md").read_text()


@pytest.mark.slow
def test_the_command_names_latex_and_pdf_files_on_standard_error(listed: Path, tmp_path: Path) -> None:
    pytest.importorskip("matplotlib", reason="the extra `experiments` isn't installed")

    result = invoke("report", str(listed), "-o", str(tmp_path), "--against", "fedavg")

    assert result.stdout == f"{tmp_path}/report.md\n"
    assert (
        result.stderr == f"LaTeX tables: {tmp_path}/tables/listed/*.tex\nPDF figures: {tmp_path}/plots/listed/*.pdf\n"
    )
    assert "Differences from fedavg" in (tmp_path / "tables/listed/differences.tex").read_text()
    for name in ("received-by-share-alpha0.5-scale", "attacker-pay-by-share-alpha0.5-scale", "post-alpha0.5-no-attack"):
        content = (tmp_path / "plots/listed" / f"{name}.pdf").read_bytes()
        assert (b"/FontFile2" in content, b"/Type3" in content) == (True, False)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("pdflatex"), reason="pdflatex is not installed")
@pytest.mark.parametrize("columns", ["onecolumn", "twocolumn"])
def test_latex_tables_compile_and_fit_the_page(listed: Path, tmp_path: Path, columns: str) -> None:
    text = "[a]_b & 5% #1 $x^2$ {~} \\end{table} <|> `é` 損失 10² α Gießen Łęg CO₂"
    odd = ResultTable(text, ["Method", *[text] * 6], [[text] * 7, ["*", *"-" * 6]], notes=[text])
    (tmp_path / "odd.tex").write_text(to_latex(odd, text), encoding="utf-8")
    alphabets = (latex_text(chr(code)) for code in (*range(0x500), *range(0x1D00, 0x2300), *range(0xFB00, 0xFB07)))
    (tmp_path / "alphabets.tex").write_text("\n\n".join(alphabets), encoding="utf-8")
    paths = [*write_report([open_folder(listed)], tmp_path, False)["latex_tables"], "odd.tex", "alphabets.tex"]
    inputs = "".join(rf"\input{{{path}}}" for path in paths)
    preamble = rf"\documentclass[{columns}]{{article}}\usepackage{{booktabs,graphicx}}"
    (tmp_path / "paper.tex").write_text(rf"{preamble}\begin{{document}}{inputs}\end{{document}}")

    command = ["pdflatex", "-interaction=nonstopmode", "-halt-on-error", "paper.tex"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, errors="replace", check=False)

    assert done.returncode == 0, done.stdout
    assert "Overfull" not in done.stdout
    assert "too large" not in done.stdout


@pytest.mark.parametrize(
    ("label", "expected"),
    [
        ("10² Gießen, Besanc\u0327on", "10² Gießen, Besançon"),
        ("\N{GREEK SMALL LETTER ALPHA} λ Δ ς", r"$\alpha$ $\lambda$ $\Delta$ $\varsigma$"),
        ("CO₂ x⁴ ≠", r"CO\textsubscript{2} x\textsuperscript{4} $\neq$"),
        ("Łęg", r"Ł{\fontencoding{T1}\selectfont ę}g"),
        ("損 ∉", "(U+640D) (U+2209)"),
    ],
)
def test_a_label_keeps_its_text_in_latex(label: str, expected: str) -> None:
    assert latex_text(label) == expected


def test_markdown_shows_a_metrics_name_literally() -> None:
    assert to_markdown(ResultTable("", ["a|b", "_x_ <i> error_rate"], []))[0] == r"| a\|b | \_x\_ \<i> error_rate |"
