"""What a coalition of a learning round's clients is worth: the loss of the common model that it makes.

The common model is the mean of what all clients sent, under every rule. Who stands outside of a coalition sent back
what it started from. So a coalition's model is the mean of all starting points, moved on by its members' steps, each
divided by the number of all clients: who took no step changes nothing, bit for bit.

Before that a step is shortened to the median length of the round's steps. Else two clients whose long steps cancel each
other would each be worth a lot as the last one, and who lengthens its step more than who doesn't. A size allowance
raises that limit for the weights of a client with more data, whose honest step is longer.

Everybody knows the common step of the learning round before, and to go on in its direction helps without any data. So
what a client does of that counts for nobody: it stays in the model when the client is outside of the coalition.

BatchNorm's statistics are part of a step, with a length of their own: in one with the weights, a client could hide a
variance of any size behind them. No step is lengthened, so none of them leaves the range of what clients had and sent.
Its counters predict nothing, and stay what the first client started from.

A sample loses at most twice as much as by guessing. Else a few that a model gets wrong with certainty would say what
clients are worth: where one group's images are inverted, nobody else was paid.

What a round's coalitions are, and what follows from their losses, is for the chain to say.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from math import log, sqrt

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.tensors.arithmetic import rounded, statistics_among
from bflnode.fl.tensors.parts import elements, shape_of, sizes, spans
from bflnode.fl.tensors.weights import Tensor, Tensors, serialize

WORST = 2.0
"""What a sample can lose at most, in the loss of guessing, which is the logarithm of the number of classes."""

KEPT_BYTES = 96 * 2**20
"""Memory for the float64 sums that all coalitions share: one of the three for ResNet-18. Others are computed again."""

_Values = NDArray[np.float64]


class Coalitions:
    """The common models of a learning round.

    The steps of everybody are added up once. A coalition then takes an addition for each member that took one, or a
    subtraction for each other client that did, whichever are fewer. Sums that exceed `KEPT_BYTES` are instead computed
    again for each coalition, so that only the requested model is whole in memory.
    """

    def __init__(
        self,
        started: Sequence[Tensors],
        sent: Sequence[Tensors],
        *,
        received: Sequence[Tensors] = (),
        before: Sequence[Tensors] = (),
        statistics: Collection[str] | None = None,
        allowances: Sequence[float] = (),
        apart: Collection[str] = (),
    ) -> None:
        """Measure and add up the steps.

        Args:
            started: what each client trained from; one object for clients that trained from the same, as in the others.
            sent: what each client sent, with the same tensors; at least one.
            received: what those had received who took part in the learning round before.
            before: what they had received for that.
            statistics: see `statistics_among`.
            allowances: each client's limit for the norm of its weights' step, in median norms; by default 1.
            apart: tensors in other units than the weights. Like statistics, they are shortened separately.
        """
        self._apart = statistics_among(sent[0], statistics).union(apart)
        self._started, self._sent, self._received, self._before = started, sent, received, before
        self._sizes = sizes(sent[0], floats_only=True)
        self._kept: dict[tuple[int, str, int], _Values] = {}
        self._kept_sums = KEPT_BYTES // (np.float64().itemsize * sum(self._sizes.values()) or 1)
        measures, length = self._measured()
        self._shares = _shortened([(own[0], own[1]) for own in measures], allowances or [1.0] * len(sent))
        self._moved = [client for client, own in enumerate(measures) if any(own)]
        self._along = [share[0] * own[2] / (length or 1.0) for share, own in zip(self._shares, measures, strict=True)]

    def model(self, members: int) -> dict[str, Tensor]:
        """The common model of a coalition; bit i is set where client i is a member."""
        inside = [client for client in self._moved if members >> client & 1]
        outside = [client for client in self._moved if not members >> client & 1]
        first = self._started[0]
        return {name: self._tensor(name, inside, outside) if name in self._sizes else first[name] for name in first}

    def _tensor(self, name: str, inside: Sequence[int], outside: Sequence[int]) -> Tensor:
        along = sum(self._along[client] for client in outside)
        result = np.empty(self._sizes[name], np.float32)
        for chunk in spans(result.size):
            if len(inside) < len(outside):
                steps = self._steps(name, chunk, inside)
            else:
                steps = self._everybody(name, chunk) - self._steps(name, chunk, outside)
            if self._is_known(name):
                steps += along * self._known(name, chunk)
            result[chunk] = rounded(self._start(name, chunk) + steps / len(self._sent))
        return result.reshape(shape_of(self._started[0], name))

    def _measured(self) -> tuple[list[list[float]], float]:
        """Measures of each client's step, and the squared length of the known step.

        The measures are its length in the weights and in the other tensors, and its product with the known step.
        """
        sums, length = [[0.0, 0.0, 0.0] for _ in self._sent], 0.0
        for name, size in self._sizes.items():
            for chunk in spans(size):
                known = self._known(name, chunk) if self._is_known(name) else None
                length += 0.0 if known is None else float(known @ known)
                for client, own in enumerate(sums):
                    step = self._step(client, name, chunk)
                    own[name in self._apart] += float(step @ step)
                    own[2] += 0.0 if known is None else float(step @ known)
        return [[sqrt(weights), sqrt(statistics), product] for weights, statistics, product in sums], length

    def _step(self, client: int, name: str, chunk: slice) -> _Values:
        """Part of a client's whole step, flat."""
        sent, started = self._sent[client], self._started[client]
        return elements(sent, name, chunk).astype(np.float64) - elements(started, name, chunk)

    def _steps(self, name: str, chunk: slice, clients: Sequence[int]) -> _Values:
        """The sum of some clients' shortened steps."""
        total = np.zeros(chunk.stop - chunk.start)
        for client in clients:
            total += self._shares[client][name in self._apart] * self._step(client, name, chunk)
        return total

    def _everybody(self, name: str, chunk: slice) -> _Values:
        return self._shared(0, name, chunk, lambda: self._steps(name, chunk, self._moved))

    def _start(self, name: str, chunk: slice) -> _Values:
        return self._shared(1, name, chunk, lambda: _mean(self._started, name, chunk))

    def _known(self, name: str, chunk: slice) -> _Values:
        now, before = self._received, self._before
        return self._shared(2, name, chunk, lambda: _mean(now, name, chunk) - _mean(before, name, chunk))

    def _is_known(self, name: str) -> bool:
        return bool(self._before) and name not in self._apart

    def _shared(self, rank: int, name: str, chunk: slice, compute: Callable[[], _Values]) -> _Values:
        """Part of a sum that all coalitions need. The sums of the lowest ranks cost most, and are kept first."""
        if rank >= self._kept_sums:
            return compute()
        if (key := (rank, name, chunk.start)) not in self._kept:
            self._kept[key] = compute()
        return self._kept[key]


