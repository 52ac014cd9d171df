"""Server optimisers: the difference between a round's aggregate and its base model is a pseudo-gradient.

`momentum` is FedAvgM (Hsu et al. 2019). `adam`, `yogi` and `adagrad` are algorithm 2 of Reddi et al. 2021, with the
conventions of Flower's classes: the second moment starts at 0, and Adam corrects its bias with the exponent steps + 1.

Validators compare bytes. Each value is computed in float64 by + - * / and square roots, which IEEE 754 rounds exactly,
and is rounded to float32 once. Moments and weights saturate at the largest float32. Statistics and integers bypass the
optimiser. The work is done chunk by chunk in parallel, so memory does not grow with the model.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.support.threads import grouped_map, ordered_map
from bflnode.fl.tensors.arithmetic import rounded
from bflnode.fl.tensors.parts import Part, elements, part_of, parts, spans
from bflnode.fl.tensors.weights import DType, Tensor, Tensors, TensorSpec, TensorTable

from .registry import ServerOptimiser

FIRST, SECOND, STEPS = "first", "second", "steps"
"""The tensors of a moments file: both moments of all learned tensors in one row, and the number of steps taken."""

_Wide = NDArray[np.float64]

Pieces = Iterator[tuple[Part, list[Tensors]]]
"""The parts of one file, each with its tensors."""


@dataclass(frozen=True)
class Step:
    """One step from `base` along `aggregate - base`: first the `moments`, and from them the `model`."""

    optimiser: ServerOptimiser
    task_model: TaskModel
    base: Tensors
    aggregate: Tensors

    @cached_property
    def table(self) -> TensorTable:
        """The tensors of a moments file."""
        size = sum(spec.elements for spec in self._learned)
        second = [TensorSpec(SECOND, DType.F32, (size,))] if self.optimiser.is_adaptive else []
        return TensorTable((TensorSpec(FIRST, DType.F32, (size,)), *second, TensorSpec(STEPS, DType.I64, ())))

    def moments(self, previous: Tensors | None) -> Pieces:
        """The new moments; `previous` is None in the first step."""
        yield {STEPS: None}, [{STEPS: np.array(1 if previous is None else int(previous[STEPS]) + 1, np.int64)}]
        names = (FIRST, SECOND) if self.optimiser.is_adaptive else (FIRST,)

        def piece(chunk: tuple[str, slice]) -> tuple[Part, list[Tensors]]:
            delta = _wide(self.aggregate, *chunk) - _wide(self.base, *chunk)
            place = self._place(*chunk)
            old = {name: np.zeros_like(delta) if previous is None else _wide(previous, name, place) for name in names}
            new: dict[str, Tensor] = {FIRST: rounded(self._first(old[FIRST], delta))}
            if SECOND in old:
                new[SECOND] = rounded(self._second(old[SECOND], delta * delta))
            return dict.fromkeys(names, place), [new]

        chunks = [(spec.name, span) for spec in self._learned for span in spans(spec.elements)]
        yield from grouped_map(piece, chunks, (span.stop - span.start for _, span in chunks))

    def model(self, moments: Tensors) -> Pieces:
        """The next model, given this step's `moments`."""
        rate = self._rate(int(moments[STEPS]))

        def piece(part: Part) -> tuple[Part, list[Tensors]]:
            tensors = part_of(self.aggregate, part)
            for name in part.keys() & self._offsets.keys():
                span = part[name] or slice(0, tensors[name].size)
                place = self._place(name, span)
                change = rate * _wide(moments, FIRST, place)
                if self.optimiser.is_adaptive:
                    change /= np.sqrt(_wide(moments, SECOND, place)) + self.optimiser.tau
                tensors[name] = rounded(_wide(self.base, name, span) + change)
            return part, [tensors]

        return ordered_map(piece, list(parts(self.task_model.table)))

    def _first(self, old: _Wide, delta: _Wide) -> _Wide:
        beta = self.optimiser.beta1
        return beta * old + ((1 - beta) * delta if self.optimiser.is_adaptive else delta)

    def _second(self, old: _Wide, square: _Wide) -> _Wide:
        beta = self.optimiser.beta2
        match self.optimiser.name:
            case "adam":
                return beta * old + (1 - beta) * square
            case "yogi":
                change: _Wide = (1 - beta) * square * np.sign(old - square)
                return old - change
        return old + square

    def _rate(self, steps: int) -> float:
        """The learning rate. Powers are repeated products, because `pow` differs between C libraries."""
        optimiser = self.optimiser
        if optimiser.name != "adam":
            return optimiser.eta
        first = second = 1.0
        for _ in range(steps + 1):
            first, second = first * optimiser.beta1, second * optimiser.beta2
        return optimiser.eta * math.sqrt(1 - second) / (1 - first)

    @cached_property
    def _learned(self) -> tuple[TensorSpec, ...]:
        statistics = self.task_model.roles.statistics
        specs = self.task_model.table.tensors
        return tuple(spec for spec in specs if spec.dtype is DType.F32 and spec.name not in statistics)

    @cached_property
    def _offsets(self) -> dict[str, int]:
        starts = accumulate((spec.elements for spec in self._learned), initial=0)
        return {spec.name: start for spec, start in zip(self._learned, starts, strict=False)}

    def _place(self, name: str, span: slice) -> slice:
        """Where a range of a learned tensor lies in a moment."""
        return slice(self._offsets[name] + span.start, self._offsets[name] + span.stop)


def _wide(tensors: Tensors, name: str, span: slice) -> _Wide:
    return elements(tensors, name, span).astype(np.float64)
