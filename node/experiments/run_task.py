"""The task settings of one run of an experiment, from its `[task]` table or from one of its methods."""

from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import BFLN_TERMS, terms_in_force
from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.train.settings import OPTION_KEYS, PLAIN, REGULARISED, SiteTraining, TrainingOptions, baseline_options
from bflnode.node.task_profile import baseline_version
from bflnode.node.tasks.assembly import (
    FEDAVG,
    own_loss_defaults,
    with_default_compression,
    with_default_steps,
    with_table_training,
)
from bflnode.node.tasks.builder import adapts_clusters, has_group_models
from bflnode.node.tasks.conflicts import check_settings
from bflnode.node.tasks.task_file import DEFAULTS, MICRO, STANDARD_TASK, TaskSettings, Training, merge_settings, nest
from bflnode.node.tasks.venues import EXPERIMENT

from .file import Experiment, MethodEntry
from .task import TASK_LABEL

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method


LOCAL = "local"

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
    settings = with_default_compression(settings, model.size_bytes)
    return with_default_steps(settings)


def entry_options(experiment: Experiment, entry: MethodEntry, *, is_tabular: bool) -> TrainingOptions:
    """The training options of `prior-rows` or `local`: the entry's own, and otherwise those that a node would use."""
    own = {key: entry.settings[key] for key in OPTION_KEYS if key in entry.settings}
    if _is_node_baseline(entry):
        task = _task_options(experiment, experiment.task_settings, is_tabular=is_tabular)
        return replace(baseline_options(task, is_tabular=is_tabular), **own)
    if entry.name == LOCAL or _is_plain(entry):
        return TrainingOptions(**own)
    settings = experiment.task_settings if entry.title == TASK_LABEL else DEFAULTS
    return replace(_task_options(experiment, settings, is_tabular=is_tabular), **own)


def entry_training(experiment: Experiment, entry: MethodEntry, *, is_tabular: bool) -> SiteTraining | None:
    """The resolved techniques of an entry's first round; None for a method that defines its own training."""
    is_private = entry.title == TASK_LABEL and experiment.task_settings.epsilon
    if entry.name not in (LOCAL, DEFAULTS.rule) or is_private or experiment.model.has_own_loop:
        return None
    options = entry_options(experiment, entry, is_tabular=is_tabular)
    if entry.name == LOCAL:
        version = int(entry.settings.get("version", _baseline_version(experiment)))
        warms_up = bool(entry.settings.get("warm_up", _is_node_baseline(entry)))
        return options.for_baseline(warms_up=warms_up, version=version)
    return replace(options.for_task(), has_prior=bool(entry.settings.get("prior", True)))


def with_task_defaults(method: "Method", experiment: Experiment, entry: MethodEntry, *, is_tabular: bool) -> "Method":
    """The default strategy or the baseline, with a task's defaults for all that its entry leaves open."""
    from bflnode.fl.methods.controls import LocalOnly
    from bflnode.fl.methods.prior_rows import PriorRows

    defaults: dict[str, Any]
    if type(method) is LocalOnly and _is_node_baseline(entry):
        defaults = {"warm_up": True, "version": _baseline_version(experiment)}
    elif type(method) is PriorRows:
        is_robust = experiment.robust_of(entry).name != "mean"
        defaults = {"clusters": STANDARD_TASK.clusters} | ({"shared": 1.0} if is_robust else {})
        # As on a node, where only a task with terms smooths its class rates.
        defaults["smooths_rates"] = entry.title != TASK_LABEL or experiment.task_settings.probe_mode == "public"
    else:
        return method
    options = entry_options(experiment, entry, is_tabular=is_tabular)
    defaults |= {key: value for key, value in asdict(options).items() if value != getattr(TrainingOptions, key)}
    return replace(method, **{key: value for key, value in defaults.items() if key not in entry.settings})


def _task_options(experiment: Experiment, settings: TaskSettings, *, is_tabular: bool) -> TrainingOptions:
    """The options that a chain would store for these settings, with the experiment's model and `[training]`."""
    if not is_tabular:
        given = experiment.training.model_dump(include=set(Training.model_fields), exclude_unset=True)
        shared = {
            "architecture": experiment.architecture,
            "encoder": experiment.encoder,
            "training": Training.model_construct(**given),
        }
        settings = with_default_steps(settings.model_copy(update=shared))
    elif settings is DEFAULTS and _is_linear(experiment):  # `with_table_defaults` has completed a `[task]`
        settings = _table_settings(experiment)
    has_terms = settings.probe_mode == "public"
    default = REGULARISED if has_terms and not is_tabular else PLAIN
    chosen = settings.model_dump(include=set(OPTION_KEYS), exclude_none=True)
    return replace(TrainingOptions(local_training=default), **chosen)


