"""The grid of the rules for clusters: its data, events, report and command, on scikit-learn's digits."""

from dataclasses import replace
from itertools import islice

import numpy as np
import pandas as pd
import pytest
from click.testing import CliRunner
from sklearn.datasets import load_digits

from benchmarks.scorecard.grid import __main__ as command
from benchmarks.scorecard.grid import measure, report, sites
from benchmarks.scorecard.grid.cells import CELLS, Cell, Drawn, Event
from benchmarks.scorecard.grid.ledger import CellRun
from benchmarks.scorecard.grid.measure import CURRENT, ONE_CLUSTER, RULES
from bflnode.consensus.state.tables import PARTICIPANTS

CENTRE = "fashion-3-2-centre/none"
EDITION_9 = {"edition": 9, "task": {}}


@pytest.fixture
def folder(tmp_path, monkeypatch):
    pixels, labels = load_digits(return_X_y=True)
    images = (15 * pixels).astype(np.uint8).reshape(-1, 1, 8, 8)
    np.savez(tmp_path / "digits.npz", inputs=images, outcome=[f"digit{label}" for label in labels])
    monkeypatch.setitem(sites.SOURCES, "fashion", replace(sites.SOURCES["fashion"], file="digits.npz", side=0))
    return tmp_path


def test_sites_share_no_sample_even_if_a_class_runs_out(folder):
    drawn = sites.draw(Drawn("fashion", "000", 2, "centre", sizes=(400, 400, 400)), folder, 0)

    samples = np.concatenate([part.inputs for part in (*drawn.training, drawn.outside)])
    assert len(np.unique(samples, axis=0)) == len(samples)
    assert [site.histogram()[1] > 0 for site in drawn.training] == [True, False, False]
    assert np.bincount(drawn.outside.labels, drawn.group_weights[0]) == pytest.approx([1, 1])


def test_failures_count_only_runs_that_have_their_reference():
    results = {(1, CURRENT): 52, (1, ONE_CLUSTER): 80, (2, CURRENT): 78, (2, ONE_CLUSTER): 80, (3, CURRENT): 60}
    runs = {
        (CENTRE, seed, rules): {
            "cell": CENTRE,
            "seed": seed,
            "rules": rules,
            "result": result,
            "chance": 50,
            "pay": 0.8,
        }
        for (seed, rules), result in results.items()
    }

    assert report.failure_table(command.frame(runs)).splitlines()[2:] == [
        "| no groups | the global model is over 3 points behind `clusters = 1` | 1 of 2 | 0 of 0 | 28.0 points |",
        "| no groups | the global model is no better than guessing | 1 of 3 | 0 of 0 |  |",
        "| no groups, `clusters = 1` | the global model is no better than guessing | 0 of 2 | 0 of 0 |  |",
        "| no groups | an honest site earns under 0.8 of the best pay | 0 of 3 | 0 of 0 | 0.80 |",
    ]


def test_a_fault_is_compared_with_the_same_layout_without_it():
    results = {"two-classes-8/none": 90, "two-classes-10/sign": 60, "cifar-4-2-rates/late": 70}
    results |= {"cifar-4-2-rates/sign": 72, "fashion-5-4-pairs/sign": 10}
    runs = pd.DataFrame({"cell": results.keys(), "result": results.values(), "chance": [50, 50, 50, 50, 25]})

    found = report.fault_table(runs.assign(seed=1, rules=CURRENT, faulty_pay=[0, 0.2, 0, 0.4, 1]))

    assert found.splitlines()[2:] == [
        "| sign flip | 2 | 2 | 0.30 | 0.40 | -14.0 ± 16.0 | -30.0 |",
        "| sign flip | more | 1 | 1.00 | 1.00 | - | - |",
    ]


@pytest.mark.slow
def test_an_outage_of_the_majority_changes_only_the_old_result_with_or_without_cached_training(folder, monkeypatch):
    monkeypatch.setitem(RULES, "old", EDITION_9)
    cell = Cell(Drawn("fashion", "00011", 10, "equal", "labels"), Event(absent=(0, 1, 2), missed=4, rounds=11))

    old, new = (measure.measure(cell, rules, 0, folder) for rules in ("old", CURRENT))

    assert old["result_fall"] > 50 > 5 > new["result_fall"]
    assert new["clusters"].split()[5:] == ["00011", *["...00"] * 4, "00011"]
    measure._prepared.cache_clear()
    assert measure.measure(cell, CURRENT, 0, folder) == new


@pytest.mark.slow
def test_a_random_update_reaches_the_ledger(folder):
    layout = Drawn("fashion", "00", 2, "equal")

    def revealed(fault):
        cell = Cell(layout, Event(fault))
        run = CellRun(cell, sites.draw(layout, folder, 0), RULES[CURRENT] | {"seeds": [0]}, folder / f"run{fault}", {})
        next(run.rounds())
        return {run.chain.number_of(one.account): one.revealed for one in run.chain.settled(1).clients}

    honest, faulty = revealed(""), revealed("noise")
    assert [honest[site] == faulty[site] for site in (0, 1)] == [True, False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("evasion", "expected"), [("", (False, 2)), ("new-data", (True, 2)), ("one-class", (False, 1))]
)
def test_an_evasion_reaches_the_ledger(folder, evasion, expected):
    cell = Cell(Drawn("fashion", "00", 2, "equal"), Event("liar", evasion))
    run = CellRun(cell, sites.draw(cell.layout, folder, 0), RULES[CURRENT] | {"seeds": [0]}, folder / "run", {})

    list(islice(run.rounds(), 2))  # a newcomer whose update is accepted is none in the next round

    *_, (_, liar) = PARTICIPANTS.scan(run.chain.tree, run.chain.settled(1).slot.task)
    assert (liar.is_newcomer, np.count_nonzero(liar.histogram)) == expected


@pytest.mark.slow
def test_the_command_resumes_reuses_references_and_lists_a_worse_cell(folder, monkeypatch):
    def invoke(*words):
        return CliRunner().invoke(command.main, [str(folder), "--stored", str(folder / "grid.csv"), *words])

    assert "no cell matches" in invoke("--label", "new", "--cell", "centre").stderr
    assert "benchmarks.prepare_data" in invoke("--label", "new").stderr
    assert invoke("--label", "new", "--cell", CENTRE, "--store").stderr.count("Run ") == 2
    again = invoke("--label", "new", "--cell", CENTRE)
    assert (again.exit_code, again.stderr) == (0, "")

    monkeypatch.setitem(RULES, CURRENT, EDITION_9)
    worse = invoke("--label", "old", "--cell", CENTRE)

    assert (worse.exit_code, worse.stderr.count("Run ")) == (1, 1)
    assert f"{CENTRE}, seed 21: pay 0.60, stored 1.00" in worse.stdout


def test_the_stored_runs_have_the_present_cells():
    stored = command.read(command.STORED)

    assert len(stored) == len(pd.read_csv(command.STORED))
    assert {name for name, _, _ in stored} == set(CELLS)
