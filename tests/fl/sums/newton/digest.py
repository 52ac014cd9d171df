"""Prints a hash of what validators derive from fixed sums. The sums themselves are built from integers."""

from dataclasses import replace
from hashlib import sha256, shake_256

import numpy as np

from benchmarks.tabular_network import engine_of
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.linalg import upper
from bflnode.fl.sums.ring import Total
from bflnode.fl.tables.schemas.columns import CategoryColumn
from tests.fl.sums.linear_data import schema_of


def digest() -> str:
    hashed = sha256()
    for classes in (1, 2, 3):
        schema = schema_of(classes, 15)
        category = CategoryColumn(name="kind", levels=("a", "b", "c"), has_indicator=True)
        engine = engine_of(replace(schema, columns=(*schema.columns, category)))
        engine = replace(engine, design=replace(engine.design, keeps_mean=False))  # the digest is of version 1
        for variance in (0.0, 30.0):
            state = b""
            for number in range(1, 5):
                vectors = [
                    np.concatenate([_sums(bytes([number, site, logit])) for logit in range(engine.design.logits)])
                    for site in range(2)
                ]
                start, total = RoundStart(number, {}, state), Total(vectors[0] + vectors[1], 2, variance)
                result = engine.advance(start, total)
                hashed.update(state := result.state)
                for model in (result.model, *engine.site_models(start, total, vectors)):
                    hashed.update(model["decision.bias"].tobytes() + model["decision.weight"].tobytes())
    return hashed.hexdigest()[:32]


def _sums(seed: bytes) -> np.ndarray:
    rows = np.frombuffer(shake_256(seed).digest(300 * 20), np.int8).reshape(300, 20).astype(np.int64)
    residuals = rows[:, 0] + rows[:, 1]
    rows[:, 0] = 70
    return np.concatenate([residuals @ rows, upper(rows.T @ rows), [900_000, 20_000, 1_600_000]]) / 19_600


if __name__ == "__main__":
    print(digest())
