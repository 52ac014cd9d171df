"""Synthetic tables that follow a linear model."""

import numpy as np

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors


def schema_of(classes: int, inputs: int = 4) -> Schema:
    return Schema(
        target="y",
        classes=tuple(TargetClass(name=f"c{n}", values=(f"c{n}",)) for n in range(classes) if classes > 1),
        columns=tuple(NumberColumn(name=f"x{n}") for n in range(inputs)),
        numeric_target=NumberColumn(name="y", centre=900, scale=200) if classes == 1 else None,
    )


def true_model(classes: int, inputs: int = 4, offset: float = -1.0) -> Tensors:
    bias, scale = (np.array([1000.0]), 100) if classes == 1 else (offset * np.arange(classes), 1)
    return {"decision.bias": bias.astype("f4"), "decision.weight": scale * np.eye(classes, inputs, dtype="f4")}


def sample(model: Tensors, rows: int, seed: int = 0) -> LabelledData:
    generator, (classes, size) = np.random.default_rng(seed), model["decision.weight"].shape
    inputs = generator.normal(0.5, 1, (rows, size)).astype("f4")
    outputs = inputs @ model["decision.weight"].T + model["decision.bias"]
    targets = generator.normal(outputs[:, 0], 100).astype("f4") if classes == 1 else None
    labels = generator.gumbel(outputs).argmax(axis=1)
    return LabelledData(inputs[:, None, None], labels, schema_of(classes).class_names, targets=targets)


def sites_of(data: LabelledData, count: int) -> list[Shard]:
    return [Shard(data.take(rows), data) for rows in np.array_split(np.arange(len(data)), count)]
