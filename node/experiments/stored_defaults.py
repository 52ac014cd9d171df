"""The training defaults that a stored experiment ran with, for its report. They depend on its edition."""

from dataclasses import asdict
from typing import Any

from bflnode.fl.train.settings import SiteTraining, TrainingOptions
from bflnode.node.tasks.task_file import Training

from .file import Experiment, MethodEntry
from .run_task import LOCAL, entry_training, with_table_defaults

REGULARISED_EDITION = 6
"""From this edition on, `prior-rows` defaults to regularised training with a minimum of steps."""

BASELINE_EDITION = 7
"""From this edition on, `local` is a node's baseline, and only `training.epochs` turns the minimum of steps off."""

TABLE_EDITION = 8
"""From this edition on, a linear model of a table has its own learning rate and minimum of steps."""

SECOND_BASELINE_EDITION = 9
"""From this edition on, the baseline of a task with terms has version 2."""

SAMPLING_EDITION = 12
"""From this edition on, an absent client follows its cluster, and the last round scores absent clients too."""


def stored_table_defaults(experiment: Experiment) -> Experiment:
    """`with_table_defaults` under the experiment's edition."""
    return with_table_defaults(experiment) if experiment.edition >= TABLE_EDITION else experiment


def stored_training(experiment: Experiment, entry: MethodEntry, *, is_tabular: bool) -> SiteTraining | None:
    """`entry_training` under the experiment's edition."""
    edition, is_local = experiment.edition, entry.name == LOCAL
    defaults: dict[str, Any] = {}
    if is_local and edition < SECOND_BASELINE_EDITION:
        defaults["version"] = 1
    if edition < (BASELINE_EDITION if is_local else REGULARISED_EDITION):
        defaults |= asdict(TrainingOptions()) | {"warm_up": False}
    elif is_tabular:
        if edition < TABLE_EDITION and not (is_local and experiment.task is not None):
            defaults["min_steps"] = 0
    elif edition < BASELINE_EDITION and experiment.training.model_fields_set & Training.model_fields.keys():
        defaults["min_steps"] = 0
    return entry_training(experiment, entry.model_copy(update=defaults | entry.settings), is_tabular=is_tabular)
