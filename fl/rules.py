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

import numpy as np

from .aggregation import mean, moved, stepped
from .parts import Part, elements, part_of, sizes, spans
from .robust import Combine, RobustRule
from .roles import TensorRoles, roles_by_name
from .weights import Tensor, Tensors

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


Rule = AggregationRule  # as released, importable from here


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

    @property
    def undivided(self) -> frozenset[str]:
        """The tensors that must be whole and in the same part."""
        return _roles(self._rule, {}).class_rows if self._rule.name == PRIOR_ROWS else frozenset()

    @property
    def distinct(self) -> int:
        """The number of outputs that are computed; each further one repeats the last of them."""
        return max(1, len(self._clusters)) + self._has_own_global

    def outputs(self, part: Part | None = None) -> Iterator[dict[str, Tensor]]:
        """Each output in turn, or one part of each; a repeated output is the same object."""
        rule, entries = self._rule, self._contributions if part is None else self._cut(part)
        output: dict[str, Tensor] = {}
        for_all: dict[str, Tensor] = {}
        if self._everybody is not None:
            combine = _prior_rows if rule.name == PRIOR_ROWS else _stepped_combination
            output = for_all = combine(rule, self._everybody, entries)
        for cluster in self._clusters:
            output = _stepped_combination(rule, cluster, entries)
            if rule.name == PRIOR_ROWS:
                representation = {name: tensor for name, tensor in output.items() if name not in self.undivided}
                output = moved(representation, for_all, rule.shared)
            yield output
        for _ in range(len(self._clusters), self._count):
            yield for_all if self._has_own_global else output

    def _cut(self, part: Part) -> list[Contribution]:
        bases = {id(entry.received): entry.received for entry in self._contributions}
        cut = {key: part_of(base, part) if base else base for key, base in bases.items()}
        return [
            Contribution(
                sent=part_of(entry.sent, part), received=cut[id(entry.received)], holds=entry.holds, weight=entry.weight
            )
            for entry in self._contributions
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


def _prior_rows(rule: AggregationRule, group: _Group, everybody: Sequence[Contribution]) -> dict[str, Tensor]:
    """The rows of the decision layer each combined over the holders of its class, all else over everybody.

    A row without holders becomes the mean of those that have some, so that its class never has the largest logit: left
    as it was, it would soon, since the other rows learn to say no. With fewer than two of them it stays as received.
    Norm clipping and Krum judge a client by its whole model where everybody is combined, and by the row alone in a row.
    """
    head = _roles(rule, everybody[0].sent).class_rows
    layer = [name for name in everybody[0].sent if name in head]
    if not layer:
        return _stepped_combination(rule, group, everybody)
    combined, received = group.combined(everybody), group.received(everybody)
    for name in layer:
        combined[name] = received[name].copy()
    classes = range(len(everybody[0].holds))
    held = [category for category in classes if any(entry.holds[category] for entry in everybody)]
    for category in held:
        holders = [_row(entry, layer, category) for entry in everybody if entry.holds[category]]
        rows = _combination(rule, holders)([one.sent for one in holders], [one.received for one in holders])
        for name, row in rows.items():
            combined[name][category] = row
    result = combined
    if rule.server_step != 1:
        result = stepped(received, combined, rule.server_step, _roles(rule, combined).statistics)
    if 2 <= len(held) < len(classes):
        middle = mean(
            [{name: np.asarray(result[name][category]) for name in layer} for category in held], [1] * len(held)
        )
        for name, row in middle.items():
            result[name][[category for category in classes if category not in held]] = row
    return result


def _row(entry: Contribution, layer: Sequence[str], category: int) -> Contribution:
    """A client's part in one row of the decision layer: all of its tensors begin with the classes."""
    return replace(
        entry,
        sent={name: np.asarray(entry.sent[name][category]) for name in layer},
        received={name: np.asarray(entry.received[name][category]) for name in layer},
    )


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
