"""A training task's settings as the chain stores them, for comparing a task with a draft."""

from operator import attrgetter
from types import SimpleNamespace

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import LocalTraining, Screen, Terms
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.node.task_profile import task_profile
from bflnode.node.tasks.task_file import STORED_SETTINGS

NETWORK_KEYS = frozenset(
    {"participants", "min_participants", "max_participants", "links"}
    | {"times.registration", "times.training", "times.aggregation", "times.valuation"}
)
"""Settings whose defaults follow the network's members, so that a task does not show whether they were chosen."""

_ADAPTIVE = "adaptive"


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
