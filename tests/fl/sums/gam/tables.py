"""Synthetic tables with curves and an interaction, and `gam` tasks on them in one process."""

from dataclasses import replace

import numpy as np

from benchmarks.tabular_network import EPSILON, run_rounds
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.engines import engine_for
from bflnode.fl.models.gam import gam_outputs
from bflnode.fl.scoring.evaluation import evaluate_outputs
from bflnode.fl.sums.gam.budget import DEFAULT_ROUNDS
from bflnode.fl.sums.task import MEAN_KEEPING_VERSION, SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from tests.fl.sums import linear_data

COLUMNS = (
    NumberColumn(name="a"),
    NumberColumn(name="b", has_indicator=True),
    CategoryColumn(name="kind", levels=("x", "y", "z")),
    CategoryColumn(name="flag", levels=("no", "yes")),
)


def schema_of(classes, columns=COLUMNS):
    return replace(linear_data.schema_of(classes), columns=tuple(columns))


def task_of(schema, rounds=DEFAULT_ROUNDS, version=MEAN_KEEPING_VERSION):
    model = f"gam/1x1x{schema.features}/{len(schema.class_names)}"
    task = SumTask(method="gam", architecture_id=model, schema=schema.to_bytes(), rounds=rounds, is_private=True)
    return replace(task, version=version)


def engine_of(schema, rounds=DEFAULT_ROUNDS, version=MEAN_KEEPING_VERSION):
    return engine_for(task_of(schema, rounds, version))


def sample(classes, rows, seed=0, offset=0.0):
    """Rows for `COLUMNS`, and the outputs of the true model."""
    generator = np.random.default_rng(seed)
    is_missing, kind = generator.random(rows) < 0.1, generator.integers(3, size=rows)
    a, b, flag = generator.normal(size=rows), generator.normal(size=rows) * ~is_missing, generator.choice([-1, 1], rows)
    inputs = np.column_stack([a, b, 2 * is_missing, 2 * np.eye(3)[kind], flag]).astype("f4")
    score = offset + np.abs(a) + 0.7 * np.tanh(b) + 0.8 * np.tanh(a) * flag + 0.5 * (kind == 1) - 1
    outputs = 1000 + 150 * score[:, None] if classes == 1 else score[:, None] * np.linspace(0, 1.5, classes)
    targets = generator.normal(outputs[:, 0], 100).astype("f4") if classes == 1 else None
    labels = generator.gumbel(outputs).argmax(axis=1)
    return LabelledData(inputs[:, None, None], labels, schema_of(classes).class_names, targets=targets), outputs


def fitted(schema, data, *, sites=3, seed=0, rounds=DEFAULT_ROUNDS, failed=()):
    """The last result of a task whose sites add their full noise. Each person is at one site."""
    persons = np.arange(len(data)) if data.units is None else data.units
    shards = [Shard(data.take(np.flatnonzero(persons % sites == site)), data) for site in range(sites)]
    numbers = [number for number in range(1, rounds + 1) if number not in failed]
    *_, result = run_rounds(engine_of(schema, rounds), shards, "local", seed, numbers, EPSILON)
    return result


def loss(model, data):
    return evaluate_outputs(gam_outputs(model, data.inputs), data).loss


def mean_risks(model, data):
    odds = np.exp(gam_outputs(model, data.inputs))
    return (odds / odds.sum(axis=1, keepdims=True)).mean(axis=0)
