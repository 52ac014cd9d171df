"""The stored experiments, and the tables that are made of them."""

import re
import tomllib
from csv import DictReader
from itertools import islice, product
from pathlib import Path

import pytest
import tomli_w

from benchmarks import result_tables, results
from bflnode.node.experiments.file import ExperimentError

ROOT = Path(__file__).parent.parent

TABLES = ROOT / "benchmarks" / "stored"

EXPERIMENTS = ROOT / "examples" / "experiments" / "results"

HEADER = "method,alpha,seed,round,received,post,global,loss\n"


FILES = {path.stem: path for folder in (TABLES, EXPERIMENTS) for path in folder.glob("*.toml")}


def test_published_experiments_have_their_files() -> None:
    published = {path.stem for path in TABLES.glob("*.json")}

    assert published
    assert published <= FILES.keys()


@pytest.mark.parametrize("name", sorted(path.stem for path in TABLES.glob("*.json")))
def test_a_published_table_has_every_round_of_every_run_of_its_experiment_once(name: str) -> None:
    experiment = tomllib.loads(FILES[name].read_text())
    expected = product(
        experiment["seeds"],
        experiment["alphas"],
        [method.get("label", method["name"]) for method in experiment["methods"]],
        range(1, experiment["rounds"] + 1),
    )

    with (TABLES / f"{name}.csv").open(newline="") as file:
        rows = [(int(row["seed"]), float(row["alpha"]), row["method"], int(row["round"])) for row in DictReader(file)]

    if name in result_tables.FULL_DATA:  # runs follow each other, so a part is the beginning of the whole
        assert rows
        assert rows == list(islice(expected, len(rows)))
    else:
        assert sorted(rows) == sorted(expected)


def test_a_run_stands_beside_the_papers_figure_with_its_round_and_sampling_error(tmp_path, monkeypatch):
    name = "full-cifar10-convnet"
    (tmp_path / "bfln-paper.csv").write_bytes((TABLES / "bfln-paper.csv").read_bytes())
    rows = ("paa-5,0.1,1,1,0.1,0.2,0.3,1", "paa-5,0.1,1,2,0.4,0.7,,1", "local,0.1,1,1,0.1,1.0,0.2,1")
    (tmp_path / f"{name}.csv").write_text(HEADER + "\n".join(rows))
    clients = ("paa-5,1,0,0.2,25", "paa-5,1,1,0.2,100", "paa-5,2,0,0.5,25", "paa-5,2,1,0.9,100", "local,1,0,1.0,25")
    for table in ("clients.csv", "measures.csv"):
        (tmp_path / table).write_text("\n".join(("method,round,client,post,test_samples", *clients)))
    monkeypatch.setattr(result_tables, "TABLES", tmp_path)

    results.collect_last_round(tmp_path, tmp_path / f"{name}-clients.csv")

    assert result_tables.beside_paper().splitlines()[2:] == [
        "| CIFAR-10, convnet | 0.1 | 2 | 70.0 ± 5.2 | - | - | - | 87.7, 85.8 |",
        "| CIFAR-10, convnet | 0.1 | 1 | - | - | - | 100.0 ± 0.0 | 87.7, 85.8 |",
    ]


@pytest.mark.slow
def test_running_an_experiment_writes_its_tables_and_figure_and_trains_only_once(tmp_path, monkeypatch, capsys):
    experiment = tomllib.loads((EXPERIMENTS / "bfln-figure-2.toml").read_text())
    experiment |= {"architecture": "mlp", "rounds": 2, "clients": 8, "alphas": [0.5], "data": {"kind": "digits"}}
    (tmp_path / "bfln-figure-2.toml").write_text(tomli_w.dumps(experiment))
    monkeypatch.setattr(results, "EXPERIMENTS", tmp_path)
    command, stored = ["run", str(tmp_path / "runs"), "bfln-figure-2"], tmp_path / "runs" / "stored"

    results.main(command)
    assert "round 2 of 2" in capsys.readouterr().err
    (stored / "bfln-figure-2.png").unlink()
    results.main(command)

    assert "round" not in capsys.readouterr().err
    assert (stored / "bfln-figure-2.png").read_bytes().startswith(b"\x89PNG")
    payouts = result_tables.read_payouts("bfln-figure-2", stored)
    assert {method: len(clients) for method, clients in payouts.items()} == {"paa-2": 8, "paa-7": 8}


def test_missing_images_are_named_before_any_run(tmp_path):
    with pytest.raises(ExperimentError, match="wang-figure-2-resnet needs --cifar10 FOLDER"):
        results.main(["run", str(tmp_path), "wang-figure-2-cnn", "wang-figure-2-resnet"])

    assert list(tmp_path.rglob("state.json")) == []


def test_the_readme_lists_every_benchmark_once():
    folder = ROOT / "benchmarks"
    rows = (folder / "README.md").read_text(encoding="utf-8").partition("## All benchmarks")[2].splitlines()
    listed = [name for row in rows if row.startswith("| `") for name in re.findall(r"`(\w+)`", row.split("|")[1])]
    present = {path.relative_to(folder).parts[0].removesuffix(".py") for path in folder.rglob("*.py")}

    assert sorted(listed) == sorted(present - {"__init__"})


def test_methods_are_compared_with_the_first_one_on_the_same_alpha_and_seed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [
        *("ours,0.1,1,1,0,0.2,,1", "ours,0.1,1,2,0,0.5,,1", "ours,0.1,2,2,0,0.9,,1", "ours,0.1,3,2,0,0.1,,1"),
        *("level,0.1,2,2,0,0.8,,1", "level,0.1,1,2,0,0.7,,1"),
        *("worse,0.1,2,2,0,0.7,,1", "worse,0.1,1,2,0,0.2,,1"),
        *("better,0.1,2,2,0,1.0,,1", "better,0.1,1,2,0,0.7,,1", "ours,0.5,1,2,0,0.4,,1"),
    ]
    (tmp_path / "made.csv").write_text(HEADER + "\n".join(rows) + "\n")
    monkeypatch.setattr(result_tables, "TABLES", tmp_path)

    assert result_tables.accuracies("post", "made").splitlines() == [
        "| method | POST |",
        "| --- | --- |",
        "| ours | .500 ± .400 |",
        "| level | .750 ± .071 ≈ |",
        "| worse | .450 ± .354 |",
        "| better | .850 ± .212 ↑ |",
    ]
    assert result_tables.differences("post", "made").splitlines()[2:] == [
        "| level | -.050 ± .212 |",
        "| worse | +.250 ± .071 |",
        "| better | -.150 ± .071 |",
    ]
    assert result_tables.differences("post", "made", methods={"worse": "without a part"}).splitlines()[2:] == [
        "| without a part | +.250 ± .071 |"
    ]


def test_comparisons_stand_side_by_side(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, rows in {
        "slow": ["ours,0.1,1,1,0,0.5,,1", "ours,0.3,1,1,0,0.25,,1"],
        "quick": ["ours,0.3,1,1,0,0.75,,1", "theirs,0.3,1,1,0,0.6,,1"],
    }.items():
        (tmp_path / f"{name}.csv").write_text(HEADER + "\n".join(rows) + "\n")
    monkeypatch.setattr(result_tables, "TABLES", tmp_path)

    assert result_tables.accuracies("post", "slow", "quick").splitlines() == [
        "| method | POST, slow, alpha 0.1 | POST, slow, alpha 0.3 | POST, quick |",
        "| --- | --- | --- | --- |",
        "| ours | .500 | .250 | .750 |",
        "| theirs | - | - | .600 |",
    ]
