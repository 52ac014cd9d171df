"""Boosted trees on sums: their accuracy beside scikit-learn's boosting on the pooled rows, and a site's CPU time.

    python -m benchmarks.trees accuracy FOLDER [FOLDER ...] [--splits 3] [--tables adult ...]
    python -m benchmarks.trees speed [--rows 1000000] [--columns 50] [--rounds 16]

The folders hold the tables of `tabular_data`, and those of `FURTHER` without a header, as they are published: MAGIC
(Bock et al. 2004) and white wine (Cortez et al. 2009) at UCI, phoneme (the ELENA project) and mammography (Woods et al.
1993) at OpenML.
"""

import argparse
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import numpy as np
from sklearn.ensemble import HistGradientBoostingClassifier, HistGradientBoostingRegressor
from sklearn.ensemble._hist_gradient_boosting.grower import TreeGrower
from sklearn.metrics import roc_auc_score

from benchmarks.tabular_data import SOURCES, Source, load, split
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.forest import DEFAULT_DEPTH, DEFAULT_LEARNING_RATE, DEFAULT_TREES, forest_outputs
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.task import SumTask
from bflnode.fl.sums.trees import histograms
from bflnode.fl.sums.trees.engine import TreesEngine, trees_engine
from bflnode.fl.sums.trees.histograms import probabilities
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import Reading


def _headless(file: str, inputs: int, **options: object) -> Source:
    names = (*(f"x{column}" for column in range(inputs)), "y")
    return Source(file, "y", reading=Reading(names=names), **options)


FURTHER = {
    "magic": _headless("magic04.data", 10),
    "phoneme": _headless("phoneme.csv", 5),
    "mammography": _headless("mammography.csv", 6),
    "wine-quality": _headless("winequality-white.csv", 11, is_numeric=True),
    "wine-3-classes": _headless("winequality-white.csv", 11, cuts=(6, 7)),
    "diabetes-3-classes": replace(SOURCES["diabetes-130"], classes=()),
}
TUNED = ("adult", "housing-2-classes", "stroke-countries", "lending-club", "diabetes-130", "magic")
UNTUNED = (
    "phoneme",
    "mammography",
    "housing-4-classes",
    "wine-3-classes",
    "diabetes-3-classes",
    "housing-value",
    "wine-quality",
)

BOOSTING = {"max_iter": 300, "l2_regularization": 10, "max_features": 0.5, "early_stopping": True, "random_state": 0}
"""scikit-learn's settings, with its default learning rate of 0.1 and 31 leaves."""


def engine_of(
    schema: Schema, rounds: int = DEFAULT_TREES + 1, depth: int = DEFAULT_DEPTH, version: int = 2
) -> TreesEngine:
    model = f"trees/1x1x{schema.features}/{len(schema.class_names)}/{rounds - 1}x{depth}"
    task = SumTask(method="trees", architecture_id=model, schema=schema.to_bytes(), rounds=rounds, version=version)
    return trees_engine(replace(task, learning_rate=DEFAULT_LEARNING_RATE))


def run_task(engine: TreesEngine, sites: Sequence[Shard]) -> Iterator[RoundResult]:
    """The result of each round, with a node's fixed-point sum. Masks would cancel."""
    result = RoundResult({})
    for number in range(1, engine.layout.trees + 2):
        start = RoundStart(number, result.model, result.state)
        vectors = (ring.encode(engine.statistic(start, shard).values).tobytes() for shard in sites)
        result = engine.advance(start, ring.total(vectors, engine.length))
        yield result


def pooled_boosting(schema: Schema, sites: Sequence[Shard]) -> list[np.ndarray]:
    """Each site's test predictions by scikit-learn, which gets the unclipped values, NaN and categories."""
    columns, is_numeric = len(schema.columns), schema.numeric_target is not None
    values = np.concatenate([site.train.exact[:, :columns] for site in sites])
    targets = np.concatenate([site.train.targets if is_numeric else site.train.labels for site in sites])
    used = ~np.isnan(values).all(axis=0)
    categories = np.array([isinstance(column, CategoryColumn) for column in schema.columns])[used]
    kind = HistGradientBoostingRegressor if is_numeric else HistGradientBoostingClassifier
    model = kind(categorical_features=categories, **BOOSTING).fit(values[:, used], targets)
    predict = model.predict if is_numeric else model.predict_proba
    return [predict(site.test.exact[:, :columns][:, used]) for site in sites]


def mean_score(predictions: Sequence[np.ndarray], sites: Sequence[Shard]) -> float:
    """The mean over sites of R², or of the AUC of each class against the rest."""
    scores = []
    for found, test in zip(predictions, (site.test for site in sites), strict=True):
        if test.targets is not None:
            scores.append(1 - np.mean(np.square(found.ravel() - test.targets)) / np.var(test.targets))
        else:
            present = [label for label, count in enumerate(test.histogram()) if 0 < count < len(test)]
            scores.append(np.mean([roc_auc_score(test.labels == label, found[:, label]) for label in present]))
    return float(np.mean(scores))


