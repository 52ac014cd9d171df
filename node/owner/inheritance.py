"""Restrictions follow the people: a dataset inherits those of every other dataset that holds some of its people.

`RULES` has one rule for each field of `Policy`. `people` decides which datasets these are. A restriction that is not
inherited, because the owner chose otherwise or the node cannot tell, gives a warning that names the other dataset.
"""

import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import permutations
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.linkage.people import People
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key
from bflnode.fl.tables.views.derivation import listed
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.lost_exports import used_elsewhere
from bflnode.node.privacy.datasets.people import Holder, Match, datasets_text
from bflnode.node.privacy.datasets.store import budget_name
from bflnode.node.privacy.datasets.withdrawal import withdrawal_warnings
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import RELEASES
from bflnode.node.privacy.policy import Policy, PolicyError, load_policies

_STRICTNESS = ("optional", "default", "required")
"""Values of `privacy` in a resolved policy, where `default` means that privacy is required by default. An explicit
`required` is stricter: it rules out consent to single exact analyses, and holds without a privacy limit."""


def _common_accounts(own: tuple[str, ...], other: tuple[str, ...]) -> tuple[str, ...] | None:
    """An empty list allows every account, so it cannot stand for two lists with no account in common."""
    return (tuple(account for account in own if account in other) or None) if own and other else own or other


RULES: Mapping[str, Callable[[Any, Any], Any]] = {
    "privacy": lambda own, other: max(own, other, key=_STRICTNESS.index),
    "requesters": _common_accounts,
    "budget": lambda own, other: own if own == other else None,
    "unit": lambda own, other: own or other,
    "exact": lambda own, other: own and other,
    "asks_exact": lambda own, other: own and other,
    "peers": _common_accounts,
    "min_colluders": max,
    "min_cell": max,
    "max_leverage": min,
}
"""By policy field, the weakest value that honours a dataset's own value and another's; None if there is none."""

_CONSENTS = {"privacy": "optional", "exact": True, "asks_exact": True}
"""Values that only the owner's explicit choice sets. They stay when a dataset is replaced by the same people."""

_EXACT = ("exact", "asks_exact")
"""Consent to exact analyses, which is given per dataset."""


