"""Measure the default models for tables, at epsilon 2 and delta 1e-5.

    OMP_NUM_THREADS=1 python -m benchmarks.tabular_defaults FOLDER

`tabular_data` lists the files in FOLDER, and docs/results.md has the results. All tables take about 30 CPU minutes;
`--table` selects some. The benchmark runs the node's drafting, encoding, accounting, noise, solver and fine-tuning in
one process. The privacy budget includes the published count. Shared noise tolerates one colluder, and needs three
sites.

The largest site drafts the schema from its whole table. Tables without natural sites, and the penguins, are dealt at
random to four. Diabetes-130 has the first visits of 40,000 patients. Breast and lung predict death without its time.
The defaults were chosen on synthetic tables, and on splits of the `TUNED` tables with seeds from 100.

    alone         scikit-learn's logistic or ridge regression at each site, with a cross-validated penalty;
                  C = 0.1 where a class has one row
    alone, global, fine-tuned
                  AUC, or R² for a numeric target; mean over sites
    gain          fine-tuned minus alone
    risk ratio    the global model's mean risk of the rarest class, or mean value, over the observed one
    loss ratio    the global model's log loss, or squared error, over a constant predictor's

The last lines time one site's sums.
"""

import json
import tracemalloc
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from time import process_time

import click
import numpy as np
from scipy.sparse import csr_matrix
from sklearn.linear_model import LogisticRegression, LogisticRegressionCV, RidgeCV

from benchmarks.tabular_data import SOURCES, TUNED, UNTUNED, load, split
from benchmarks.tabular_network import COLLUDERS, Noise, engine_of, run_task
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.newton.design import linear_model
from bflnode.fl.sums.newton.engine import DEFAULT_ROUNDS
from bflnode.fl.sums.newton.local import fine_tuned
from bflnode.fl.sums.scoring import evaluate_linear, linear_outputs
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

COLUMNS = ("alone", "global", "fine-tuned", "gain", "risk ratio", "loss ratio")


def alone(train: LabelledData) -> Tensors:
    """scikit-learn's ridge regression at one site, with the penalty chosen by cross-validated loss."""
    inputs = train.inputs.reshape(len(train), -1).astype(np.float64)
    if train.classes == 1:
        fitted = RidgeCV(np.logspace(-1, 4, 11)).fit(inputs, train.targets)
        return linear_model(np.array([fitted.intercept_]), fitted.coef_[None], 1)
    present, counts = np.unique(train.labels, return_counts=True)
    model = dict(constant([train]))
    if len(present) > 1:
        folds, is_large = min(5, counts.min()), inputs.size > 500_000
        solver = "lbfgs" if is_large else "newton-cholesky"
        tuned = LogisticRegressionCV(Cs=np.logspace(-3, 1, 9), cv=folds, scoring=log_likelihood, solver=solver)
        with warnings.catch_warnings(action="ignore"):
            fitted = tuned if folds > 1 else LogisticRegression(C=0.1)
            fitted.fit(csr_matrix(inputs) if is_large else inputs, train.labels)
        for name, values in linear_model(fitted.intercept_, fitted.coef_, len(present)).items():
            model[name][present] = values
    return model


def log_likelihood(fitted: LogisticRegression, inputs: np.ndarray, labels: np.ndarray) -> float:
    """The scorer "neg_log_loss" without its input checks, which take longer than a small site's fit."""
    logits = inputs @ np.atleast_2d(fitted.coef_).T + fitted.intercept_
    logits = np.column_stack([0 * logits, logits]) if logits.shape[1] == 1 else logits
    own = logits[np.arange(len(labels)), np.searchsorted(fitted.classes_, labels)]
    return float(np.mean(own - np.logaddexp.reduce(logits, axis=1)))


def constant(sites: Sequence[LabelledData]) -> Tensors:
    """The predictor that knows only the pooled class frequencies, or the pooled mean."""
    if sites[0].classes == 1:
        bias = np.concatenate([data.targets for data in sites]).mean(keepdims=True)
    else:
        counts = np.sum([data.histogram() for data in sites], axis=0) + 0.5
        bias = np.log(counts / counts.sum()).astype(np.float32)
    return {"decision.bias": bias, "decision.weight": np.zeros((len(bias), sites[0].inputs[0].size), np.float32)}


def score(models: Sequence[Tensors], sites: Sequence[Shard]) -> float:
    """AUC, or R² for a numeric target: the mean over the sites where it is defined."""
    found = [evaluate_linear(model, site.test) for model, site in zip(models, sites, strict=True)]
    scores = [one.r2 if sites[0].classes == 1 else one.auc for one in found]
    return float(np.mean([one for one in scores if one is not None]))