def coalition_loss(architecture: Architecture, coalitions: Coalitions, members: int, data: LabelledData) -> int:
    """The loss of a coalition's common model in micro-nats, the same on all processors up to a few of them.

    Raises:
        TrainingError: the data doesn't fit the architecture, or there is none.
    """
    from bflnode.fl.train.local import evaluate

    model = serialize(coalitions.model(members))
    return evaluate(architecture, model, data, worst=WORST * log(architecture.classes)).loss_micronats


def _mean(models: Sequence[Tensors], name: str, chunk: slice) -> _Values:
    """The mean of part of a tensor; one object for equal models is read once."""
    distinct = {id(model): model for model in models}
    counts = Counter(map(id, models))
    total = np.zeros(chunk.stop - chunk.start)
    for key, model in distinct.items():
        total += counts[key] * elements(model, name, chunk).astype(np.float64)
    return total / len(models)


def _shortened(lengths: Sequence[tuple[float, float]], allowances: Sequence[float]) -> list[tuple[float, ...]]:
    """What is left of each client's steps; see `Coalitions`."""
    weights, statistics = (_median_step(kind) for kind in zip(*lengths, strict=True))
    limits = [(allowance * weights, statistics) for allowance in allowances]
    return [
        tuple(min(1.0, limit / length) if length else 1.0 for length, limit in zip(own, allowed, strict=True))
        for own, allowed in zip(lengths, limits, strict=True)
    ]


def _median_step(lengths: Sequence[float]) -> float:
    """The median length of those who took a step; of two in the middle the shorter, which half of them can't raise."""
    steps = sorted(length for length in lengths if length)
    return steps[(len(steps) - 1) // 2] if steps else 0.0
