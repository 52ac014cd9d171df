"""Methods by name: the built-in ones, and those that installed packages offer.

A package offers one by an entry point of the group `bflnode.methods` that names a subclass of `method.Method`:

    [project.entry-points."bflnode.methods"]
    mine = "my_package:MyMethod"
"""

from collections.abc import Mapping
from dataclasses import fields
from pkgutil import resolve_name
from types import MappingProxyType
from typing import Any, get_type_hints

from bflnode.fl.aggregate.registry import STRATEGIES
from bflnode.fl.data.samples import printable
from bflnode.fl.support.devices import make_gpu_checks_fork_safe
from bflnode.fl.support.extensions import RULE_MODULE_PREFIX, entry_points

from .baselines import Centralised, LocalOnly
from .bfln import Bfln
from .dp_sgd import Private
from .fedproto import FedHkd, FedProto
from .fedprox import FedProx
from .fedrod import FedRod
from .ifca import Ifca
from .method import FedAvg, Method, MethodError
from .mixtures import Apfl, Ditto
from .own_hooks import refuse_hidden_hooks
from .paa import LabelClusters, Paa, RandomClusters
from .personal_layers import FedBn, FedPer, FedRep
from .prior_rows import PriorRows
from .settings import SettingError, converted
from .wang import Wang

ENTRY_POINTS = "bflnode.methods"

_LISTED: tuple[type[Method], ...] = (
    *(FedAvg, FedProx, FedProto, FedHkd),
    *(Paa, LabelClusters, RandomClusters, Ifca),
    *(FedPer, FedRep, FedRod, FedBn, Apfl, Ditto),
    *(PriorRows, Private, LocalOnly, Centralised),
)

BUILT_IN: tuple[type[Method], ...] = tuple(
    dict.fromkeys((*_LISTED, *(resolve_name(f"{__package__}.{strategy.method}") for strategy in STRATEGIES.values())))
)
"""The method of an aggregation strategy is included whether it is listed above or not."""

MECHANISMS: tuple[type[Method], ...] = (Bfln, Wang)
"""The papers' rules without a ledger. A package may have used their names before they existed, and keeps them."""

_NONE: Mapping[str, type[Method]] = MappingProxyType({})


def methods() -> Mapping[str, type[Method]]:
    """The built-in methods by name."""
    return {method.name: method for method in BUILT_IN}


def known_methods() -> Mapping[str, type[Method]]:
    """The built-in methods and the papers' mechanisms by name."""
    return {method.name: method for method in (*BUILT_IN, *MECHANISMS)}


def method_class(name: str, own: Mapping[str, type[Method]] = _NONE) -> type[Method]:
    """The method of this name, among `own` first. Only its package is loaded, so a broken one stops no other method.

    Raises:
        MethodError: there is none, or its entry point cannot be used.
    """
    if name in own:
        return own[name]
    offered = entry_points(group=ENTRY_POINTS)
    known = {**known_methods(), **own}
    if name not in (*known, *offered.names):
        raise MethodError(f"there is no method {name!r}: use one of {', '.join(sorted({*known, *offered.names}))}")
    entries = tuple(offered.select(name=name))
    if not entries:
        return known[name]
    place = f"entry point {name} ({entries[0].value})"
    if name in methods() or len(entries) > 1:
        raise MethodError(f"{place}: a method of that name already exists, choose another name")
    make_gpu_checks_fork_safe()
    try:
        loaded = entries[0].load()
    except Exception as error:  # whatever another package does when it is imported
        raise MethodError(
            f"{place} cannot be loaded ({type(error).__name__}: {error}): correct its package, or uninstall it"
        ) from error
    if not (isinstance(loaded, type) and issubclass(loaded, Method)):
        raise MethodError(f"{place} is not a subclass of bflnode.fl.methods.method.Method")
    return loaded


def failure(name: str, method: type[Method], error: Exception) -> str:
    """What a user is told when a method of another package raised something that none of ours would."""
    is_in_rules = method.__module__.startswith(RULE_MODULE_PREFIX)
    owner, remedy = ("the rule file", "it") if is_in_rules else (method.__module__, "its package")
    return (
        f"method {name} of {owner} failed ({type(error).__name__}: {error}): correct {remedy}; "
        "BFLNODE_DEBUG=1 shows where"
    )


def make_method(name: str, settings: Mapping[str, Any], own: Mapping[str, type[Method]] = _NONE) -> Method:
    """A method with settings, from a configuration; `own` has the methods of its rule file.

    Raises:
        MethodError: no such method or setting, a value of another type, out of range or not finite, or an entry point
            that can't be used.
    """
    method = method_class(name, own)
    types = get_type_hints(method)
    allowed = {field.name: types[field.name] for field in fields(method)}
    values = {}
    for key, value in settings.items():
        if key not in allowed:
            raise MethodError(f"method {name} has no setting {printable(repr(key))}: it has {', '.join(allowed)}")
        try:
            values[key] = converted(value, allowed[key])
        except SettingError as error:
            raise MethodError(f"setting {key} of method {name} is {printable(repr(value))}: give {error}") from error
    refuse_hidden_hooks(method)
    try:
        made = method(**values)
    except MethodError:
        raise
    except Exception as error:  # whatever another package does
        if method in (*BUILT_IN, *MECHANISMS, *own.values()):
            raise
        raise MethodError(failure(name, method, error)) from error
    if not 0 <= made.interpolation <= 1:
        raise MethodError(f"interpolation is {made.interpolation}: give 0 to 1")
    return made