def risk_ratio(model: Tensors, tests: Sequence[LabelledData]) -> float:
    """Mean predicted risk of the rarest class, or mean predicted value, over the observed one, on all test rows."""
    outputs = np.concatenate([linear_outputs(model, data.inputs) for data in tests])
    if tests[0].classes == 1:
        return float(outputs.sum() / sum(data.targets.sum() for data in tests))
    counts = np.sum([data.histogram() for data in tests], axis=0)
    risks = np.exp(outputs[:, counts.argmin()] - np.logaddexp.reduce(outputs, axis=1))
    return float(risks.sum() / counts.min())


def measure(
    schema: Schema, sites: Sequence[Shard], noises: Sequence[Noise], seed: int, rounds: int
) -> list[list[float]]:
    """The `COLUMNS` of one split, for each kind of noise."""
    trains, tests, rows = [site.train for site in sites], [site.test for site in sites], []
    baseline = score([alone(data) for data in trains], sites)
    for noise in noises:
        *_, result = run_task(schema, sites, noise, seed, rounds)
        model = result.model
        tuned = score([fine_tuned(model, data) for data in trains], sites)
        losses = [
            sum(len(data) * evaluate_linear(one, data).loss for data in tests) for one in (model, constant(trains))
        ]
        shared = score([model] * len(sites), sites)
        rows.append([baseline, shared, tuned, tuned - baseline, risk_ratio(model, tests), losses[0] / losses[1]])
    return rows


def speed(rows: int = 1_000_000, columns: int = 100) -> Iterator[str]:
    """CPU time and peak memory of one site's vector."""
    generator = np.random.default_rng(0)
    classes = tuple(TargetClass(name=name, values=(name,)) for name in ("no", "yes"))
    schema = Schema(target="y", classes=classes, columns=tuple(NumberColumn(name=f"x{n}") for n in range(columns)))
    inputs, labels = generator.standard_normal((rows, 1, 1, columns), np.float32), generator.integers(2, size=rows)
    for name, units in (("rows", None), ("persons", generator.integers(rows // 3, size=rows, dtype=np.uint64))):
        data, times = LabelledData(inputs, labels, schema.class_names, units=units), []
        tracemalloc.start()
        for _ in range(3):
            started = process_time()
            engine_of(schema).statistic(RoundStart(1, {}), Shard(data, data))
            times.append(process_time() - started)
        peak = tracemalloc.get_traced_memory()[1] / 1e6
        tracemalloc.stop()
        yield f"{rows:,} x {columns}, {name} as units: {min(times):.1f} to {max(times):.1f} CPU s, {peak:.0f} MB"


@click.command()
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--table", "tables", multiple=True, type=click.Choice(list(SOURCES)), help="Measure only these tables.")
@click.option(
    "--noise",
    "noises",
    multiple=True,
    default=("local", "shared"),
    type=click.Choice(["local", "shared", "none"]),
    help="Kinds of noise; by default local and shared.",
)
@click.option("--splits", default=10, type=click.IntRange(2), help="Random splits, with seeds from 0.")
@click.option("--rounds", default=DEFAULT_ROUNDS, type=click.IntRange(1), help="Learning rounds per task.")
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Also write each split's scores to this JSON file.",
)
def main(
    folder: Path, *, tables: Sequence[str], noises: Sequence[Noise], splits: int, rounds: int, output: Path | None
) -> None:
    """Print means and standard deviations over splits."""
    click.echo(f"| table (sites, rows, inputs) | noise | {' | '.join(COLUMNS)} |\n{'|---' * 8}|")
    runs = []
    for table in tables or (*TUNED, *UNTUNED):
        if not any(folder.glob(SOURCES[table].files)):
            click.echo(f"{table} is skipped: {folder} has no {SOURCES[table].files}", err=True)
            continue
        schema, sites = load(folder, SOURCES[table])
        possible = [noise for noise in noises if noise != "shared" or len(sites) >= COLLUDERS + 2]
        found = np.array([measure(schema, split(sites, seed), possible, seed, rounds) for seed in range(splits)])
        sizes = {"sites": len(sites), "rows": sum(map(len, sites)), "inputs": schema.features}
        runs += [
            {"table": table, **sizes, "split": seed, "noise": noise, **dict(zip(COLUMNS, row, strict=True))}
            for seed, rows in enumerate(found.tolist())
            for noise, row in zip(possible, rows, strict=True)
        ]
        title = f"{table} ({', '.join(map(str, sizes.values()))})"
        for noise, means, spreads in zip(possible, found.mean(axis=0), found.std(axis=0, ddof=1), strict=True):
            cells = [f"{mean:.3f} ± {spread:.3f}" for mean, spread in zip(means, spreads, strict=True)]
            click.echo(f"| {' | '.join([title, noise, *cells])} |")
    if output:
        output.write_text(json.dumps(runs, indent=1))
    click.echo("\n".join(["", *(() if tables else speed()), f"{process_time():.0f} CPU s in all"]))


if __name__ == "__main__":
    main()
