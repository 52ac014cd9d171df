"""The key `weighting` of an entry in `[[methods]]`, which weights clients in the mean of a built-in aggregation.

It is no field of `Method`, because a rule file's class may have its own member of that name, which then keeps the key.
"""

from dataclasses import fields
from typing import TYPE_CHECKING, Any

from bflnode.node.config.toml_file import shown

from .file import CENTRALISED, CHAIN_METHODS, Experiment, ExperimentError, MethodEntry

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method

_KEY = "weighting"

_WITHOUT_WEIGHTS = {
    **dict.fromkeys(CHAIN_METHODS, "it is a rule of the ledger: set weighting under [task]"),
    **dict.fromkeys(("local", CENTRALISED, "fedproto"), "it averages no models: leave it out"),
    "private": "it has its own aggregation: leave it out",
}


def own_settings(entry: MethodEntry, method: "type[Method]") -> dict[str, Any]:
    """The entry's settings that are fields of its method."""
    return {key: value for key, value in entry.settings.items() if key != _KEY or _declares_key(method)}


def weighs_samples(entry: MethodEntry, method: "type[Method]") -> bool:
    """Whether the entry asks for a mean that is weighted by the clients' samples."""
    return entry.settings.get(_KEY) == "samples" and not _declares_key(method)


def check_weighting(experiment: Experiment, entry: MethodEntry, method: "type[Method]") -> None:
    """Raise `ExperimentError` if the entry has a weighting that is unknown, or that would have no effect."""
    if _KEY not in entry.settings or _declares_key(method):
        return
    if (value := entry.settings[_KEY]) not in ("uniform", "samples"):
        raise ExperimentError(f'{entry.title}: weighting is {shown(str(value))}: use "uniform" or "samples"')
    owner = next(base for base in method.__mro__ if "aggregate" in vars(base))
    reason = _WITHOUT_WEIGHTS.get(entry.name) or _WITHOUT_WEIGHTS.get(vars(owner).get("name", ""))
    if not owner.__module__.startswith("bflnode."):
        reason = "it has its own aggregate: give its class that setting, and use each update's `samples`"
    elif not reason and value == "samples" and (function := experiment.robust_of(entry).name) != "mean":
        reason = f'{function} counts clients equally: leave it out, or give the entry robust = {{ name = "mean" }}'
    if reason:
        raise ExperimentError(f"{entry.title} takes no weighting, because {reason}")


def _declares_key(method: "type[Method]") -> bool:
    return any(field.name == _KEY for field in fields(method))
