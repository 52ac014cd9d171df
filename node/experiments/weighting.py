"""The key `weighting` of an entry in `[[methods]]`, which weights clients in the mean of a built-in aggregation.

It is no field of `Method`, because a rule file's class may have its own member of that name, which then keeps the key.
"""

from dataclasses import fields
from typing import TYPE_CHECKING, Any

from bflnode.node.config.toml_file import shown

from .file import CHAIN_METHODS, Experiment, ExperimentError, MethodEntry

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method

_KEY = "weighting"


def own_settings(entry: MethodEntry, method: "type[Method]") -> dict[str, Any]:
    """The entry's settings that are fields of its method."""
    return {key: value for key, value in entry.settings.items() if key != _KEY or _declares_key(method)}


def weighs_samples(experiment: Experiment, entry: MethodEntry, method: "Method") -> bool:
    """Whether a method's mean is weighted by the clients' samples, as FedAvg's is (McMahan et al. 2017, algorithm 1).

    By default, clients count equally in the ledger's strategies, their ablations and the papers' mechanisms, as they do
    on a ledger, and in an own `aggregate` that does not derive from `FedAvg`. Robust functions have no weights.
    """
    from bflnode.fl.methods.paa import LabelClusters, Paa, RandomClusters
    from bflnode.fl.methods.prior_rows import PriorRows
    from bflnode.fl.methods.wang import Wang

    if _KEY in entry.settings and not _declares_key(type(method)):
        return bool(entry.settings[_KEY] == "samples")
    counts_equally = isinstance(method, PriorRows | Paa | LabelClusters | RandomClusters | Wang)
    return not (counts_equally or _has_own_weights(method)) and experiment.robust_of(entry).name == "mean"


def averages_models(method: "Method") -> bool:
    """False if a method's `aggregate` is a built-in one that combines no models."""
    from bflnode.fl.methods.baselines import Centralised, LocalOnly
    from bflnode.fl.methods.fedproto import FedProto

    if isinstance(method, FedProto) and _aggregating_class(method) is FedProto:
        return method.average_models
    return _aggregating_class(method) not in (LocalOnly, Centralised)


def check_weighting(experiment: Experiment, entry: MethodEntry, method: "Method") -> None:
    """Raise `ExperimentError` if the entry has a weighting that is unknown, or that would have no effect."""
    if _KEY not in entry.settings or _declares_key(type(method)):
        return
    if (value := entry.settings[_KEY]) not in ("uniform", "samples"):
        raise ExperimentError(f'{entry.title}: weighting is {shown(str(value))}: use "uniform" or "samples"')
    names = {entry.name, vars(_aggregating_class(method)).get("name")}
    if _has_own_weights(method):
        reason = "it has its own aggregate: give its class that setting, and use each update's `samples`"
    elif names & CHAIN_METHODS.keys():
        reason = "it is a rule of the ledger: set weighting under [task]"
    elif "private" in names:
        reason = "it has its own aggregation: leave it out"
    elif not averages_models(method):
        reason = "it averages no models: leave it out"
    elif value == "samples" and (function := experiment.robust_of(entry).name) != "mean":
        reason = f'{function} counts clients equally: leave it out, or give the entry robust = {{ name = "mean" }}'
    else:
        return
    raise ExperimentError(f"{entry.title} takes no weighting, because {reason}")


def _aggregating_class(method: "Method") -> type:
    return next(base for base in type(method).__mro__ if "aggregate" in vars(base))


def _has_own_weights(method: "Method") -> bool:
    from bflnode.fl.methods.method import FedAvg

    return not (_aggregating_class(method).__module__.startswith("bflnode.") or isinstance(method, FedAvg))


def _declares_key(method: "type[Method]") -> bool:
    return any(field.name == _KEY for field in fields(method))