def _baseline_version(experiment: Experiment) -> int:
    """As on a node, for a task that begins under the experiment's edition."""
    has_terms = experiment.task_settings.probe_mode == "public"
    return baseline_version(terms_in_force(BFLN_TERMS if has_terms else None, rules_of(experiment.edition)))


def _is_linear(experiment: Experiment) -> bool:
    return experiment.architecture.partition("/")[0] in ("", "linear")


def _table_settings(experiment: Experiment) -> TaskSettings:
    """The settings of a default task without noise that has the experiment's `[training]`."""
    given = experiment.training.model_dump(include=set(Training.model_fields), exclude_unset=True)
    settings = DEFAULTS.model_copy(update={"training": Training.model_construct(**given)})
    return with_table_training(settings)


def with_table_defaults(experiment: Experiment) -> Experiment:
    """An experiment on tables, with defaults filled into `[training]` and `[task]`. Only its data shows this kind."""
    if not _is_linear(experiment):
        return experiment
    rate = _table_settings(experiment).training.learning_rate
    training, task = experiment.training.model_copy(update={"learning_rate": rate}), experiment.task
    if task is not None:
        resolved = with_table_training(experiment.task_settings)
        steps = {"min_steps": resolved.min_steps} if resolved.min_steps else {}
        task = merge_settings(task, nest({"training.learning_rate": resolved.training.learning_rate, **steps}))
    return experiment.model_copy(update={"training": training, "task": task})


def with_fedavg_defaults(experiment: Experiment) -> Experiment:
    """An experiment whose model has its own loss and is no classifier, with a task's defaults for that filled in.

    Only its data shows this kind. An entry has no key for `weighting`, so its run sets that.
    """
    from_task = {} if experiment.task is None else own_loss_defaults(experiment.task_settings)
    entries = []
    for entry in experiment.methods:
        if experiment.task is not None and entry.title == TASK_LABEL:
            values = from_task  # these replace the values that `expand_task` has derived
        elif entry.name == DEFAULTS.rule:
            chosen = entry.settings.keys() | ({"clusters"} if "shared" in entry.settings else set())
            values = {key: value for key, value in FEDAVG.items() if key not in chosen}
        elif entry.name == LOCAL and experiment.task is None and "min_steps" not in entry.settings:
            values = {"min_steps": FEDAVG["min_steps"]}
        else:
            values = {}
        entries.append(entry.model_copy(update={key: values[key] for key in values.keys() - {"weighting"}}))
    task = None if experiment.task is None else experiment.task | from_task
    return experiment.model_copy(update={"task": task, "methods": tuple(entries)})


def _is_plain(entry: MethodEntry) -> bool:
    return entry.settings.get("local_training") == PLAIN or bool(entry.settings.keys() & _PLAIN_SETTINGS)


def _is_node_baseline(entry: MethodEntry) -> bool:
    return entry.name == LOCAL and not _is_plain(entry)


def method_settings(experiment: Experiment, entry: MethodEntry, method: "Method", similarity: str) -> TaskSettings:
    """The task that an entry of `[[methods]]` stands for. It is not validated here: the ledger checks its genesis."""
    training, robust = experiment.training, experiment.robust_of(entry)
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
        "compression": "none",
        "combination": robust.name,
        "hostile": robust.hostile,
        "clip": robust.clip,
        "clusters": getattr(method, "clusters", 1),
        "server_step": getattr(method, "server_step", 1.0),
        "momentum": getattr(method, "momentum", 0.0),
        "shared": getattr(method, "shared", 1.0),
        "training": Training(
            epochs=training.epochs, batch_size=training.batch_size, learning_rate=max(1 / MICRO, training.learning_rate)
        ),
    }
    unfixed = TaskSettings.model_construct(**values | {"clusters": None})
    is_open = entry.name == DEFAULTS.rule and "clusters" not in entry.settings
    adapts = is_open and experiment.clients_per_round <= MAX_CLIENTS and adapts_clusters(unfixed)
    settings = unfixed if adapts else TaskSettings.model_construct(**values)
    unshared = settings.model_copy(update={"shared": None})
    return unshared if "shared" not in entry.settings and has_group_models(unshared) else settings
