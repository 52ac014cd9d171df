"""The task settings of one run of an experiment, from its `[task]` table or from one of its methods."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.fl.models.task_model import TaskModel
from bflnode.node.tasks.assembly import with_default_steps
from bflnode.node.tasks.conflicts import check_settings
from bflnode.node.tasks.task_file import MICRO, STANDARD_TASK, TaskSettings, Training
from bflnode.node.tasks.venues import EXPERIMENT

from .file import Experiment, MethodEntry
from .task import TASK_EDITION

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method

_PLAIN_SETTINGS = frozenset({"memory", "interpolation"})


def run_settings(experiment: Experiment, model: TaskModel, seed: int) -> TaskSettings:
    """The settings in `[task]`, completed for a run; raises `OrderError`."""
    settings, defaults = experiment.task_settings, EXPERIMENT.defaults
    # The ledger bounds evaluated rounds times the maximum number of participants.
    most = None if settings.pay == "shapley" else defaults["max_participants"]
    own = {
        "architecture": model.id if experiment.model.defines_inputs else "",
        "seed": seed,
        "participants": min(experiment.clients_per_round, MAX_CLIENTS),
        "min_participants": settings.min_participants or defaults["min_participants"],
        "max_participants": settings.max_participants or most,
    }
    settings = settings.model_copy(update=own)
    check_settings(settings)
    return settings


def min_steps(experiment: Experiment, entry: MethodEntry) -> int:
    """The `min_steps` of the default strategy: its entry's, or that of a task with the experiment's settings."""
    if "min_steps" in entry.settings:
        return int(entry.settings["min_steps"])
    given = experiment.training.model_dump(include=set(Training.model_fields), exclude_unset=True)
    is_plain = entry.settings.get("local_training") == "plain" or entry.settings.keys() & _PLAIN_SETTINGS
    settings = TaskSettings.model_construct(
        architecture=experiment.architecture,
        encoder=experiment.encoder,
        recipe=experiment.recipe if experiment.model.has_own_loop else "",
        training=Training.model_construct(**given),
        local_training="plain" if is_plain else None,
    )
    return with_default_steps(settings, rules_of(experiment.edition)).min_steps


def with_task_defaults(method: "Method", experiment: Experiment, entry: MethodEntry, *, is_tabular: bool) -> "Method":
    """The default strategy with a task's defaults for all that its entry leaves open. Other methods are unchanged."""
    from bflnode.fl.methods.prior_rows import REGULARISED, PriorRows

    if type(method) is not PriorRows or experiment.edition == TASK_EDITION:
        return method
    defaults: dict[str, Any] = {"clusters": STANDARD_TASK.clusters}
    if experiment.robust.name != "mean":
        defaults["shared"] = 1.0
    needs_plain_training = is_tabular or entry.settings.keys() & _PLAIN_SETTINGS
    if rules_of(experiment.edition).has_regularised_training and not needs_plain_training:
        defaults["local_training"] = REGULARISED
        defaults["min_steps"] = min_steps(experiment, entry)
    return replace(method, **{key: value for key, value in defaults.items() if key not in entry.settings})


def method_settings(experiment: Experiment, entry: MethodEntry, method: "Method", similarity: str) -> TaskSettings:
    """The task that an entry of `[[methods]]` stands for. It is not validated here: the ledger checks its genesis."""
    training = experiment.training
    values: dict[str, Any] = {
        **EXPERIMENT.defaults,
        "name": experiment.name,
        "architecture": experiment.architecture,
        "rounds": experiment.rounds,
        "reward": experiment.chain.reward,
        "participants": experiment.clients_per_round,
        "rho": experiment.chain.rho,
        "psi": experiment.probe.psi,
        "rule": entry.name,
        "similarity": similarity,
        "combination": experiment.robust.name,
        "hostile": experiment.robust.hostile,
        "clip": experiment.robust.clip,
        "clusters": getattr(method, "clusters", 1),
        "server_step": getattr(method, "server_step", 1.0),
        "momentum": getattr(method, "momentum", 0.0),
        "shared": getattr(method, "shared", 1.0),
        "training": Training(
            epochs=training.epochs, batch_size=training.batch_size, learning_rate=max(1 / MICRO, training.learning_rate)
        ),
    }
    return TaskSettings.model_construct(**values)
