"""A training task's settings as the chain stores them, and the values that versions 0.5.0 and 0.6.0 gave by default.

Those versions did not record their calls. A value that is not their default shows that the caller had chosen it. The
numbers here are history: they must not follow today's defaults.
"""

from collections.abc import Mapping
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from bflnode.consensus.chain.specification import Combination, ProbeMode, Rule, Similarity, TaskSpecification, Weighting
from bflnode.consensus.chain.terms import (
    NO_BLOB,
    RECIPE_PREFIX,
    Compression,
    ImageShifts,
    LocalTraining,
    RecipeTraining,
    Screen,
    Terms,
)
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.node.task_profile import task_profile
from bflnode.node.tasks.task_file import STORED_SETTINGS

NETWORK_KEYS = frozenset(
    {"participants", "min_participants", "max_participants", "links"}
    | {"times.registration", "times.training", "times.aggregation", "times.valuation"}
)
"""Settings whose defaults follow the network's members, so that a task does not show whether they were chosen."""

RELEASED_REWARD = 0.01
"""Tokens per round."""

RELEASED_SEED = 1

_ADAPTIVE = "adaptive"

_CONSTANT_DEFAULTS: Mapping[str, tuple[object, ...]] = {
    "reward": (10_000,),
    "training.batch_size": (64,),
    "rho": (2,),
    "psi": (32,),
    "hostile": (200,),
    "clip": (1000,),
    "combination": (Combination.MEAN,),
    "local_training": (LocalTraining.UNSET, LocalTraining.REGULARISED),
    "image_shifts": (ImageShifts.AUTO,),
    "screen": (Screen.UNSET, Screen.AUTO),
    "label_check": (True,),
}

_METHOD_DEFAULTS: Mapping[str, Mapping[str, object]] = {
    "trees": {"rounds": 50, "epsilon": 0, "training.learning_rate": 250_000},
    "newton": {"rounds": 8},
    "class-means": {"rounds": 3},
}
"""The differences from gradient training, by `TaskProfile.method`."""

_OWN_LOOPS = (RecipeTraining.LOOP, RecipeTraining.LOOP_WITH_BASELINE)


def task_values(specification: TaskSpecification, terms: Terms) -> dict[str, object]:
    """The value of each setting by its dotted key, in the chain's units. The task's files are not included."""
    selection, profile = terms.selection, task_profile(specification, terms)
    kind, *dimensions = specification.architecture.split("/")
    task = SimpleNamespace(specification=specification, terms=terms)
    return {
        "architecture": kind,
        "depth": dimensions[-1].partition("x")[2] if kind == "trees" else None,
        **{key: attrgetter(path)(task) for key, (path, _) in STORED_SETTINGS.items()},
        "times.valuation": terms.value_ms,
        "links": specification.deadlines.available_ms,
        "solver": profile.method,
        "secure_aggregation": profile.colluders is not None,
        "colluders": profile.colluders,
        "shared_noise": profile.offers_shared_noise,
        "label_check": not terms.skips_label_check,
        "select": selection and selection.metric,
        "direction": selection and selection.is_maximised,
        "patience": selection and selection.patience,
        "min_test_samples": selection and selection.min_test_samples,
        "shared": None if terms.has_group_models else specification.shared_permille,
        "server_optimiser": terms.optimiser,
        "clusters": _ADAPTIVE if terms.adapts_clusters else specification.clusters,
        "centres": terms.centres,
        "split": (terms.value, terms.reputation, terms.aggregator, terms.centre),
    }


def differing_keys(specification: TaskSpecification, terms: Terms, draft: TaskPublish) -> list[str]:
    """The keys of `task_values` in which a task differs from a draft, except those that the chain would fill in."""
    kept, wanted = task_values(specification, terms), task_values(draft.specification, draft.terms)
    unset = (LocalTraining.UNSET, Screen.UNSET)
    return [key for key, value in wanted.items() if value != kept[key] and not any(value is one for one in unset)]


