"""The README's commands on real nodes of an offline machine. They run once, in the page's order."""

import json
import re

import pytest

from bflnode import load_model
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.chain.stored import open_store
from bflnode.node.support.formatting import percent
from tests.e2e.manual import missing_samples, run_page
from tests.e2e.network import Network, checks, run_program
from tests.e2e.tutorial import ROOT
from tests.offline import offline
from tests.screens import assert_fits, on_terminal

JOIN = "bflnode start --join testnet"
PAID = "until grep -q 'local-only.*guest1' first-terminal; do sleep 0.5; done; cat first-terminal"
TRIAL = "bflnode testnet run --data patients.csv --outcome diagnosis"
EXPORT = "bflnode model export --home patients-trial/node0 -o patients.safetensors --which global"
SHORTER = "sed -i 's/^rounds = .*/rounds = 2/; s/^seeds = .*/seeds = [1, 2]/' examples/experiments/own-rules/*.toml"
SCORING = """import torch
print("own model:", (model(torch.Tensor(digits.data / 16)).argmax(1).numpy() == digits.target).mean())"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """The folder in which the commands ran, with their `output`."""
    made = tmp_path_factory.mktemp("readme")
    demo = re.search(r"\ndemo:.*\n\t\$\(BIN\)/(.*)\n\n", (ROOT / "Makefile").read_text())[1]
    rows = [f"{age};{age % 7},5;{'ill' if age > 50 else 'healthy'}" for age in list(range(20, 80)) * 10]
    (made / "patients.csv").write_text("\n".join(["age;dose;diagnosis", *rows, "44;1,5;"]))
    output = run_page(
        "README.md",
        made,
        ("make demo", f"{demo} --keep demo > demo.txt"),
        (TRIAL, f"{TRIAL} -v 2 > trial.txt"),
        (JOIN, f"{JOIN} > first-terminal & {PAID}"),
        ("bflnode testnet down", "wait; bflnode testnet down"),
        ("--probe-mode aggregator", "--probe-mode aggregator --rounds 2 --keep bfln"),
        ("--tasks 3", "--tasks 3 --rounds 2 --keep wang"),
        ("\nEND\n", f"\n{SCORING}\nEND\n"),
        before=SHORTER,
        prefix=offline(),
    )
    (made / "output").write_text(output)
    return made


def report_in(network):
    return json.loads((network / "report.json").read_text())


def test_the_sample_output_is_printed(folder):
    assert missing_samples("README.md", (folder / "output").read_text()) == []


def test_the_own_model_learns(folder):
    assert float(re.search(r"own model: (\S+)", (folder / "output").read_text())[1]) > 0.9


def test_the_experiment_gives_tables_in_markdown_and_latex_and_figures_as_pdf(folder):
    assert {".md", ".tex", ".pdf"} <= {file.suffix for file in (folder / "own-rules").rglob("*")}
    assert "merit" in (folder / "own-rules/report.md").read_text()


def test_an_own_table_gives_a_report_on_one_screen_and_a_model_that_predicts(folder, monkeypatch):
    monkeypatch.chdir(folder)
    summary = (folder / "trial.txt").read_text()
    model = load_model(folder / "patients.safetensors")
    (folder / "new.csv").write_text("age;dose\n22;1,5\n78;1,5\n")

    assert summary.splitlines()[-1] == f"  {EXPORT}"
    assert "\n  bflnode task publish patients-trial --approve\n" in summary
    for text in ("patients.csv: 600 samples", "random parts", "left out: 1 without diagnosis", "epsilon 2", "Few sam"):
        assert text in summary
    assert model.predict_labels(folder / "new.csv").tolist() == ["healthy", "ill"]
    obstacles = report_in(folder / "patients-trial")["chain"]["model_obstacles"]
    assert obstacles == {"trees": "federated trees need at least 3 sites"}
    shown = on_terminal("testnet", "report", "patients-trial")
    assert_fits(re.sub(r"(?m)^  bflnode .*\n", "", shown), lines=30)  # a command is never wrapped


def test_the_method_of_bfln_finds_two_clusters(folder):
    report = report_in(folder / "bfln")

    assert set(checks(report).values()) == {True}
    assert [len(line["clusters"]) for line in report["rounds"]] == [2, 2]


def test_the_demo_finds_the_groups_beats_a_trained_baseline_and_catches_a_faulty_node(folder):
    kept, summary, report = folder / "demo", (folder / "demo.txt").read_text(), report_in(folder / "demo")

    (caught,) = [line for line in report["screening"] if line["left_out"]]
    assert (caught["node"], caught["left_out"], caught["pay"]) == ("node5", caught["screened"], 0)
    assert "The two groups are constructed: node1, node3 and node5 see the digits rotated. So is the fault" in summary
    assert "It earned nothing for them, and was expelled from the task." in summary
    assert "[node0 node2 node4] [node1 node3]" in summary.replace("*", "")
    assert "[node1* node3*]" in summary, "the two of a pair tie as centroids"
    assert "Pearson correlation of the models' prototypes" in " ".join(summary.split())
    pay = {one["node"]: one["net"] for one in report["rounds"][-1]["payments"]}
    assert pay["node0"] == pay["node2"] == pay["node4"] > pay["node1"] == pay["node3"]
    assert len({line["aggregator"] for line in report["rounds"]}) > 2
    together, alone = map(float, re.search(r"([0-9.]+) % together and ([0-9.]+) % alone", summary).groups())
    baselines = [line["control_accuracy"] for line in report["rounds"] if line["control_accuracy"]]
    assert together > max(alone, 100 * max(baselines))
    assert percent(max(baselines)) in " ".join(summary.split()) or alone > 100 * max(baselines), "an overfit is named"
    assert baselines[0] > 0.75, "the baseline is trained from the first round on"
    assert_fits(on_terminal("testnet", "report", kept), lines=45)
    text = run_program("testnet", "report", str(kept), "--full")
    home, model = str(kept / "node0"), folder / "result.safetensors"
    run_program("task", "result", "digits", "--home", home, "-o", str(model))
    assert model.exists()
    assert list(report["models"]) == ["node0", "node1", "node2", "node3", "node4"]
    scores = report["models"]["node0"]["scores"]
    assert [one["kind"] for one in scores] == ["global", "personalised", "local-only"]
    assert all(one["command"] in text for one in scores)
    assert " ".join(percent(one["metrics"]["accuracy"]) for one in scores) in " ".join(text.split())
    assert json.loads(run_program("queue", "--home", home, "--json"))["queue"]


def test_reputation_from_earlier_tasks_weighs_the_race(folder):
    kept, report = folder / "wang", report_in(folder / "wang")

    kinds = [one["kind"] for one in report["models"]["node0"]["scores"]]
    assert kinds == ["global", "global", "personalised", "local-only"]
    faulty = report["balances"][4]["account"]
    races = {line["task"]: {one["account"]: one for one in line["election"]["candidates"]} for line in report["rounds"]}
    assert [race[faulty]["reputation"] for race in races.values()] == [2, -2, -5.5]
    assert len({one["weight"] for one in races[0].values()}) == 1
    for race in (races[1], races[2]):
        assert race.pop(faulty)["weight"] < min(one["weight"] for one in race.values())
    with open_store(Network(kept).testnet.homes[0]) as store:
        tasks = all_tasks(store.history(store.load_state()))
    assert len({task.requester for task in tasks}) == 1
    assert len({task.specification.validation_set for task in tasks}) == 3
    shown = on_terminal("testnet", "report", kept)
    assert re.search(r"\n 2 +reputation .* -5.5 *\n +race weight .* 5 *\n", shown)
    assert "Barred from task 2: node4: reputation -6" in " ".join(shown.split())
    assert all(f"{line['earned'] / 1e6:.2f}" in shown for line in report["balances"])
    values = [site["contribution"] for site in report["statements"][0]["sites"] if site["included_rounds"]]
    assert [f"{value / 1e6:z.4f}" in shown for value in values] == [True] * 4
    assert_fits(shown, lines=45)
