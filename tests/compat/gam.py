"""The "gam" archive: the folder of a `gam` trial at three sites, on which a second `gam` task is running.

Each patient has two rows. The outcome depends on a curve of the age, and on its interaction with the pulse. South codes
its wards differently, and has a column mapping. North has a second dataset that fits both tasks, so its home records
which one the second task got.

    task    kind                                               state
    0       the trial's own: epsilon 1.5, unmasked, 8 rounds   done, with final scores
    masked  epsilon 1, secure aggregation, shared noise        stopped in the middle

`sites/` has the sources, and `results/` south's exported models. `released.json` has the release's JSON output for the
stopped homes, each export's predictions, and the task that the folder gives on a new network.
"""

from pathlib import Path

import bflnode
from tests.compat.skewed import KINDS

TRIAL_ROUNDS, RUNNING_ROUNDS = 8, 10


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
