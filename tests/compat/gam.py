"""Makes the "gam" archive: the folder of a `gam` trial at three sites, on which a second `gam` task is running.

`freeze.py` runs this with the packages and tests of the version to be frozen. Each patient has two rows. The outcome
depends on a curve of the age, and on its interaction with the pulse. South codes its wards differently, and has a
column mapping. North has a second dataset that fits both tasks, so its home records which one the second task got.

    task    kind                                               state
    0       the trial's own: epsilon 1.5, unmasked, 8 rounds   done, with final scores
    masked  epsilon 1, secure aggregation, shared noise        stopped in the middle

`sites/` has the sources, and `results/` south's exported models. `released.json` has the release's JSON output for the
stopped homes, each export's predictions, and the task that the folder gives on a new network.
"""

import json
import sys
from pathlib import Path

import numpy as np

import bflnode
from bflnode.client import connect
from tests.compat.invited import output, stop
from tests.compat.skewed import KINDS
from tests.compat.studies import do, save_table, wait_until
from tests.compat.trial import WARD_CODES, task_on_new_network

SITES, PERSONS = ("north", "south", "east"), 400

TRIAL_ROUNDS, RUNNING_ROUNDS = 8, 10

SETTLED_ROUNDS = 3
"""The running task's minimum number of settled rounds. It has its counts by then, and has begun to fit."""

MASKED = ("epsilon=1", "secure_aggregation=true", "shared_noise=true", f"rounds={RUNNING_ROUNDS}")

PREDICT = "model predict FOLDER/sites/new.csv --task 0 --which"

COMMANDS = {
    "north": ("status", "journal", "data list", "data report", "task show masked"),
    "south": (
        *("status", "chain head", "journal", "data mapping shard", "task list", "task show 0", "reward audit"),
        *("rounds --task 0", "round 2 --task 0", "round 2 --task masked", "model list --scores --task 0"),
        *("model eval --task 0", "model importance --task 0", "model curves --task 0"),
        *(f"{PREDICT} {kind}" for kind in KINDS),
    ),
}


def save_patients(path: Path, seed: int, persons: int, *, has_codes: bool = False) -> None:
    """Write a synthetic table with a category and missing values."""
    generator, rows = np.random.default_rng([11, seed]), 2 * persons
    age, pulse, noise = generator.normal(size=(3, rows))
    wards = generator.choice(list(WARD_CODES), rows)
    is_ill = 2 * age + age**2 + age * pulse + (wards == "surgery") + noise > 1
    save_table(
        path,
        patient=[f"{path.stem}-{row // 2}" for row in range(rows)],
        age=(55 + 10 * age).round(1),
        pulse=[round(80 + 12 * value, 1) if row % 10 else "" for row, value in enumerate(pulse)],
        ward=[WARD_CODES[ward] for ward in wards] if has_codes else wards,
        state=np.where(is_ill, "ill", "healthy"),
    )


def try_gam(folder: Path) -> None:
    """Run the trial, and export its models at south."""
    (sources := folder.with_name("gam-sites")).mkdir()
    for seed, site in enumerate(SITES):
        save_patients(sources / f"{site}.csv", seed, PERSONS, has_codes=site == "south")
    (sources / "south.toml").write_text("".join(f'value.ward.{code} = "{ward}"\n' for ward, code in WARD_CODES.items()))
    task = ("--architecture", "gam", "--epsilon", 1.5, "--rounds", TRIAL_ROUNDS)
    do("testnet", "run", "--sites", sources, "--outcome", "state", "--unit", "patient", *task, "--keep", folder)
    sources = sources.rename(folder / "sites")
    save_patients(sources / "new.csv", 3, 20, has_codes=True)
    save_patients(sources / "later.csv", 4, 100)
    (folder / "results").mkdir()
    for kind in KINDS:
        output(folder, "south", f"model export --which {kind} -o FOLDER/results/{kind}.safetensors")


def begin_masked(folder: Path) -> None:
    """Publish the trial's task again at north, with other settings, and stop all nodes during it."""
    settings = " ".join(f"--set {setting}" for setting in MASKED)
    output(folder, "north", "data add later FOLDER/sites/later.csv --unit patient --disjoint")
    try:
        do("testnet", "up", folder)
        output(folder, "north", f"task publish FOLDER --name masked {settings} --data shard --yes")
        with connect(folder / "north") as node:
            wait_until("it has enough rounds", lambda: node.task("masked")["round"] > SETTLED_ROUNDS)
    finally:
        stop(folder)
        do("testnet", "down", folder)


def predictions(file: Path, kind: str, table: Path) -> dict[str, object]:
    """The results of a model file in Python. The local-only model has trees, whose inputs are no columns."""
    model = bflnode.load_model(file)
    return {
        "id": model.id,
        "probabilities": model.predict_proba(table).tolist(),
        "labels": model.predict_labels(table).tolist(),
        "logits": model(model.read(table)).tolist(),
        "importance": model.feature_importance() if kind != "local-only" else {},
    }


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    try_gam(folder)
    begin_masked(folder)
    recorded = {site: {line: output(folder, site, line) for line in lines} for site, lines in COMMANDS.items()}
    assert recorded["north"]["task show masked"]["round"] < RUNNING_ROUNDS - 1, "stopped late: try again"
    table = folder / "sites" / "new.csv"
    recorded["files"] = {kind: predictions(folder / "results" / f"{kind}.safetensors", kind, table) for kind in KINDS}
    recorded["task"] = task_on_new_network(folder, folder.with_name("gam-founder"))
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
