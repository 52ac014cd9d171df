"""Newton's sensitivities and measurements follow from the specification alone.

The verifier here gets only bytes: a schema, a solver state and a vector. It evaluates the formulas and constants in
the tables of docs/internals/protocol.md, and calls no code of the product.
"""

import json
import re
import struct
from math import sqrt

import numpy as np
import pytest

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.engines import engine_for
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.screening import measure
from bflnode.fl.sums.task import NEWTON, SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.sums import test_screening as screen

from .screened_sums import PAGE, halving_sum, page_measurement

SECTION = PAGE.partition("#### Sensitivities of Newton's method\n")[2].partition("\n#")[0]

CELLS = [line.strip("| ").split(" | ") for line in SECTION.splitlines() if line.startswith("| ")]

ROWS = {name.strip("`"): [cell.strip("`") for cell in cells] for name, *cells in CELLS}

SCALES = re.findall(r"`(\w+)`", SECTION.partition("the five scales")[2].partition("further values")[0])

SEEDS = range(60)


def value(formula, **names):
    return eval(formula, {"__builtins__": {}, "sqrt": sqrt, "min": min, "Σ": halving_sum}, names)


def input_rows(schema, has_splines):
    """For each input, its row of the table, and its column's number of levels."""
    found, splined = [], []
    for _, column in schema["columns"]:
        if "levels" not in column:
            found.append(("number", 0))
            splined += [("level of any other category", 7)] * 7 * has_splines
        elif (levels := len(column["levels"])) == 2:
            found.append(("category with two levels", 0))
        else:
            found += [("level of any other category", levels)] * levels
        found += [("indicator", 0)] * column.get("indicator", False)
    return found + splined


def initial_scales(inputs, classes):
    [variance] = re.findall(r"square root of Σ of\s`(.+?)`", SECTION)
    priors = ([value(cell, m=2 / max(levels, 2)) for cell in ROWS[row]] for row, levels in inputs)
    radius = sqrt(halving_sum(value(variance, f=f, u=u, v=v) for f, u, v in priors))
    others = {name: value(ROWS[name][min(classes, 3) - 1], K=classes, p=1 / classes) for name in SCALES[1:]}
    return {"radius": radius} | others


def page_sensitivity(schema_bytes, architecture, bounds_updates, state):
    """Δ and the positions that count rows; None if the method rejects the solver state."""
    schema = json.loads(schema_bytes)
    inputs, classes = input_rows(schema, architecture.startswith("splines/")), len(schema.get("classes", "1"))
    d, logits = len(inputs), classes if classes > 2 else 1
    width = (d + 1) * (d + 4) // 2 + 3
    if state:
        if len(state) != 8 * (6 + 2 * d + width + (2 * d + 2 + width) * logits):
            return None
        numbers = [number for (number,) in struct.iter_unpack("<d", state)]
        if not all(abs(number) <= 1e40 for number in numbers):
            return None
        scales = {name: min(max(number, 0.001), 1000) for name, number in zip(SCALES, numbers[1:6], strict=True)}
    else:
        scales = initial_scales(inputs, classes)
    scales |= {name: value(formula, **scales) for name, formula in re.findall(r"([RC]) = `(.+?)`", SECTION)}
    numeric = "K = 1, with `bounds_updates" if bounds_updates else "K = 1, otherwise"
    c, *calibration = (value(cell, **scales) for cell in ROWS[{1: numeric, 2: "K = 2"}.get(classes, "K > 2")])
    of_fit, of_calibration = re.findall(r"Δ = `(.+?)`", SECTION)

    def delta(row):
        bound, *shares = ROWS[row]
        return value(of_fit, c=c, bound=value(bound, s=value(shares[bool(state)]), **scales))

    deltas = [delta("gradient, intercept"), *[delta("gradient, input")] * d]
    deltas += [delta("Hessian, first entry"), *[delta("Hessian, rest of row 0")] * d]
    for row in range(1, d + 1):
        deltas += [delta("Hessian, rest of the diagonal"), *[delta("Hessian, other entries")] * (d - row)]
    deltas.append(delta("absolute residuals") if classes == 1 else 0)
    deltas += [value(of_calibration, c=c, bound=bound) for bound in calibration]
    return deltas * logits, [d + 1 + logit * width for logit in range(logits)]