def released_architecture(architecture: str) -> str:
    """The id of the default image model for the input shape and the classes in another id."""
    _, shape, classes = architecture.split("/")[:3]
    _, height, width = map(int, shape.split("x"))
    return f"{'mlp' if min(height, width) < 16 else 'cnn'}/{shape}/{classes}"


def released_defaults(
    specification: TaskSpecification, terms: Terms, given: Mapping[str, Any]
) -> dict[str, tuple[object, ...]]:
    """The values of `task_values` that can have been defaults in this task, for a call with the settings `given`.

    An absent key had the same default as it has today.
    """
    is_table, has_encoder = terms.schema != NO_BLOB, bool(given.get("encoder"))
    if terms.epsilon_milli:
        rate_micro = 300_000 if is_table else 4_000_000 if given.get("text") else 1_000_000
    else:
        rate_micro = 10_000 if has_encoder else 1_000
    values: dict[str, object] = {
        "rounds": 15 if is_table else 10,
        "epsilon": 2_000 if is_table else 0,
        "training.epochs": 1 if terms.epsilon_milli else 5,
        "training.learning_rate": rate_micro,
        "min_steps": 0 if is_table or has_encoder else _released_min_steps(specification, terms, given),
        "compression": Compression.INT8 if _was_compressed(specification, terms) else Compression.NONE,
        **_released_aggregation(specification, terms),
        **_METHOD_DEFAULTS.get(task_profile(specification, terms).method, {}),
    }
    if is_table or has_encoder:
        values["architecture"] = "linear"
    elif not specification.architecture.startswith(RECIPE_PREFIX):
        values["architecture"] = released_architecture(specification.architecture).partition("/")[0]
    return {**_CONSTANT_DEFAULTS, **{key: (value,) for key, value in values.items()}}


def _is_edition_7(terms: Terms) -> bool:
    return terms.serves_best_model


def _has_own_loop(specification: TaskSpecification, terms: Terms) -> bool:
    return specification.architecture.startswith(RECIPE_PREFIX) and terms.recipe_training in _OWN_LOOPS


def _released_min_steps(specification: TaskSpecification, terms: Terms, given: Mapping[str, Any]) -> int:
    has_own_length = specification.epochs != 5 if _is_edition_7(terms) else bool(given.get("training"))
    has_prior = specification.rule is Rule.PRIOR_ROWS and not (
        terms.epsilon_milli or _has_own_loop(specification, terms)
    )
    is_regularised = terms.local_training is LocalTraining.REGULARISED and specification.probe_mode is ProbeMode.PUBLIC
    has_images = "/1x1x" not in specification.architecture
    return 20 if has_prior and is_regularised and has_images and not has_own_length else 0


def _was_compressed(specification: TaskSpecification, terms: Terms) -> bool:
    is_possible = task_profile(specification, terms).has_clusters and specification.probe_mode is ProbeMode.PUBLIC
    is_large = specification.model_bytes > 10**7
    return _is_edition_7(terms) and is_possible and is_large and not _has_own_loop(specification, terms)


def _released_aggregation(specification: TaskSpecification, terms: Terms) -> dict[str, object]:
    is_summed = not task_profile(specification, terms).has_clusters
    is_plain_mean = is_summed or terms.optimiser is not None or _has_own_loop(specification, terms)
    values: dict[str, object] = {"weighting": Weighting.UNIFORM, "server_step": 1000, "momentum": 0, "shared": 1000}
    values |= {"rule": Rule.PAA if is_plain_mean else Rule.PRIOR_ROWS, "clusters": 2}
    if is_plain_mean or terms.is_of_tables:
        values |= {"weighting": Weighting.SAMPLES, "clusters": 1}
    elif specification.rule is Rule.PRIOR_ROWS:
        values |= {"server_step": 1250, "momentum": 700, "shared": 300}
        if _is_edition_7(terms) and specification.similarity is Similarity.UPDATES:
            values["clusters"] = _ADAPTIVE
    if specification.combination is not Combination.MEAN:
        values |= {"weighting": Weighting.UNIFORM, "shared": 1000}
    return values
