"""The training defaults that a stored experiment ran with, for its report. They depend on its edition."""

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

from bflnode.fl.train.settings import PLAIN, SiteTraining, TrainingOptions
from bflnode.node.tasks.task_file import DEFAULTS, Training

from .file import EQUAL_STEPS_EDITION, Experiment, MethodEntry
from .run_task import LOCAL, entry_training, is_linear, is_plain, with_table_defaults
from .task import TASK_LABEL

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

_FORMER_MIN_STEPS = 20
"""Before `EQUAL_STEPS_EDITION`, only `prior-rows` and a node's baseline had a minimum."""


def stored_table_defaults(experiment: Experiment) -> Experiment:
    """`with_table_defaults` under the experiment's edition."""
    return with_table_defaults(experiment) if experiment.edition >= TABLE_EDITION else experiment


def stored_training(
    experiment: Experiment, entry: MethodEntry, metadata: Mapping[str, Any], *, is_tabular: bool
) -> SiteTraining | None:
    """`entry_training` under the experiment's edition; None also for an entry whose runs have not begun."""
    edition, is_local = experiment.edition, entry.name == LOCAL
    if edition >= EQUAL_STEPS_EDITION:
        training = entry_training(experiment, entry, is_tabular=is_tabular)
        steps = metadata.get("min_steps", {}).get(entry.title)
        return None if training is None or steps is None else replace(training, min_steps=steps)
    defaults: dict[str, Any] = {"warm_up": is_local and not is_plain(entry)}
    if not metadata.get("has_fedavg_defaults"):
        defaults["min_steps"] = _former_min_steps(experiment, entry, is_tabular=is_tabular)
    had_terms = experiment.task_settings.probe_mode == "public"
    if entry.title == TASK_LABEL and not had_terms:
        defaults["local_training"] = PLAIN
    if is_local and (edition < SECOND_BASELINE_EDITION or not had_terms):
        defaults["version"] = 1
    if edition < (BASELINE_EDITION if is_local else REGULARISED_EDITION):
        defaults |= asdict(TrainingOptions()) | {"warm_up": False}
    elif is_tabular:
        if edition < TABLE_EDITION and not (is_local and experiment.task is not None):
            defaults["min_steps"] = 0
    elif edition < BASELINE_EDITION and experiment.training.model_fields_set & Training.model_fields.keys():
        defaults["min_steps"] = 0
    return entry_training(experiment, entry.model_copy(update=defaults | entry.settings), is_tabular=is_tabular)


def _former_min_steps(experiment: Experiment, entry: MethodEntry, *, is_tabular: bool) -> int:
    settings = experiment.task_settings if entry.title == TASK_LABEL or entry.name == LOCAL else DEFAULTS
    if is_plain(entry):
        return 0
    if settings.is_given("min_steps"):
        return settings.min_steps
    has_prior = settings.rule == DEFAULTS.rule and settings.probe_mode == "public" and not settings.epsilon
    suits_model = is_linear(experiment) if is_tabular else settings.local_training != PLAIN
    return _FORMER_MIN_STEPS if has_prior and suits_model and experiment.training.epochs == Training().epochs else 0
