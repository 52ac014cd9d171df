"""Plans one withdrawal for several homes: those in a testnet's folder."""

import shlex
from collections.abc import Mapping, Sequence
from itertools import compress

from bflnode.node.api.learning_types import Json
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.policy import PolicyError

from .published_samples import sampled_keys
from .store import DatasetStore
from .withdrawal_checks import withdrawals
from .withdrawal_plan import WithdrawalPlan, identifier_keys, plan_withdrawal
from .withdrawing import plan_json, reinstate


def plan_for_homes(
    homes: Mapping[str, tuple[DatasetStore, GateContext]],
    identifiers: Sequence[str],
    unit: str,
    *,
    is_one_dataset: bool,
) -> tuple[dict[str, WithdrawalPlan], list[int]]:
    """Each home's plan by its name, and the positions of the identifiers that no home knows.

    The parts of one dataset share their identifiers, so every home lists every person. Sites with their own data may
    number their people independently, so a site does not list an identifier that belongs to another.

    Raises:
        PolicyError: several independent sites have one of the identifiers.
    """
    plans = {name: plan_withdrawal(*home, identifiers, unit) for name, home in homes.items()}
    absent = {name: set(plan.unknown) for name, plan in plans.items()}
    unknown = set(range(len(identifiers))).intersection(*absent.values())
    if is_one_dataset:
        return plans, sorted(unknown)
    without_rows = {name: absent[name].union(plan.known) for name, plan in plans.items()}
    for position, identifier in enumerate(identifiers):
        _require_one_site(identifier, [one for name, (one, _) in homes.items() if position not in without_rows[name]])
    for name, home in homes.items():
        if foreign := absent[name] - unknown:
            own = [identifier for position, identifier in enumerate(identifiers) if position not in foreign]
            plans[name] = plan_withdrawal(*home, own, unit)
    return plans, sorted(unknown)


def sampled_identifiers(stores: Sequence[DatasetStore], identifiers: Sequence[str], unit: str) -> set[str]:
    """The identifiers in any home's sample sets. A person whom a trial has held out is in no dataset."""
    found = (sampled_keys(store, identifier_keys(store, identifiers), unit) for store in stores)
    return {identifier for is_sampled in found for identifier in compress(identifiers, is_sampled)}


def _require_one_site(identifier: str, holders: Sequence[DatasetStore]) -> None:
    if len(holders) > 1:
        options = " or ".join(f"--home {shlex.quote(str(store.home.root))}" for store in holders)
        raise PolicyError(
            f"several sites have the identifier {identifier!r}, possibly for different people, so nothing was "
            f"changed: give {options}"
        )


def combined_json(plans: Mapping[str, WithdrawalPlan], unknown: int, *, is_one_dataset: bool) -> Json:
    """`plan_json` for all homes together. Each entry of a list names its `home`, and `homes` has each home's plan."""
    mapping = {name: plan_json(plan) for name, plan in plans.items()}
    combined: Json = {"homes": mapping, "unknown": unknown}
    for key in ("datasets", "unreached", "tasks", "samples", "deleted_models", "mappings"):
        combined[key] = [{**one, "home": name} for name, answer in mapping.items() for one in answer[key]]
    for key in ("out_of_reach", "warnings", "cleared_files"):
        combined[key] = list(dict.fromkeys(text for answer in mapping.values() for text in answer[key]))
    people, known, listed = (
        [one[key] for one in mapping.values()] for key in ("people", "already_withdrawn", "listed")
    )
    if is_one_dataset:
        combined |= {"people": max(people), "already_withdrawn": min(known), "listed": max(listed)}
    else:
        repeats = unknown * (len(plans) - 1)  # every site lists the unknown identifiers
        combined |= {"people": sum(people) - repeats, "already_withdrawn": sum(known), "listed": sum(listed) - repeats}
    return combined | {"clears_embedding_cache": any(plan.clears_cache for plan in plans.values())}


def reinstate_in_homes(
    stores: Sequence[DatasetStore],
    identifiers: Sequence[str],
    unit: str,
    *,
    is_one_dataset: bool,
    is_dry_run: bool = False,
) -> int:
    """As `reinstate`, for people who are on the list of at least one home."""
    lists = [
        list(compress(identifiers, withdrawals(one).contains(identifier_keys(one, identifiers), unit)))
        for one in stores
    ]
    listed = {identifier for own in lists for identifier in own}
    reinstate(stores[0], [one for one in identifiers if one not in listed], unit, is_dry_run=True)  # refuses any
    for identifier in () if is_one_dataset or len(stores) == 1 else identifiers:
        _require_one_site(identifier, [store for store, own in zip(stores, lists, strict=True) if identifier in own])
    count, counted = 0, set[str]()
    for store, own in zip(stores, lists, strict=True):
        count += reinstate(store, [one for one in own if one not in counted], unit, is_dry_run=True)
        counted.update(own)
        if own and not is_dry_run:
            reinstate(store, own, unit)
    return count
