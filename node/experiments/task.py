"""The `[task]` table of an experiment: task-file settings, simulated as one more method."""

import json
import logging
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.fl.aggregate.registry import STRATEGIES
from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.train.settings import OPTION_KEYS
from bflnode.node.tasks.assembly import check_for_entry_point
from bflnode.node.tasks.builder import TaskSettingsError, aggregation_fields
from bflnode.node.tasks.conditions import ANY_CLASSIFIER, refuse
from bflnode.node.tasks.entry_points import EXPERIMENT
from bflnode.node.tasks.sums import resolve_method
from bflnode.node.tasks.task_file import (
    DEFAULTS,
    TaskSettings,
    flatten,
    merge_settings,
    nest,
    parse_settings,
    setting_schemas,
)
from bflnode.node.workers.aggregation.job_planning import choice_name

_log = logging.getLogger(__name__)

TASK_LABEL = "task"
"""The label of the method that simulates the task."""

EXPERIMENT_KEYS: Mapping[str, str] = {
    **{key: key for key in ("name", "architecture", "rounds", "encoder", "intensity", "recipe")},
    **{key: f"data.{key}" for key in ("text", "target")},
    **{f"training.{key}": f"training.{key}" for key in ("epochs", "batch_size", "learning_rate")},
    "participants": "clients",
    "seed": "seeds",
    "combination": "robust.name",
    "hostile": "robust.hostile",
    "clip": "robust.clip",
    "psi": "probe.psi",
    "reward": "chain.reward",
    "rho": "chain.rho",
}
"""An experiment's own spelling of the task settings that it has outside `[task]`."""


def with_recipe_kind(settings: TaskSettings, kind: object) -> TaskSettings:
    """The settings for a value of `Experiment.recipe_kind`, which stands in for the recipe's description."""
    modules = {"classifier": ANY_CLASSIFIER, "loss": ModuleSpec()}
    return settings.with_module(modules.get(str(kind))) if settings.needs_code_approval else settings


def expand_task(document: Mapping[str, Any], default_clients: int) -> dict[str, Any]:
    """An experiment's document with `[task]` completed, its shared settings in place, and its method first.

    Raises:
        HomeError: a setting is invalid, has two values, or cannot be simulated.
    """
    outer, given = flatten(document), flatten(document["task"])
    inherited = {key: outer[own] for key, own in EXPERIMENT_KEYS.items() if own in outer and key != "seed"}
    if not (inherited | given).get("encoder"):
        inherited.pop("target", None)  # the target of tabular data is part of the schema
    per_round = outer.get("sample") or inherited.get("participants", default_clients)
    inherited["participants"] = min(per_round, MAX_CLIENTS) if isinstance(per_round, int) else per_round
    base = {"name": TASK_LABEL, "reward": EXPERIMENT.defaults["reward"]} | (
        {} if "schema" in given else {"architecture": ""}
    )
    table = merge_settings(base | nest(inherited), document["task"])
    settings = with_recipe_kind(parse_settings(table), document.get("recipe_kind"))
    refuse(EXPERIMENT.unsupported, settings)
    if settings.columns is not None and outer.get("data.kind") != "sites":
        raise TaskSettingsError(
            'a schema here describes the sites\' tables: set data.kind = "sites", or leave it out. '
            "A partitioned table uses the schema.toml beside it"
        )
    if outer.get("chain.use") == "never":
        raise TaskSettingsError('a task runs on a ledger: leave out chain.use = "never", or list a method instead')
    inherited_only = frozenset(setting_schemas().keys() - given.keys())  # other methods may use these
    check_for_entry_point(settings, replace(EXPERIMENT, tolerated=inherited_only))
    shared: dict[str, Any] = {"rounds": settings.rounds, "architecture": settings.architecture}
    for key, own in EXPERIMENT_KEYS.items():
        # Rewards may be fractions here, and learning rates for DP-SGD would not suit the other methods.
        if key not in given or key == "reward" or (settings.epsilon and key.startswith("training.")):
            continue
        shared[own] = [given[key]] if key == "seed" else given[key]
        if outer.get(own, shared[own]) != shared[own]:
            raise TaskSettingsError(f"{key} differs from the experiment's {own}: give only one of them")
    methods = document.get("methods", [])
    if isinstance(methods, list | tuple):
        methods = [_method_entry(settings), *methods]
    return merge_settings(nest(shared), document) | {"task": table, "methods": methods}


def refuse_model_on_sums(architecture: str) -> None:
    """Raise the `HomeError` of a `[task]` table for an architecture that takes no gradient steps."""
    settings = DEFAULTS.model_copy(update={"architecture": architecture})
    if not settings.trains_locally:
        refuse(EXPERIMENT.unsupported, settings)


def warn_of_missing_schema(settings: TaskSettings, used_schema: Path) -> None:
    """Warn that a `[task]` on tables has a table task's defaults only if it names a schema."""
    if settings.columns is None and not settings.encoder and not settings.needs_code_approval:
        _log.warning(
            "[task] names no schema, so it may cluster the sites and adds no noise, unlike a network's task on tables. "
            'To simulate that task, use data.kind = "sites" with task.schema = %s',
            json.dumps(str(used_schema.absolute()), ensure_ascii=False),
        )


def warn_of_other_solver(settings: TaskSettings) -> None:
    """Warn if a network would run this task on sums. Experiments always take gradient steps."""
    resolved = resolve_method(settings)
    if not resolved.trains_locally:
        _log.warning(
            "this experiment simulates gradient steps, but a network would run the task with %s: set "
            'solver = "gradient" for both, or try the task with `bflnode testnet run`',
            "class means" if resolved.encoder else "Newton's method",
        )


def _method_entry(settings: TaskSettings) -> dict[str, Any]:
    fields = aggregation_fields(settings)
    values = {
        "clusters": fields["clusters"],
        "momentum": fields["momentum_permille"] / PERMILLE,
        "server_step": fields["step_permille"] / PERMILLE,
        "shared": fields["shared_permille"] / PERMILLE,
    }
    entry: dict[str, Any] = {"name": settings.rule, "label": TASK_LABEL}
    entry |= {key: value for key, value in values.items() if key in STRATEGIES[settings.rule].method_settings}
    if STRATEGIES[settings.rule].has_prior:
        entry |= {key: getattr(settings, key) for key in OPTION_KEYS if settings.is_given(key)}
    return entry if settings.rule == "paa" else entry | {"similarity": choice_name(fields["similarity"].name)}
