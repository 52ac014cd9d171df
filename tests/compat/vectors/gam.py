"""Test vectors of `gam` whose sums derive from hashes, for shapes and values that would be too large to store.

This module imports no test library, so that `tests/platforms/check_arm.py` can run it.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from bflnode.fl.engines import engine_for
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import Total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import serialize

from .inputs import dense, integers

COLUMNS = (
    NumberColumn(name="a", has_indicator=True),
    *(CategoryColumn(name=f"k{size}", levels=tuple(map(str, range(size)))) for size in (1, 2, 3, 140)),
    CategoryColumn(name="gaps", levels=("x", "y"), has_indicator=True),
    NumberColumn(name="b"),
)
"""They give 21 pairs, one more than a model has."""

CASES = (
    # classes, columns, rounds, the size of the sums, noise variance
    (1, 7, 12, 3000.0, 300.0),
    (1, 1, 7, 100.0, 9000.0),
    (1, 2, 7, 2.0**22, 0.0),
    (2, 7, 10, 3000.0, 300.0),
    (2, 7, 7, 0.0, 100.0),
    (2, 2, 7, 2.0**20, 30.0),
    (3, 4, 7, 500.0, 2000.0),
    (20, 1, 7, 3000.0, 1.0),
)


def gam_rounds(_folder: object = None) -> Iterator[bytes]:
    """For each case, all rounds' solver states and models, with the models of two sites in round 5."""
    for case, (classes, columns, rounds, size, variance) in enumerate(CASES):
        engine, state, outputs = engine_for(_task(classes, columns, rounds)), b"", []
        for number in range(1, rounds + 1):
            values = size * _values(f"{case} {number}", engine.length, engine.design.scores if state else None)
            start, total = RoundStart(number, {}, state), Total(values, 3 + (number == 4), variance)
            result = engine.advance(start, total)
            site_models = engine.site_models(start, total, [values, 0 * values]) if number == 5 else []
            state = result.state
            outputs += [state, *map(serialize, (result.model, *site_models))]
        yield b"".join(outputs)


def skewed_rounds(_folder: object = None) -> Iterator[bytes]:
    """Version 2 of `gam` and of Newton's method for a numeric target: all rounds' sensitivities, states and models."""
    additive = replace(_task(1, 1, 7), version=2)
    linear = replace(additive, method="newton", architecture_id=additive.architecture_id.replace("gam", "linear"))
    for task in (additive, linear):
        for size, variance in ((3000.0, 300.0), (100.0, 9000.0), (2.0**16, 1.0)):
            engine, state, outputs = engine_for(task), b"", []
            for number in range(1, task.rounds + 1):
                start, scores = RoundStart(number, {}, state), 1 if state and task is additive else None
                bounds, values = engine.bounds(start), size * _values(f"{size} {number}", engine.length, scores)
                values[bounds.counts] = np.abs(values[bounds.counts]) + size / 4
                result = engine.advance(start, Total(values, 3, variance))
                state = result.state
                outputs += [bounds.sensitivity.astype("<f8").tobytes(), state, serialize(result.model)]
            yield b"".join(outputs)


def valued_rounds() -> Iterator[tuple[SumTask, RoundStart, list[np.ndarray]]]:
    """For each kind of target: the rounds of the counts, a step with pairs and the calibration, with sites' vectors.

    The first site's gradient is long enough to be shortened.
    """
    for classes in (1, 2, 3):
        task = _task(classes, 3, 7)
        engine, start = engine_for(task), RoundStart(1, {}, b"")
        for number in range(1, task.rounds + 1):
            scores = engine.design.scores if start.state else None
            sizes = (3000, 1000, 700)
            vectors = [size * _values(f"{classes} {number} {size}", engine.length, scores) for size in sizes]
            result = engine.advance(start, Total(vectors[0] + vectors[1] + vectors[2], len(sizes), 0.0))
            if number in (1, 5, task.rounds):
                yield task, RoundStart(number, start.model or result.model, start.state), vectors
            start = RoundStart(number + 1, result.model, result.state)


def _values(seed: str, length: int, scores: int | None) -> np.ndarray:
    """Uneven counts, some of them negative; or positive curvatures and scalars among small residuals."""
    values = dense(seed, length)
    if scores is None:
        counts = np.ldexp(values + 0.2, integers(f"{seed} power", length, 3) - 2)
        return np.where(integers(f"{seed} empty", length, 2), counts, values / 64)
    values[scores : 2 * scores + 3] += 4
    return values / 16


def _task(classes: int, columns: int, rounds: int) -> SumTask:
    schema = Schema(
        target="y",
        columns=COLUMNS[:columns],
        classes=tuple(TargetClass(name=f"c{index}", values=(f"c{index}",)) for index in range(classes) if classes > 1),
        numeric_target=NumberColumn(name="y", centre=900, scale=200) if classes == 1 else None,
    )
    model = f"gam/1x1x{schema.features}/{classes}"
    return SumTask(method="gam", architecture_id=model, schema=schema.to_bytes(), rounds=rounds, is_private=True)
