"""Approximate Shapley values (Wang et al., section 3.2, eq. 2): the coalitions to evaluate, and the contributions.

A coalition's loss is that of the global model when only its members' updates are applied, and all others are zero. A
client's contribution in a round is the mean of its standalone gain and its leave-one-out gain. This needs two losses
per client, and equals the exact Shapley value if clients interact only in pairs.

The computing centre, the committee and the ledger share this integer arithmetic, so only losses need to go on chain.
`fl.aggregate.coalitions` computes the losses, and `shapley_pay` the payouts.
"""

import struct
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import isqrt
from statistics import median_low
from typing import NamedTuple, TypeAlias

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.chain.task import MOST_MEDIAN_SAMPLES
from bflnode.consensus.chain.terms import LOSS_BYTES, Terms
from bflnode.consensus.codec.types import AccountId

RoundPlayers: TypeAlias = tuple[AccountId, ...]
"""The clients included in a valued learning round, each once, in their order there; none where nobody aggregated it."""

Unpaid: TypeAlias = Collection[tuple[int, AccountId]]
"""Unchanged models, each by the index of its valued round and its client. They stay part of the coalitions."""

LEAST_GAIN = 10
"""A round counts from this part of the best round's gain on: what is valued once learning has ended is noise."""

TOLERANCE = 10
"""Micro-nats by which two nodes' losses of one coalition may differ: processors round differently."""

MAX_LOSS = 2 ** (8 * LOSS_BYTES) - 1


@dataclass(frozen=True, slots=True)
class Coalition:
    """Some clients of a valued learning round.

    Attributes:
        round: its index among the valued rounds.
        members: bit i is set where the round's player i is one.
    """

    round: int
    members: int


class Gain(NamedTuple):
    """What a client's model was worth in a learning round that counts, in micro-nats.

    `round` is its index among the valued rounds. `alone` is by how much the model lowers the loss without the others'
    models, `last` by how much it does beside all of them.
    """

    round: int
    account: AccountId
    alone: int
    last: int


def coalitions(rounds: Sequence[RoundPlayers], losses: bytes) -> tuple[Coalition, ...]:
    """The coalitions whose losses a TASK_VALUE has, in their order.

    First come nobody and everybody of each round with players. They tell which rounds count; for each of those follow
    every client alone, then everybody but each client.

    Args:
        rounds: players of the valued rounds.
        losses: what is known of them so far; without the first two of each round, only these are asked for.
    """
    played = _played(rounds)
    ends = [Coalition(index, members) for index in played for members in (0, _everybody(rounds[index]))]
    if len(losses) < LOSS_BYTES * len(ends):
        return tuple(ends)
    further = [
        Coalition(played[place], members)
        for place in _counting(len(played), unpacked(losses))
        for members in _one_by_one(rounds[played[place]])
    ]
    return (*ends, *further)


def size_allowances(terms: Terms | None, samples: Sequence[int]) -> tuple[int, ...]:
    """The norm at which each update of a round is clipped for its evaluation, in thousandths of the median norm.

    A large site takes more optimiser steps, and its update grows with about the square root of its data. Nobody can
    verify a sample count, so the allowance ends at twice the median norm.

    Args:
        terms: the task's terms in force.
        samples: the settled round's count for each included client.
    """
    if terms is None or not terms.has_size_allowance or not samples:
        return (PERMILLE,) * len(samples)
    median = median_low(samples)
    bounded = (min(max(count, median), MOST_MEDIAN_SAMPLES * median) for count in samples)
    return tuple(isqrt(PERMILLE**2 * count // median) for count in bounded)


def expected_losses(rounds: Sequence[RoundPlayers], losses: bytes) -> int:
    """How many losses a TASK_VALUE has that begins with these."""
    return len(coalitions(rounds, losses))


def is_complete(rounds: Sequence[RoundPlayers], losses: bytes) -> bool:
    """Whether there are exactly the losses that are asked for."""
    return len(losses) == LOSS_BYTES * expected_losses(rounds, losses)


def approximate_shapley_values(
    rounds: Sequence[RoundPlayers], losses: bytes, unpaid: Unpaid = ()
) -> dict[AccountId, int]:
    """Each client's contribution to a task, in micro-nats: half the sum of its `gains`, rounded down.

    Args:
        rounds: the clients of each evaluated round.
        losses: the packed losses of all `coalitions`.
        unpaid: the unchanged models, whose gains do not count.
    """
    twice = dict.fromkeys((account for players in rounds for account in players), 0)
    for gain in gains(rounds, losses, unpaid):
        twice[gain.account] += gain.alone + gain.last
    return {account: value // 2 for account, value in twice.items()}


def gains(rounds: Sequence[RoundPlayers], losses: bytes, unpaid: Unpaid = ()) -> Iterator[Gain]:
    """The terms of `approximate_shapley_values`: each client's gains in each round that counts, in their order."""
    assert is_complete(rounds, losses), "the ledger takes no others"
    values, played = unpacked(losses), _played(rounds)
    start = 2 * len(played)
    for place in _counting(len(played), values):
        players = rounds[played[place]]
        nobody, everybody = values[2 * place : 2 * place + 2]
        middle, end = start + len(players), start + 2 * len(players)
        for account, alone, others in zip(players, values[start:middle], values[middle:end], strict=True):
            if (played[place], account) not in unpaid:
                yield Gain(played[place], account, nobody - alone, others - everybody)
        start = end


def packed(losses: Iterable[int]) -> bytes:
    """Losses in micro-nats as they stand on chain; one that is too large for that counts as the largest."""
    return b"".join(min(loss, MAX_LOSS).to_bytes(LOSS_BYTES, "big") for loss in losses)


def unpacked(losses: bytes) -> tuple[int, ...]:
    """Losses in micro-nats; what is left after the last whole one is none."""
    count = len(losses) // LOSS_BYTES
    return struct.unpack(f">{count}I", losses[: count * LOSS_BYTES])


def agree(losses: bytes, others: bytes) -> bool:
    """Whether two nodes found the same losses, up to `TOLERANCE`."""
    return len(losses) == len(others) and all(
        abs(one - other) <= TOLERANCE for one, other in zip(unpacked(losses), unpacked(others), strict=True)
    )


def _played(rounds: Sequence[RoundPlayers]) -> list[int]:
    """Indices of the rounds that have players."""
    return [index for index, players in enumerate(rounds) if players]


def _everybody(players: RoundPlayers) -> int:
    return (1 << len(players)) - 1


def _one_by_one(players: RoundPlayers) -> list[int]:
    """Every client alone, then everybody but each."""
    alone = [1 << position for position in range(len(players))]
    return alone + [_everybody(players) ^ members for members in alone]


def _counting(rounds: int, losses: Sequence[int]) -> list[int]:
    """Places of the rounds, among those with players, in which all gained enough: none where no round gained any."""
    gains = [losses[2 * place] - losses[2 * place + 1] for place in range(rounds)]
    best = max(gains, default=0)
    return [place for place, gain in enumerate(gains) if gain > 0 and LEAST_GAIN * gain >= best]