def page_share(number, rounds):
    if (later := rounds - 1) == 0:
        return 1
    first = max(0.1, 1 / (2 * later + 1))
    return first if number == 1 else (1 - first) * (later + number - 2) / (later * (3 * later - 1) / 2)


def random_task(random):
    """A task with any kind of target and columns, and rows of its shape."""
    classes, columns = random.choice([1, 1, 2, 3, 7]).item(), []
    for index in range(random.integers(1, 5)):
        common = {"name": f"x{index}", "has_indicator": random.random() < 0.3}
        levels = tuple("abcde"[: random.choice([0, 0, 1, 2, 3, 5])])
        columns.append(CategoryColumn(levels=levels, **common) if levels else NumberColumn(**common))
    schema = Schema(
        target="y",
        classes=tuple(TargetClass(name=f"c{n}", values=(f"c{n}",)) for n in range(classes) if classes > 1),
        columns=tuple(columns),
        numeric_target=NumberColumn(name="y", centre=9, scale=2) if classes == 1 else None,
    )
    task = SumTask(
        method=NEWTON,
        architecture_id=f"{random.choice(['linear', 'splines'])}/1x1x{schema.features}/{classes}",
        schema=schema.to_bytes(),
        rounds=random.choice([1, 2, 3, 8]).item(),
        is_private=True,
        version=random.choice([1, 2]).item(),
    )
    inputs = random.normal(size=(300, 1, 1, schema.features)).astype(np.float32)
    targets = random.lognormal(2, 1, 300).astype(np.float32) if classes == 1 else None
    return task, LabelledData(inputs, random.integers(classes, size=300), schema.class_names, targets=targets)


def sensitivity_of(task, state):
    return page_sensitivity(task.schema, task.architecture_id, task.version == 2, state)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_page_gives_the_codes_bits_in_every_round(seed):
    """Each later round is repeated with scales that honest sites do not reach, also beyond their range."""
    random = np.random.default_rng(seed)
    task, data = random_task(random)
    engine = engine_for(task)
    for start, _, vector in screen.rounds(engine, data, task.rounds):
        scales = (10 ** random.uniform(-4, 4, 5)).astype("<f8").tobytes()
        for state in {start.state, start.state and start.state[:8] + scales + start.state[48:]}:
            given, (deltas, counted) = RoundStart(start.number, {}, state), sensitivity_of(task, state)
            bounds = engine.bounds(given)

            assert (bounds.sensitivity.tolist(), bounds.counts.tolist()) == (deltas, counted)
            for factor, sites in ((1, 1), (-3, 4)):
                total = ring.Total(factor * vector.values, sites, vector.noise_variance)
                expected = page_measurement(total, deltas, counted, page_share(start.number, task.rounds))
                assert measure(engine, given, total) == expected


@pytest.mark.parametrize(
    ("last", "is_valid"), [((-1e40,), True), ((1.01e40,), False), ((np.nan,), False), ((), False), ((0, 0), False)]
)
def test_the_page_and_the_code_reject_the_same_solver_states(last, is_valid):
    task, data = random_task(np.random.default_rng(0))
    engine = engine_for(task)
    start, _, vector = next(screen.rounds(engine, data, 1))
    state = engine.advance(start, vector).state[:-8] + np.array(last, "<f8").tobytes()

    assert (sensitivity_of(task, state) is not None) == is_valid
    if is_valid:
        engine.bounds(RoundStart(2, {}, state))
    else:
        with pytest.raises(ring.SpoiltSumError):
            engine.bounds(RoundStart(2, {}, state))
