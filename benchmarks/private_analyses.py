"""The accuracy of private `describe` and `evaluate`, and the coverage of their noise intervals, on public tables.

    python -m benchmarks.private_analyses FOLDER [TABLE...] [--epsilon 1] [--shared-noise]

FOLDER has the tables of `benchmarks.tabular_data`. Their rows are dealt to four sites. `describe` takes the first five
columns and the target. `evaluate` scores a linear model on a fifth of the rows. Each figure is compared with its exact
value on the pooled rows, without binning or capping. Means and deviations are those of the clipped values, and their
errors are in standard deviations of the column.
"""

import random
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import click
import numpy as np
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.metrics import log_loss, r2_score, roc_auc_score

from benchmarks.tabular_data import SOURCES, load
from bflnode.consensus.chain.sum_terms import LATEST_VERSION
from bflnode.fl.analyses.private.engine import PrivateEngine
from bflnode.fl.analyses.private.report import private_findings
from bflnode.fl.analyses.results import Findings
from bflnode.fl.data.samples import EXACT_TARGET, LabelledData, Shard, concatenated
from bflnode.fl.dp.accounting import DELTA, cost_at
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.newton.design import linear_model
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.ring import total
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

SITES, COLUMNS = 4, 5

TABLES = ("stroke-countries", "adult", "lending-club", "heart", "housing-value", "diabetes-130", "housing-2-classes")
"""The defaults were chosen on the first five."""

Figure = tuple[str, float, Sequence[float], float, float]
"""A kind of figure, its estimate, its interval, its exact value, and the unit of its error."""


def simulate(
    task: SumTask, shards: Sequence[Shard], model: Tensors, epsilon: float, seed: int, honest: int = 1
) -> list[Findings]:
    """Run a private task through the ring. Each site adds the variance that epsilon needs, divided by `honest`."""
    engine, state, secrets = PrivateEngine(task), b"", random.Random(seed)
    for number in range(1, task.rounds + 1):
        start, cost = RoundStart(number, model, state), cost_at(epsilon, DELTA) * engine.budget_share(number)
        words = (noisy_words(engine.statistic(start, one), 1 / cost / honest, secrets.randbytes(32)) for one in shards)
        state = engine.advance(start, total((one.tobytes() for one in words), engine.length)).state
    return private_findings(task, state)


def private_task(method: str, schema: Schema, columns: tuple[int, ...] = ()) -> SumTask:
    """A private analysis with this schema."""
    return SumTask(
        method=method,
        architecture_id=f"linear/1x1x{schema.features}/{len(schema.class_names)}",
        schema=schema.to_bytes(),
        rounds=ANALYSIS_KINDS[method].private_rounds,
        is_private=True,
        columns=columns,
        version=LATEST_VERSION,
    )


def description_figures(found: Findings, table: np.ndarray) -> Iterator[Figure]:
    """The figures that are not withheld; `table` has a column for each variable."""
    yield "persons", found["rows_used"], found["intervals"]["rows_used"], len(table), 1.0
    for variable, column in zip(found["variables"], table.T, strict=True):
        values = column[~np.isnan(column)]
        for key, exact in (("mean", np.mean), ("sd", np.std)):
            if variable[key] is not None:
                clipped = exact(np.clip(values, *variable["clipped_to"]))
                yield key, variable[key], variable["intervals"][key], clipped, values.std() or 1.0
        for index, level in enumerate(variable["levels"]):
            if level["share"] is not None:
                yield "share", level["share"], level["intervals"]["share"], np.mean(values == index), 1.0


