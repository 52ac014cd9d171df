"""Makes the "screened" archive: four sites whose private tasks have screened sums, a cancellation and named sites.

`freeze.py` runs this with the packages and tests of the version to be frozen. Each patient has two rows, and every site
imports its table with the unit column `patient`. West has reversed its outcome.

    task       kind                                                     state
    0          the trial's own, linear; west multiplies its sums        done; every round has left west's sum out
    reversed   `gam` at all sites, published by north                   cancelled by north's node, which named west
    three      the same again, with the other `NAMED_SITES`             done, with final scores
    running    linear, at the `NAMED_SITES`                             stopped in the middle

All tasks have used the dataset `shard`. North also has `later`, with other patients and a budget of its own, which no
task has used. `sites/` has the sources, and `released.json` the release's JSON output for the stopped homes.
"""

import json
import sys
from pathlib import Path

import numpy as np

from bflnode.client import connect
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from tests.compat.invited import output, stop
from tests.compat.skewed import KINDS, scored_kinds
from tests.compat.studies import do, save_table, wait_until

SITES = ("east", "north", "south", "west")

NAMED_SITES = SITES[:-1]

PERSONS, TRIAL_ROUNDS, RUNNING_ROUNDS = 500, 2, 8

TASKS = ("0", "reversed", "three", "running")

OF_EVERY_SITE = ("status", "journal", "data list", "data report", "task list", "task show reversed")

COMMANDS = {
    "north": (
        *OF_EVERY_SITE,
        *("chain head", "reward audit", "reputation show", "task show 0", "task show three", "task show running"),
        *("round 1 --task 0", "rounds --task reversed", "round 2 --task three", "model list --scores --task three"),
        "model predict FOLDER/sites/later.csv --task three --which global",
    ),
    "west": (*OF_EVERY_SITE, "data labels", "reward explain --round 1 --task 0"),
}


def save_patients(path: Path, seed: int, persons: int, *, is_reversed: bool = False) -> None:
    """Write a synthetic table in which the age predicts the outcome well."""
    age, pulse, noise = np.random.default_rng([12, seed]).normal(size=(3, 2 * persons))
    save_table(
        path,
        patient=[f"{path.stem}-{row // 2}" for row in range(2 * persons)],
        age=(55 + 10 * age).round().astype(int),
        pulse=(80 + 12 * pulse).round().astype(int),
        state=np.where((3 * age + pulse + noise > 0) != is_reversed, "ill", "healthy"),
    )


def try_with_faulty_site(folder: Path) -> None:
    """Run the trial, after which west sends its sums unscaled."""
    (sources := folder.with_name("screened-sites")).mkdir()
    for seed, site in enumerate(SITES):
        save_patients(sources / f"{site}.csv", seed, PERSONS, is_reversed=site == "west")
    task = ("--outcome", "state", "--unit", "patient", "--epsilon", 1, "--rounds", TRIAL_ROUNDS)
    do("testnet", "run", "--sites", sources, *task, "--faulty", 1, "--no-control", "--keep", folder)
    save_patients(sources.rename(folder / "sites") / "later.csv", len(SITES), 20)
    change_settings(Home(folder / "west"), {"training": {"update_scale": 1.0}})
    change_settings(Home(folder / "north"), {"training": {"control": True}})


def publish(folder: Path, source: str, name: str, *settings: str) -> None:
    """Publish an earlier task again at north."""
    options = " ".join(f"--set {setting}" for setting in settings)
    output(folder, "north", f"task publish {source} --name {name} {options} --data shard --yes")


def run_tasks(folder: Path) -> None:
    """Run the published tasks, and stop all nodes during the last one."""
    named = f"sites={json.dumps(NAMED_SITES, separators=(',', ':'))}"
    try:
        do("testnet", "up", folder)
        with connect(folder / "north") as node:
            publish(folder, "0", "reversed", "architecture=gam", "epsilon=2", "rounds=10")
            wait_until("north has cancelled the task", lambda: node.task("reversed")["status"] == "cancelled")
            publish(folder, "reversed", "three", named)
            wait_until("the second task is done", lambda: node.task("three")["status"] == "done")
            wait_until("it is scored", lambda: scored_kinds(folder, "north", "three") == set(KINDS))
            publish(folder, "0", "running", named, f"rounds={RUNNING_ROUNDS}")
            wait_until("the third task has begun to fit", lambda: node.task("running")["round"] > 2)
    finally:
        stop(folder)
        do("testnet", "down", folder)


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    try_with_faulty_site(folder)
    run_tasks(folder)
    output(folder, "north", "data add later FOLDER/sites/later.csv --unit patient --disjoint")
    recorded = {site: {line: output(folder, site, line) for line in lines} for site, lines in COMMANDS.items()}
    assert recorded["north"]["task show running"]["round"] < RUNNING_ROUNDS - 1, "stopped late: try again"
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
