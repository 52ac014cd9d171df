"""What a coalition of a learning round's clients is worth: the loss of the common model that it makes.

The common model is the mean of what all clients sent, under every rule. Who stands outside of a coalition sent back
what it started from. So a coalition's model is the mean of all starting points, moved on by its members' steps, each
divided by the number of all clients: who took no step changes nothing, bit for bit.

Before that a step is shortened to the median length of the round's steps. Else two clients whose long steps cancel each
other would each be worth a lot as the last one, and who lengthens its step more than who doesn't.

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
from collections.abc import Collection, Sequence
from math import log, sqrt

import numpy as np
from numpy.typing import NDArray

from .aggregation import rounded, statistics_among
from .architectures import Architecture
from .parts import elements, sizes, spans
from .samples import LabelledData
from .weights import Tensor, Tensors, serialize

WORST = 2.0
"""What a sample can lose at most, in the loss of guessing, which is the logarithm of the number of classes."""


class Coalitions:
    """The common models of a learning round.

    The steps of everybody are added up once. A coalition then takes an addition for each member that took one, or a
    subtraction for each other client that did, whichever are fewer.
    """

    def __init__(
        self,
        started: Sequence[Tensors],
        sent: Sequence[Tensors],
        *,
        received: Sequence[Tensors] = (),
        before: Sequence[Tensors] = (),
        statistics: Collection[str] | None = None,
    ) -> None:
        """Measure and add up the steps.

        Args:
            started: what each client trained from; one object for clients that trained from the same, as in the others.
            sent: what each client sent, with the same tensors; at least one.
            received: what those had received who took part in the learning round before.
            before: what they had received for that.
            statistics: see `statistics_among`.
        """
        self._statistics = statistics_among(sent[0], statistics)
        self._started, self._sent = started, sent
        self._names = list(sizes(sent[0], floats_only=True))
        self._start = {name: _mean(started, name) for name in self._names}
        self._known = {
            name: _mean(received, name) - _mean(before, name)
            for name in self._names
            if before and name not in self._statistics
        }
        measures = [self._measured(client) for client in range(len(sent))]
        self._shares = _shortened([(weights, statistics) for weights, statistics, _ in measures])
        self._moved = [client for client, own in enumerate(measures) if any(own)]
        length = sum(float(np.vdot(step, step)) for step in self._known.values()) or 1.0
        self._along = [share[0] * own[2] / length for share, own in zip(self._shares, measures, strict=True)]
        self._everybody = {name: self._steps(name, self._moved) for name in self._names}

    def model(self, members: int) -> dict[str, Tensor]:
        """The common model of a coalition; bit i is set where client i is a member."""
        inside = [client for client in self._moved if members >> client & 1]
        outside = [client for client in self._moved if not members >> client & 1]
        along = sum(self._along[client] for client in outside)
        result = dict(self._started[0])
        for name in self._names:
            if len(inside) < len(outside):
                steps = self._steps(name, inside)
            else:
                steps = self._everybody[name] - self._steps(name, outside)
            if name in self._known:
                steps += along * self._known[name]
            result[name] = rounded(self._start[name] + steps / len(self._sent))
        return result

    def _measured(self, client: int) -> tuple[float, float, float]:
        """Of a client's step: its length in weights and in BatchNorm's statistics, its product with the known one."""
        squares, product = [0.0, 0.0], 0.0
        for name in self._names:
            for chunk in spans(self._start[name].size):
                step = self._step(client, name, chunk)
                squares[name in self._statistics] += float(step @ step)
                if name in self._known:
                    product += float(step @ self._known[name].reshape(-1)[chunk])
        return sqrt(squares[0]), sqrt(squares[1]), product

    def _step(self, client: int, name: str, chunk: slice) -> NDArray[np.float64]:
        """Part of a client's whole step, flat."""
        sent, started = self._sent[client], self._started[client]
        return elements(sent, name, chunk).astype(np.float64) - elements(started, name, chunk)

    def _steps(self, name: str, clients: Sequence[int]) -> NDArray[np.float64]:
        """The sum of some clients' shortened steps."""
        total = np.zeros(self._start[name].size)
        for chunk in spans(total.size):
            for client in clients:
                total[chunk] += self._shares[client][name in self._statistics] * self._step(client, name, chunk)
        return total.reshape(self._start[name].shape)


def coalition_loss(architecture: Architecture, coalitions: Coalitions, members: int, data: LabelledData) -> int:
    """The loss of a coalition's common model in micro-nats, the same on all processors up to a few of them.

    Raises:
        TrainingError: the data doesn't fit the architecture, or there is none.
    """
    from .training import evaluate

    model = serialize(coalitions.model(members))
    return evaluate(architecture, model, data, worst=WORST * log(architecture.classes)).loss_micronats


def _mean(models: Sequence[Tensors], name: str) -> NDArray[np.float64]:
    """The mean of a tensor; one object for equal models is read once."""
    distinct = {id(model): model for model in models}
    counts = Counter(map(id, models))
    total = np.zeros(models[0][name].shape)
    for key, model in distinct.items():
        total += counts[key] * model[name].astype(np.float64)
    return total / len(models)


def _shortened(lengths: Sequence[tuple[float, float]]) -> list[tuple[float, ...]]:
    """What is left of each client's steps; see `Coalitions`."""
    medians = [_median_step(kind) for kind in zip(*lengths, strict=True)]
    return [
        tuple(min(1.0, median / length) if length else 1.0 for length, median in zip(own, medians, strict=True))
        for own in lengths
    ]


def _median_step(lengths: Sequence[float]) -> float:
    """The median length of those who took a step; of two in the middle the shorter, which half of them can't raise."""
    steps = sorted(length for length in lengths if length)
    return steps[(len(steps) - 1) // 2] if steps else 0.0