def exact_metrics(model: Tensors, test: LabelledData) -> dict[str, float]:
    """The metrics by scikit-learn."""
    outputs = linear_outputs(model, test.inputs)
    if test.targets is not None:
        errors = outputs[:, 0] - test.targets
        exact = {"rmse": np.sqrt(np.mean(errors**2)), "mae": np.abs(errors).mean(), "mean_error": errors.mean()}
        return exact | {"r_squared": r2_score(test.targets, outputs[:, 0])}
    odds = np.exp(outputs - outputs.max(axis=1, keepdims=True))
    risks = odds / odds.sum(axis=1, keepdims=True)
    exact = {"accuracy": np.mean(outputs.argmax(axis=1) == test.labels), "log_loss": log_loss(test.labels, risks)}
    if test.classes == 2:
        exact |= {"auc": roc_auc_score(test.labels, risks[:, 1]), "mean_risk": risks[:, 1].mean()}
        exact["observed_rate"] = test.labels.mean()
    return exact


def evaluation_figures(found: Findings, exact: dict[str, float]) -> Iterator[Figure]:
    """The metrics that are not withheld. Errors in the target's unit are relative to the RMSE."""
    for key, value in found["metrics"].items():
        unit = exact["rmse"] if key in ("rmse", "mae", "mean_error") else 1.0
        yield key, value, found["intervals"][key], exact[key], unit


def fitted(train: LabelledData) -> Tensors:
    """A linear model of the pooled training rows."""
    inputs = train.inputs.reshape(len(train), -1)
    if train.targets is not None:
        fit = LinearRegression().fit(inputs, train.targets)
        return linear_model(np.array([fit.intercept_]), fit.coef_[None], 1)
    fit = LogisticRegression(C=0.1, max_iter=200).fit(inputs, train.labels)
    return linear_model(fit.intercept_, fit.coef_, train.classes)


def measure(schema: Schema, data: LabelledData, epsilon: float, trials: int, honest: int) -> Iterator[Figure]:
    """The figures of all trials on one table."""
    assert data.exact is not None, "the table was loaded with its exact values"
    parts = np.array_split(np.random.default_rng(0).permutation(len(data)), SITES)
    shards = [Shard(*map(data.take, np.split(part, [len(part) * 4 // 5])), schema=schema.to_bytes()) for part in parts]
    model = fitted(concatenated([shard.train for shard in shards]))
    exact = exact_metrics(model, concatenated([shard.test for shard in shards]))
    describe, evaluate = private_task("describe", schema, tuple(range(COLUMNS))), private_task("evaluate", schema)
    table = data.exact[:, [*range(COLUMNS), EXACT_TARGET]]
    for seed in range(trials):
        yield from description_figures(simulate(describe, shards, model, epsilon, seed, honest)[0], table)
        yield from evaluation_figures(simulate(evaluate, shards, model, epsilon, seed, honest)[0], exact)


@click.command()
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("tables", nargs=-1, type=click.Choice(list(SOURCES)))
@click.option("--epsilon", type=click.FloatRange(0.01, 100), default=1.0, show_default=True, help="Epsilon of a task.")
@click.option("--shared-noise", is_flag=True, help="Share the noise, with a collusion threshold of 1.")
@click.option("--trials", type=click.IntRange(1), default=200, show_default=True, help="Runs per table, from seed 0.")
def main(*, folder: Path, tables: tuple[str, ...], epsilon: float, shared_noise: bool, trials: int) -> None:
    """Print each kind of figure's root mean square error, its coverage, and how often it was reported."""
    for name in tables or TABLES:
        schema, sites = load(folder, SOURCES[name], exact=True)
        data, results = replace(concatenated(sites), units=None), defaultdict(list)
        for kind, value, (low, high), exact, unit in measure(schema, data, epsilon, trials, 1 + 2 * shared_noise):
            results[kind].append(((value - exact) / unit, low <= exact <= high))
        click.echo(f"{name}: {len(data):,} rows")
        for kind, found in results.items():
            errors, covered = np.array(found).T
            click.echo(
                f"  {kind:14} error {np.sqrt(np.mean(errors**2)):.4f}  covered {covered.mean():.2f} of {len(found)}"
            )


if __name__ == "__main__":
    main()
