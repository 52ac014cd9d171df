"""CPU seconds that one site needs for its vector in each round of an analysis, without reading the dataset.

OMP_NUM_THREADS=1 python -m benchmarks.analyses --rows 1000000 --columns 100
"""

import argparse
import time

import numpy as np

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, LabelledData, Shard
from bflnode.fl.sums.analyses import analysis_engine
from bflnode.fl.sums.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.methods import stages_of
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema

METHODS = ("describe", "linear", "logistic", "cox")


def schema_for(method: str, columns: int) -> Schema:
    """Numeric columns, and the outcome that a method needs."""
    inputs = tuple(NumberColumn(name=f"x{index}") for index in range(columns))
    if method == "linear":
        return Schema(target="y", classes=(), columns=inputs, numeric_target=NumberColumn(name="y"))
    classes = tuple(TargetClass(name=name, values=(name,)) for name in "01")
    return Schema(target="y", columns=inputs, classes=classes, time=NumberColumn(name="days"))


def main() -> None:
    """Print the time of each method's stages and first rounds; later rounds repeat the last one's work."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--columns", type=int, default=100)
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=METHODS)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    draw = np.random.default_rng(options.seed)
    exact = draw.standard_normal((options.rows, options.columns + 2))
    exact[:, EXACT_TARGET] = draw.random(options.rows) < 0.7
    exact[:, EXACT_TIME] = draw.exponential(1000 * np.exp(-exact[:, 0] / 2))  # without ties, the slowest case
    train, test = (
        LabelledData(np.zeros((len(part), 1, 1, 1), np.float32), np.zeros(len(part), np.int64), ("0", "1"), exact=part)
        for part in np.array_split(exact, 2)
    )
    for method in options.methods:
        schema, state, seconds = schema_for(method, options.columns).to_bytes(), b"", []
        task = SumTask(
            method=method,
            architecture_id="",
            schema=schema,
            rounds=ANALYSIS_KINDS[method].rounds,
            min_sites=1,
            version=2,
        )
        engine = analysis_engine(task)
        for number in range(1, ANALYSIS_KINDS[method].min_rounds + stages_of(task) + 1):
            start, began = RoundStart(number, {}, state), time.process_time()
            vector = encode(engine.statistic(start, Shard(train, test, schema=schema)).values)
            seconds.append(time.process_time() - began)
            state = engine.advance(start, total([vector.tobytes()], engine.length)).state
        print(f"{method:9}", *(f"{one:5.1f}" for one in seconds), flush=True)


if __name__ == "__main__":
    main()
