"""What becomes of clients' models under each rule: the one implementation, for everybody who computes it.

Methods of experiments, the aggregator of a chain, the committee that repeats its work, and whoever verifies a chain
use `Aggregator`. Elementwise float64 in a fixed order, cast to float32 at the end: the same bytes on every machine with
IEEE 754 arithmetic. Every rule is total: there is a result for any models that are canonical weights of one
architecture, since on a chain there must be one. Which clients belong together, who holds which classes and what
weights they have is decided by the caller. No torch.

    paa          a model for each cluster: received + step (combination of what its members sent - received)
    prior-rows   the same over everybody, but row c of the decision layer over those who hold class c; with `shared`
                 below 1 the representation of each cluster is in part its own
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from math import prod

import numpy as np

from bflnode.fl.models.roles import TensorRoles, roles_by_name
from bflnode.fl.tensors.arithmetic import mean, moved, stepped
from bflnode.fl.tensors.parts import Part, elements, part_of, row_of, rows_in, shape_of, sizes, spans
from bflnode.fl.tensors.weights import Tensor, Tensors

from .robust import Combine, RobustRule

PAA, PRIOR_ROWS = "paa", "prior-rows"
"""The rules' names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregationRule:
    """A rule with its settings.

    Attributes:
        name: PAA or PRIOR_ROWS.
        combination: what makes one model of several.
        server_step: how far an output goes from what was received towards the combination; 1 is the combination itself,
            bit for bit. BatchNorm's statistics never take a step: a variance beyond the combined one can be negative.
        shared: under PRIOR_ROWS, the part of everybody's representation in a cluster's, 0 to 1; the rest is made of its
            members alone. The decision layer is everybody's: a cluster may lack classes. 1 is one model for all.
        roles: of the model's tensors; None for those of a built-in network.
    """

    name: str = PAA
    combination: RobustRule = RobustRule()  # noqa: RUF009 - frozen
    server_step: float = 1.0
    shared: float = 1.0
    roles: TensorRoles | None = None

    def __post_init__(self) -> None:
        if self.name not in (PAA, PRIOR_ROWS):
            raise ValueError(f"there is no rule {self.name!r}: use {PAA} or {PRIOR_ROWS}")
        if not self.server_step > 0:
            raise ValueError(f"server_step is {self.server_step}: give more than 0")
        if not 0 <= self.shared <= 1:
            raise ValueError(f"shared is {self.shared}: give 0 to 1")

    @property
    def needs_received(self) -> bool:
        """Whether an output depends on what clients had received, and not only on what they sent."""
        return self.name == PRIOR_ROWS or self.server_step != 1 or self.combination.name == "norm-clipping"


@dataclass(frozen=True, slots=True, kw_only=True)
class Contribution:
    """What one client gives to an aggregation.

    Attributes:
        sent: the model that it trained.
        received: the model that it trained from; may be left out where the rule doesn't need it.
        holds: for each class whether the client has samples of it; only PRIOR_ROWS asks.
        weight: in means; every other combination counts clients equally.
    """

    sent: Tensors
    received: Tensors
    holds: Sequence[bool] = ()
    weight: int = 1


def outputs(
    rule: AggregationRule, contributions: Sequence[Contribution], labels: Sequence[int]
) -> Iterator[tuple[int, dict[str, Tensor]]]:
    """The output for each cluster, one after the other: so that not all of them have to be in memory.

    Args:
        rule: what is done.
        contributions: of at least one client. Permuting them may change last bits: the caller fixes the order, by key.
        labels: the cluster of each client.

    Yields:
        A label, ascending, and its output; where the rule makes one model for all, the same object each time.
    """
    return zip(sorted(set(labels)), Aggregator(rule, contributions, labels).outputs(), strict=True)