@dataclass(slots=True)
class Inheritance:
    """A dataset's policy after inheritance.

    Attributes:
        policy: to be stored.
        inherited: by the name of another dataset, the policy fields that were taken from it.
        warnings: restrictions of other datasets that the policy lacks, and the reverse, each with the next step.
    """

    policy: Policy
    inherited: dict[str, list[str]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Gap:
    """Dataset `name` shares people with dataset `other`, and lacks some of its restrictions."""

    name: str
    other: str
    fields: tuple[str, ...]
    text: str
    advice: str


class RelatedDatasets:
    """Finds the restrictions that a home's datasets, even removed ones, pass to each other. Raises as `Gate` does."""

    def __init__(self, gate: Gate, context: GateContext) -> None:
        self._gate, self._context, self._store = gate, context, gate.store

    @cached_property
    def holders(self) -> dict[str, Holder]:
        """By name, the stored datasets and then the removed ones."""
        names = (*self._store.names(), *load_policies(self._store.home), *self._store.former_names())
        return {name: Holder(self._store, name) for name in names}

    def others(self, name: str) -> list[Holder]:
        """The datasets that a new one of this name can inherit from: all but the one that it replaces."""
        return [one for one in self.holders.values() if one.name != name or name not in self._store.names()]

    def restrictions(self, name: str) -> Policy:
        """A dataset's policy with its unit, and with `privacy` resolved as `_STRICTNESS` describes."""
        holder, policy = self.holders[name], self._store.policy(name)
        privacy = policy.privacy
        if privacy == "default" and not self._requires_privacy(holder):
            privacy = "optional"
        return policy.model_copy(update={"privacy": privacy, "unit": holder.unit})

    def unit_for(self, name: str, source: People) -> tuple[str, str] | None:
        """Another dataset whose identifier column a file has, and that column; call this before encoding the file.

        No person need be in both: tasks may use these persons, and a later export may have them again.
        """
        holders = [one for one in self.others(name) if len(source.column_identifiers(one.unit))]
        found = max(holders, key=lambda one: one.has_identifiers_of(source), default=None)
        return None if found is None else (found.name, found.unit)

    def inherit(
        self,
        name: str,
        new: People,
        policy: Policy,
        chosen: Collection[str] = (),
        ask: Callable[[str], bool] | None = None,
        *,
        new_persons: bool = False,
    ) -> Inheritance:
        """The policy of a dataset that is about to be added or replaced.

        Args:
            name: of the dataset.
            new: its content.
            policy: its policy so far, with the owner's options.
            chosen: the fields that the owner has just set. They stay, with a warning if they are weaker.
            ask: whether the dataset holds people of the named one, where the node cannot tell; None to warn instead.
            new_persons: whether the persons of other budgets are left out afterwards. The rest inherits as the whole.

        Raises:
            PolicyError: a restriction cannot be inherited, and the owner must choose.
        """
        if new.shard is not None and not new_persons:
            self._store.require_disjoint(name, policy.budget, new.shard, new.table)
        result, own = Inheritance(policy), self._resolved(new, policy)
        # Comparing data is slow, and pointless where there is nothing to inherit.
        matches = {one.name: one.match(new) for one in self.others(name) if self._matters(own, one.name)}
        related = [other for other, match in matches.items() if match in (Match.SAME, Match.FORMER)]
        kept = {other: {*chosen, *self._consents(name, other, policy)} for other in related}
        for other in related:
            if matches[other] is Match.SAME or self._store.used_budget(other) is not None:
                self._check_budget(name, other, new, result)
            if "unit" in self._lacking(new, result.policy, other):
                raise PolicyError(_unit_refusal(other, self.holders[other].unit))
            self._take(result, new, other, kept[other])
        undecided = []
        for other in [other for other, match in matches.items() if match is Match.UNKNOWN and other != name]:
            is_open = self._store.policy(other).budget == policy.budget  # otherwise they are declared disjoint
            if not is_open or not self._lacking(new, result.policy, other, (*chosen, *_EXACT)):
                continue
            if ask is None:
                undecided.append(other)
            elif ask(other):
                related.append(other)
                self._take(result, new, other, chosen)
        result.warnings += self._undecided(name, new, result.policy, undecided, chosen)
        for other in related:
            result.warnings += self._differences(name, new, result.policy, other) if other != name else ()
        if result.policy.exact and "exact" not in chosen and (added := self._new_columns(name, new)):
            result.policy = result.policy.model_copy(update={"exact": False, "asks_exact": True})
            result.warnings.append(
                f"your consent to all exact analyses of dataset {name} did not cover {listed(added)}, so each analysis "
                f"now needs its own. To renew it for all columns, run `bflnode data policy {name} --exact`"
            )
        if name in (stored := self._store.names()):
            others = [self.holders[other] for other in stored if other != name]
            result.warnings += withdrawal_warnings(self._store, self.holders[name], new, others)
        return result

    def weaker_datasets(self, name: str, source: People) -> list[str]:
        """After a dataset is stored: warnings about the others that lack its restrictions and may hold its people.

        `source` has all columns of its file, so this finds datasets that `gaps` cannot compare with the stored one.
        """
        strict, warnings, undecided = self.restrictions(name), [], list[str]()
        for other in (one for one in self._store.names() if one != name):
            holder, own = self.holders[other], self.restrictions(other)
            if not (fields := [one for one in self._weaker(own, name, holder.people) if one != "budget"]):
                continue
            match = holder.match(source)
            if match is Match.SAME:
                text = f"dataset {other} holds people of dataset {name}, but lacks {_describe(strict, fields)}"
                warnings.append(f"{text}. Unless you intend that, {_advice(other, strict, fields, own, source)}")
            elif match is Match.UNKNOWN and own.budget == strict.budget:  # otherwise they are declared disjoint
                # A table's default protection is no reason to doubt every image dataset of the home.
                fields = [one for one in fields if one != "privacy" or strict.privacy == "required"]
                if fields:
                    undecided.append(f"If dataset {other} does, {_advice(other, strict, fields, own, holder.people)}")
        if undecided:
            text = f"cannot tell whether a less restricted dataset holds people of dataset {name}"
            warnings.append(". ".join((text, *undecided)))
        return warnings

    def check_move(self, name: str, budget: str) -> None:
        """Raise `PolicyError` if a stored dataset would move to another budget than a dataset of the same people."""
        if budget == self._store.policy(name).budget:
            return
        if (shard := self.holders[name].people.shard) is not None:
            self._store.require_disjoint(name, budget, shard)
        for other in self._store.names():
            if other != name and self.holders[other].shares_people(self.holders[name].people):
                self._check_budget(name, other, self.holders[name].people, Inheritance(Policy(budget=budget)))

    def gaps(self, only: str = "") -> Iterator[Gap]:
        """All stored datasets that lack restrictions of another with the same people, or those that involve `only`."""
        for name, other in permutations(self._store.names(), 2):
            own, people = self.restrictions(name), self.holders[name].people
            if only not in ("", name, other) or not (fields := self._weaker(own, other, people)):
                continue
            if "budget" in fields and self._is_left_to_gate(name, other):
                fields.remove("budget")
            match = self.holders[other].match(people) if fields else Match.DIFFERENT
            if match is Match.SAME:
                text = f"dataset {name} holds people of dataset {other}"
            elif match is Match.UNKNOWN and "budget" not in fields and self.holders[other].has_size_of(people):
                text = f"dataset {name} has as many rows as dataset {other} and may hold the same people"
            else:
                continue
            theirs = self.restrictions(other)
            text += f", but lacks {_describe(theirs, fields)}"
            yield Gap(name, other, tuple(fields), text, _advice(name, theirs, fields, own, people))

    def _is_left_to_gate(self, name: str, other: str) -> bool:
        """Whether two datasets of different budgets share identifiers, which at most one of the budgets has used."""
        if not self.holders[other].shares_identifiers(self.holders[name].people):
            return False
        return not all(used_elsewhere(self._store, one, self._store.policy(one).budget) for one in (name, other))

    def _undecided(
        self, name: str, new: People, policy: Policy, others: Sequence[str], chosen: Collection[str]
    ) -> Iterator[str]:
        """One warning for all stricter datasets that may hold the same people; more only if their policies conflict."""
        groups: list[tuple[list[str], Policy]] = []
        for other in others:
            theirs = self.restrictions(other)
            for index, (names, strictest) in enumerate(groups):
                if (combined := _combined(strictest, theirs)) is not None:
                    groups[index] = ([*names, other], combined)
                    break
            else:
                groups.append(([other], theirs))
        for names, strictest in groups:
            lacking = {one for other in names for one in self._lacking(new, policy, other, (*chosen, *_EXACT))}
            fields, verb = [one for one in RULES if one in lacking], "together have" if names[1:] else "has"
            yield (
                f"cannot tell whether dataset {name} holds people of {datasets_text(names, 'or')}, which {verb} "
                f"{_describe(strictest, fields)}. If it does, {_advice(name, strictest, fields, policy, new)}"
            )

    def _new_columns(self, name: str, new: People) -> list[str]:
        """The columns that a registered table offers beyond the dataset that it replaces, if that one is known."""
        holder = self.holders.get(name)
        if holder is None or new.shard is None or not new.shard.is_table:
            return []
        if (old := holder.people.shard) is not None and old.schema:
            schema = Schema.from_bytes(old.schema)
            known = {schema.target, *(column.name for column in (*schema.columns, *schema.outcome_columns))}
        elif old is None and not holder.former:
            return []  # a restored home, whose owner adds the same table again
        else:
            known = {one for former in holder.former for names in former.columns for one in names}
        keys = set(map(name_key, known))
        return [one.name for one in Schema.from_bytes(new.shard.schema).columns if name_key(one.name) not in keys]

    def _matters(self, own: Policy, other: str) -> bool:
        theirs = self.restrictions(other)
        return bool(_weaker_fields(own, theirs)) or theirs.unit not in ("", own.unit)

    def _weaker(self, own: Policy, other: str, people: People) -> list[str]:
        """The restrictions that a stored dataset lacks. Consent to exact analyses is per dataset, and is not one."""
        fields = [one for one in _weaker_fields(own, self.restrictions(other)) if one not in _EXACT]
        theirs = self.holders[other].people.shard
        # Other data can have a table's default protection only as `required`, which then says nothing new.
        if own.privacy == "default" and (theirs is None or not theirs.schema):
            fields = [one for one in fields if one != "privacy"]
        return [one for one in fields if one != "unit" or people.shard is not None]

    def _requires_privacy(self, holder: Holder) -> bool:
        try:
            return self._gate.requires_privacy(self._context, holder.name)
        except DatasetError:  # removed or damaged
            uses = [one for one in self._gate.ledger.entries() if one.event in RELEASES and one.dataset == holder.name]
            was_private = bool(uses) and uses[0].cost is not None
            return bool(self._context.limit) and (was_private or any(one.columns for one in holder.former))

    def _resolved(self, new: People, policy: Policy) -> Policy:
        """`restrictions` for a dataset that is not stored yet."""
        is_protected = new.shard is not None and new.shard.schema and self._context.limit
        privacy = "optional" if policy.privacy == "default" and not is_protected else policy.privacy
        return policy.model_copy(update={"privacy": privacy, "unit": "" if new.shard is None else new.shard.unit})

    def _lacking(self, new: People, policy: Policy, other: str, but: Collection[str] = ()) -> list[str]:
        """A folder dataset has no unit: only recipes read it, and they have no differential privacy."""
        ignored = {"budget", *but, *(("unit",) if new.shard is None else ())}
        return [
            one for one in _weaker_fields(self._resolved(new, policy), self.restrictions(other)) if one not in ignored
        ]

    def _consents(self, name: str, other: str, policy: Policy) -> list[str]:
        """The consents that the owner gave while this dataset already held people of the other."""
        given = [one for one, value in _CONSENTS.items() if getattr(policy, one) == value]
        return (
            given
            if given and name in self.holders and self.holders[other].shares_people(self.holders[name].people)
            else []
        )

    def _check_budget(self, name: str, other: str, new: People, result: Inheritance) -> None:
        """Only for people whom the gate cannot recognise. A replacement goes ahead, because it may be a withdrawal."""
        budget = self._store.policy(other).budget
        if RULES["budget"](result.policy.budget, budget) is None and not self.holders[other].shares_identifiers(new):
            text = f"dataset {name} holds people of dataset {other}, which has {budget_name(budget)}"
            if name in self._store.names() and self._store.policy(name).budget == result.policy.budget:
                result.warnings.append(f"{text}, so they spend two budgets: leave them out of one dataset")
                return
            if len(new.units) and (unit := self.holders[other].unit):
                raise PolicyError(f"{text}, but not under the same identifiers: give each person the same {unit}")
            remedy = f"give --budget {budget}" if budget else "do not declare the dataset disjoint"
            raise PolicyError(f"{text}: leave these people out, or {remedy}")

    def _take(self, result: Inheritance, new: People, other: str, kept: Collection[str]) -> None:
        own, theirs = self._resolved(new, result.policy), self.restrictions(other)
        for one in self._lacking(new, result.policy, other, (*kept, "unit")):
            value = RULES[one](getattr(own, one), getattr(theirs, one))
            if value is None:
                raise PolicyError(
                    f"these people are also in dataset {other}, whose {one} have no member in common with this "
                    f"dataset's own or inherited {one}: choose them with --{one}"
                )
            if one == "privacy" and not (new.shard is not None and new.shard.schema):
                value = "required"  # only a table is protected by default
            result.policy = result.policy.model_copy(update={one: value})
            result.inherited.setdefault(other, []).append(one)

    def _differences(self, name: str, new: People, policy: Policy, other: str) -> Iterator[str]:
        """Warnings about the restrictions that still differ between two datasets of the same people."""
        theirs, own = self.restrictions(other), self._resolved(new, policy)
        if fields := self._lacking(new, policy, other):
            text = f"dataset {name} holds people of dataset {other}, but lacks {_describe(theirs, fields)}"
            yield f"{text}. Unless you intend that, {_advice(name, theirs, fields, policy, new)}"
        is_renamed = self.holders[other].people.has_any(new.units)
        if own.unit and theirs.unit and name_key(own.unit) != name_key(theirs.unit) and not is_renamed:
            yield (
                f"dataset {other} identifies these people by {theirs.unit}, and dataset {name} by {own.unit}. Unless "
                f"that is one value per person too, {_advice(name, theirs, ['unit'], policy, new)}"
            )


def _describe(theirs: Policy, fields: Sequence[str]) -> str:
    texts = {
        "privacy": "the requirement of differential privacy",
        "requesters": "a limit on requesters",
        "budget": budget_name(theirs.budget),
        "unit": f"the privacy unit {theirs.unit}",
        "exact": "the need for consent to each exact analysis",
        "asks_exact": "the ban on exact analyses",
        "peers": "a limit on peers",
        "min_colluders": f"the collusion threshold {theirs.min_colluders}",
        "min_cell": f"the minimum cell size {theirs.min_cell}",
        "max_leverage": f"the maximum leverage {theirs.max_leverage:g}",
    }
    return ", ".join(texts[one] for one in fields)


def _advice(name: str, theirs: Policy, fields: Sequence[str], own: Policy, people: People) -> str:
    """The commands that give a dataset these restrictions of another."""
    steps = []
    accounts = {
        one: RULES[one](getattr(own, one), getattr(theirs, one)) or getattr(theirs, one)
        for one in ("requesters", "peers")
    }
    options = {
        "privacy": "--privacy required",
        "exact": "--ask-exact" if theirs.asks_exact else "--no-exact",
        "asks_exact": "--no-exact",
        "min_cell": f"--min-cell {theirs.min_cell}",
        "max_leverage": f"--max-leverage {theirs.max_leverage:g}",
        "min_colluders": f"--min-colluders {theirs.min_colluders}",
        **{one: f"--{one} {','.join(value)}" for one, value in accounts.items()},
    }
    if given := [options[one] for one in fields if one in options]:
        steps.append(f"run `bflnode data policy {name} {' '.join(given)}`")
    if "unit" in fields:
        steps.append(_unit_advice(name, theirs.unit, people))
    if "budget" in fields:
        steps.append("leave these people out of one dataset, and count the epsilons of both budgets for them")
    return ", and ".join(steps)


def _combined(one: Policy, other: Policy) -> Policy | None:
    """The weakest policy that honours both; None if there is none."""
    values = {name: rule(getattr(one, name), getattr(other, name)) for name, rule in RULES.items()}
    has_two_units = other.unit and name_key(other.unit) != name_key(values["unit"])
    return None if has_two_units or None in values.values() else one.model_copy(update=values)


def _weaker_fields(own: Policy, other: Policy) -> list[str]:
    other = other.model_copy(update={"asks_exact": other.asks_exact or other.exact or other.privacy != "required"})
    return [one for one, rule in RULES.items() if rule(getattr(own, one), getattr(other, one)) != getattr(own, one)]


def _unit_advice(name: str, unit: str, people: People) -> str:
    """Only the owner knows the other options that the source needs, so this is not a complete command."""
    repeat = f"repeat the `data add` command of dataset {name} with"
    if len(people.column_identifiers(unit)):
        return f"{repeat} `--force --unit {shlex.quote(unit)}`"
    return f"{repeat} `--force --unit COLUMN`, where COLUMN identifies the person (add one if the data has none)"


def _unit_refusal(other: str, unit: str) -> str:
    return (
        f"some of these records are in dataset {other}, which protects persons: give --unit {unit}, with a table or "
        "images that have this identifier"
    )