def trees_score(engine: TreesEngine, sites: Sequence[Shard]) -> float:
    *_, last = run_task(engine, sites)
    outputs = [forest_outputs(last.model, site.test.inputs) for site in sites]
    return mean_score(outputs if engine.layout.classes == 1 else [probabilities(one).T for one in outputs], sites)


def load_table(folders: Sequence[Path], name: str) -> tuple[Schema, list[LabelledData]]:
    source = (SOURCES | FURTHER)[name]
    return load(next(folder for folder in folders if any(folder.glob(source.files))), source, exact=True)


def accuracy(folders: Sequence[Path], names: Sequence[str], splits: int) -> None:
    histograms.MAX_REMEMBERED = 64  # this process stands for all sites
    print("| table | rows | sites | trees | pooled boosting | difference ± SD | MiB per vector |\n" + "|---" * 7 + "|")
    for name in names:
        schema, tables = load_table(folders, name)
        engine, parted = engine_of(schema), (split(tables, seed) for seed in range(splits))
        scores = [(trees_score(engine, sites), mean_score(pooled_boosting(schema, sites), sites)) for sites in parted]
        ours, theirs = np.array(scores).T
        spread = np.std(ours - theirs, ddof=min(1, splits - 1))
        print(
            f"| {name} | {sum(map(len, tables)):,} | {len(tables)} | {ours.mean():.3f} | {theirs.mean():.3f} | "
            f"{np.mean(ours - theirs):+.3f} ± {spread:.3f} | {ring.size_bytes(engine.length) / 2**20:.1f} |",
            flush=True,
        )


def speed(rows: int, columns: int, rounds: int) -> None:
    """The first rounds of a default task on a view of normal columns. From round 7 on all do the same work."""
    generator = np.random.default_rng(0)
    values = generator.standard_normal((rows, columns), np.float32).clip(-5, 5)
    logits = values[:, 0] * values[:, 1] + np.sin(2 * values[:, 2:10]).sum(axis=1)
    labels = (logits > generator.logistic(size=rows)).astype(np.int64)
    classes = tuple(TargetClass(name=name, values=(name,)) for name in "01")
    schema = Schema(target="y", classes=classes, columns=tuple(NumberColumn(name=f"x{i}") for i in range(columns)))
    data = LabelledData(values[:, None, None, :], labels, schema.class_names)
    engine, result, seconds = engine_of(schema), RoundResult({}), []
    with tempfile.NamedTemporaryFile(suffix=".npz") as file:
        path = Path(file.name)
        save_shard(path, Shard(data, data.take(np.arange(1)), is_view=True))
        for number in range(1, rounds + 1):
            start, began_s = RoundStart(number, result.model, result.state), time.process_time()
            vector = ring.encode(engine.stored_statistic(start, path).values).tobytes()
            sent_s = time.process_time()
            result = engine.advance(start, ring.total([vector], engine.length))
            seconds.append((sent_s - began_s, time.process_time() - sent_s))
        path.touch()
        began_s = time.process_time()
        engine.stored_statistic(RoundStart(rounds + 1, result.model, result.state), path)
        restart_s = time.process_time() - began_s
    site, validator = np.array(seconds).T
    print(f"site, CPU s per round: median {np.median(site):.2f}, {site.min():.2f} to {site.max():.2f}: {site.round(2)}")
    print(f"validator, CPU s per round: median {np.median(validator):.2f}; vector: {len(vector) / 2**20:.1f} MiB")
    print(f"site, after a restart in round {rounds + 1}: {restart_s:.2f}")
    peer = tree_times_s(values, labels, rounds)
    print(f"scikit-learn, CPU s per tree: median {np.median(peer):.3f}, {peer.min():.3f} to {peer.max():.3f}")
    print(f"a site's round / scikit-learn's tree: {np.median(site) / np.median(peer):.1f}")


def tree_times_s(values: np.ndarray, labels: np.ndarray, trees: int) -> np.ndarray:
    """scikit-learn's CPU time from each tree to the next. Binning makes the difference of two fits noisy."""
    times_s, grow = [], TreeGrower.grow

    def timed(grower: TreeGrower) -> None:
        times_s.append(time.process_time())
        grow(grower)

    model = HistGradientBoostingClassifier(
        max_iter=trees + 1, max_depth=DEFAULT_DEPTH, max_leaf_nodes=None, max_features=0.5, early_stopping=False
    )
    with patch.object(TreeGrower, "grow", timed):
        model.fit(values, labels)
    return np.diff(times_s)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measure", choices=("accuracy", "speed"))
    parser.add_argument("folders", nargs="*", type=Path)
    parser.add_argument("--tables", nargs="+", default=(*TUNED, *UNTUNED), choices=SOURCES | FURTHER)
    for option, default in {"splits": 3, "rows": 1_000_000, "columns": 50, "rounds": 16}.items():
        parser.add_argument(f"--{option}", type=int, default=default)
    arguments = parser.parse_args()
    if arguments.measure == "speed":
        speed(arguments.rows, arguments.columns, arguments.rounds)
    else:
        accuracy(arguments.folders, arguments.tables, arguments.splits)