class Aggregator:
    """Computes the outputs of one aggregation, whole or part by part with the same result.

    The arguments are those of `outputs`. With `has_global`, the global model follows those of the clusters.
    """

    def __init__(
        self,
        rule: AggregationRule,
        contributions: Sequence[Contribution],
        labels: Sequence[int],
        *,
        has_global: bool = False,
    ) -> None:
        assert len(contributions) == len(labels) > 0, (len(contributions), len(labels))
        self._rule = rule = replace(rule, roles=_roles(rule, contributions[0].sent))
        self._contributions = contributions
        self._count = len(set(labels)) + has_global
        self._clusters: list[_Group] = []
        if rule.name == PAA or rule.shared != 1:
            for label in sorted(set(labels)):
                members = [index for index, own in enumerate(labels) if own == label]
                self._clusters.append(_Group.of(rule, contributions, members))
        self._has_own_global = has_global and len(self._clusters) > 1
        self._everybody = None
        if rule.name == PRIOR_ROWS or self._has_own_global:
            self._everybody = _Group.of(rule, contributions, range(len(contributions)))
        self._prior_rows = None
        if rule.name == PRIOR_ROWS and self._everybody is not None:
            self._prior_rows = _PriorRows(rule, self._everybody, contributions)

    @property
    def distinct(self) -> int:
        """The number of outputs that are computed; each further one repeats the last of them."""
        return max(1, len(self._clusters)) + self._has_own_global

    def outputs(self, part: Part | None = None) -> Iterator[dict[str, Tensor]]:
        """Each output in turn, or one part of each; a repeated output is the same object."""
        rule, entries = self._rule, self._contributions if part is None else _cut(self._contributions, part)
        output: dict[str, Tensor] = {}
        for_all: dict[str, Tensor] = {}
        if self._prior_rows is not None:
            output = for_all = self._prior_rows.output(part or dict.fromkeys(entries[0].sent), entries)
        elif self._everybody is not None:
            output = for_all = _stepped_combination(rule, self._everybody, entries)
        for cluster in self._clusters:
            output = _stepped_combination(rule, cluster, entries)
            if self._prior_rows is not None:
                representation = {name: output[name] for name in output if name not in self._prior_rows.widths}
                output = moved(representation, for_all, rule.shared)
            yield output
        for _ in range(len(self._clusters), self._count):
            yield for_all if self._has_own_global else output


def _cut(contributions: Sequence[Contribution], part: Part) -> list[Contribution]:
    bases = {id(entry.received): entry.received for entry in contributions}
    cut = {key: part_of(base, part) if base else base for key, base in bases.items()}
    return [
        Contribution(
            sent=part_of(entry.sent, part), received=cut[id(entry.received)], holds=entry.holds, weight=entry.weight
        )
        for entry in contributions
    ]


@dataclass(frozen=True, slots=True)
class _Group:
    """Clients whose models are combined, with the decisions that depend on their whole models."""

    members: Sequence[int]
    combine: Combine
    has_one_base: bool

    @staticmethod
    def of(rule: AggregationRule, contributions: Sequence[Contribution], members: Sequence[int]) -> "_Group":
        chosen = [contributions[index] for index in members]
        has_one_base = not rule.needs_received or all(_is_same(one.received, chosen[0].received) for one in chosen)
        return _Group(members, _combination(rule, chosen), has_one_base)

    def combined(self, entries: Sequence[Contribution]) -> dict[str, Tensor]:
        chosen = [entries[index] for index in self.members]
        return self.combine([one.sent for one in chosen], [one.received for one in chosen])

    def received(self, entries: Sequence[Contribution]) -> Tensors:
        """The members' base model; of different ones the mean."""
        chosen = [entries[index] for index in self.members]
        if self.has_one_base:
            return chosen[0].received
        return mean([one.received for one in chosen], [one.weight for one in chosen])


