"""The grid's tasks on sums, on an invented table, and the manual's tables of faults."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

pd = pytest.importorskip("pandas")
pytest.importorskip("torch")

from click.testing import CliRunner  # noqa: E402

from benchmarks import fault_tables  # noqa: E402
from benchmarks.scorecard.grid import sum_cells, sums  # noqa: E402
from benchmarks.scorecard.grid.sum_sites import TABLES  # noqa: E402

ROUNDS, OTHER_SITES = 8, 2


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    generator, folder = np.random.default_rng(0), tmp_path_factory.mktemp("data")
    x, other = generator.normal(size=(2, 9000)).round(3)
    outcome = np.where(x + generator.normal(0, 0.5, len(x)) > 0, "yes", "no")
    table = pd.DataFrame({"x": x, "other": other, "site": TABLES["hotels"].sites * 3000, "outcome": outcome})
    (folder / "faults").mkdir()
    table.to_csv(folder / "faults/hotels.csv", index=False)
    return folder


@pytest.fixture(scope="module")
def comparison(folder: Path) -> sum_cells.Comparison:
    return sum_cells.Comparison(folder, "linear", "hotels", 0)


def counts(row: sum_cells.Row) -> tuple[str | float, ...]:
    return tuple(row[name] for name in ("faulty_left_out", "faulty_updates", "honest_left_out", "honest_updates"))


def test_the_ledger_leaves_garbage_unpaid_and_expels_its_site(comparison) -> None:
    bounded, absent = (comparison.row(comparison.setup, 0, fault, "all") for fault in ("garbage", "absent"))

    assert (bounded["loss"], bounded["faulty_pay"]) == (absent["loss"], 0)
    assert counts(bounded) == (3, 3, 0, OTHER_SITES * ROUNDS)
    assert bounded["loss"] < 10


def test_a_masked_task_survives_one_impossible_total_and_has_no_loss_after_two(comparison) -> None:
    masked = replace(comparison.setup, masks="own-noise")

    once, always = (comparison.row(masked, 0, "huge", duration) for duration in ("one", "all"))

    assert (counts(once), abs(once["loss"]) < 1) == ((1, 1, 0, OTHER_SITES * ROUNDS), True)
    assert (counts(always), np.isnan(always["loss"])) == ((2, 2, 0, OTHER_SITES * 2), True)


def test_honest_tasks_are_stored_and_not_repeated(folder, tmp_path, monkeypatch) -> None:
    monkeypatch.setitem(sum_cells.DATA, "linear", ("hotels",))
    monkeypatch.setattr(sums, "use_one_thread", lambda: None)
    output = tmp_path / "runs.csv"
    words = [str(folder), "--part", "honest", "--kind", "linear", "--seed", "0", "--output", str(output)]

    _, second = (CliRunner().invoke(sums.main, words, catch_exceptions=False) for _ in range(2))

    rows = pd.read_csv(output, index_col="situation")
    assert (tuple(rows.index), second.stderr) == (sum_cells.SITUATIONS, "")
    assert rows[["is_done", "left_out"]].drop_duplicates().to_numpy().tolist() == [[1, 0]]
    assert rows.loc["crashes", "noise"] > 5 * rows.loc["ordinary", "noise"]


def test_missing_data_is_named_before_any_run(folder, tmp_path) -> None:
    result = CliRunner().invoke(sums.main, [str(folder), "--kind", "logistic", "--output", str(tmp_path / "runs.csv")])

    advice = "see 'Faults in sums' in benchmarks/README.md"
    assert result.stderr == f"Error: missing {folder / 'faults/votes.csv'}: {advice}\n"


@pytest.mark.parametrize(
    ("losses", "text"),
    [([1, 4], "2.5 (4.0)"), ([-0.01, np.nan], "0.0 (0.0), 1 failed"), ([np.nan, np.nan], "all failed")],
)
def test_a_cell_counts_the_runs_without_a_result(losses, text) -> None:
    runs = pd.DataFrame({"loss": losses, "faulty_pay": [0, 1], "honest_left_out": [1, 2]})

    assert fault_tables.cell(runs) == f"{text} · 0.50 · 3 left out"


@pytest.mark.parametrize(("change", "message"), [("fault", "the fault other"), ("kind", "only 1 of 2 runs")])
def test_no_stored_run_is_dropped_from_the_table(change, message) -> None:
    run = {"kind": "gam", "sites": "equal", "fault": "x2", "rounds": "all"}

    with pytest.raises(ValueError, match=message):
        fault_tables.fault_grid(pd.DataFrame([run]), pd.DataFrame([run | {"kind": "mlp", change: "other"}]))