class _PriorRows:
    """The rows of the decision layer each combined over the holders of its class, all else over everybody.

    A row without holders becomes the mean of those that have some, so that its class never has the largest logit: left
    as it was, it would soon, since the other rows learn to say no. With fewer than two of them it stays as received.
    Norm clipping and Krum judge a client by its whole model where everybody is combined, and by the row alone in a row.

    Attributes:
        widths: the number of elements in a row, for each tensor of the decision layer.
    """

    def __init__(self, rule: AggregationRule, group: _Group, everybody: Sequence[Contribution]) -> None:
        self._rule, self._group, self._everybody = rule, group, everybody
        first = everybody[0].sent
        class_rows = _roles(rule, first).class_rows
        layer = [name for name, size in sizes(first).items() if size and name in class_rows]
        self.widths = {name: prod(shape_of(first, name)[1:]) for name in layer}
        classes = range(len(everybody[0].holds) if self.widths else 0)
        self._combines = {
            category: _combination(rule, [self._row(entry, category) for entry in holders])
            for category in classes
            if (holders := [entry for entry in everybody if entry.holds[category]])
        }
        self._unheld = set(classes) - set(self._combines)
        self._mean_rows: dict[str, Tensor] = {}
        if self._unheld and len(self._combines) >= 2:
            self._mean_rows = {name: self._mean_row(name) for name in self.widths}

    def output(self, part: Part, entries: Sequence[Contribution]) -> dict[str, Tensor]:
        """A part of the model for everybody, given that part of each contribution."""
        result = self._stepped(part, entries)
        for name in self._mean_rows.keys() & part.keys():
            flat = result[name].reshape(-1)
            for category, place, columns in rows_in(part[name] or slice(0, flat.size), self.widths[name]):
                if category in self._unheld:
                    flat[place] = self._mean_rows[name][columns]
        return result

    def _stepped(self, part: Part, entries: Sequence[Contribution]) -> dict[str, Tensor]:
        """A part of the model for everybody, in which rows without holders are still as received."""
        if self.widths.keys().isdisjoint(part):
            return _stepped_combination(self._rule, self._group, entries)
        others = {name: None for name in part if name not in self.widths}
        received = self._group.received(entries)
        rest = self._group.combined(_cut(entries, others)) if others else {}
        combined = {name: rest[name] if name in others else received[name].copy() for name in part}
        for name in self.widths.keys() & part.keys():
            flat = combined[name].reshape(-1)
            for category, place, _ in rows_in(part[name] or slice(0, flat.size), self.widths[name]):
                if category in self._combines:
                    holders = _cut([entry for entry in entries if entry.holds[category]], {name: place})
                    rows = self._combines[category]([one.sent for one in holders], [one.received for one in holders])
                    flat[place] = rows[name]
        if self._rule.server_step == 1:
            return combined
        return stepped(received, combined, self._rule.server_step, _roles(self._rule, combined).statistics)

    def _mean_row(self, name: str) -> Tensor:
        """The mean of a tensor's rows that have holders, flat."""
        width = self.widths[name]
        result = np.empty(width, elements(self._everybody[0].sent, name, slice(0, 1)).dtype)
        for columns in spans(width):
            parts = ({name: slice(row * width + columns.start, row * width + columns.stop)} for row in self._combines)
            rows = [self._stepped(part, _cut(self._everybody, part)) for part in parts]
            result[columns] = mean(rows, [1] * len(rows))[name]
        return result

    def _row(self, entry: Contribution, category: int) -> Contribution:
        sent, received = (row_of(model, self.widths, category) for model in (entry.sent, entry.received))
        return Contribution(sent=sent, received=received, weight=entry.weight)


def _combination(rule: AggregationRule, members: Sequence[Contribution]) -> Combine:
    if rule.combination.name == "mean":
        weights = [member.weight for member in members]
        return lambda sent, _: mean(sent, weights)
    return rule.combination.fitted([member.sent for member in members], [member.received for member in members])


def _stepped_combination(rule: AggregationRule, group: _Group, entries: Sequence[Contribution]) -> dict[str, Tensor]:
    combined = group.combined(entries)
    if rule.server_step == 1:
        return combined
    return stepped(group.received(entries), combined, rule.server_step, _roles(rule, combined).statistics)


def _roles(rule: AggregationRule, tensors: Tensors) -> TensorRoles:
    return roles_by_name(tensors) if rule.roles is None else rule.roles


def _is_same(one: Tensors, other: Tensors) -> bool:
    """Whether two models have the same bits; callers give equal models as one object where they can."""
    return one is other or all(
        elements(one, name, span).tobytes() == elements(other, name, span).tobytes()
        for name, size in sizes(other).items()
        for span in spans(size)
    )
