"""Measure how often a small site is misled by its verdict, or serves the wrong model.

\b
    python -m benchmarks.prepare_data SOURCES FOLDER framingham groups scorecard
    python -m benchmarks.small_sites FOLDER [--case 'framingham*'] [--seeds 3] [--output sites.csv]

Tasks run in one process. Each site then runs the node's own job for its final scores, on a fifth of its samples. The
truth comes from 1,000 to 2,000 samples that no site holds, in points of AUC (tables with two classes), R² or accuracy.

Tables have Newton's method at epsilon 2. The scorecard's also run without noise, where real nodes would take gradient
steps instead. `nonlinear` is synthetic, with an interaction that no linear model can learn. Images have a default
`mlp` task; in `rotated`, four groups of sites rotate their images, and PAA with one cluster, which is FedAvg, gives all
one model.

\b
wrongly alone   is told that it does better alone, though its federated model is better in the verdict's metric
doubts labels   gets a finding of the label check, though all sites' labels agree
trails          serves a model that is over 3 points behind its personalised one, or with FedAvg the global one
trails best     the same, behind the best of the global, personalised and local-only models
local, if far   serves its local-only model where that leads both others by over 5 points
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from fnmatch import fnmatch
from pathlib import Path
from tempfile import TemporaryDirectory
from time import process_time
from typing import Any

import click
import numpy as np
import pandas as pd

from benchmarks.result_tables import table
from benchmarks.scorecard import experiment, serving
from benchmarks.scorecard.__main__ import use_one_thread
from benchmarks.scorecard.cases import CASES, Case, Dataset, Split, load, partition, training_and_test
from benchmarks.scorecard.grouped_cases import GroupedCase, grouped_partition
from benchmarks.scorecard.scores import metric_name, points
from benchmarks.tabular_network import Noise, run_task
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.scoring.evaluation import sample_losses
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.columns import TargetClass
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED
from bflnode.node.workers.jobs import Candidate, SiteScoreJob
from bflnode.node.workers.scoring_jobs import run_site_scores

OUTSIDE_SAMPLES = 2000
TRAILING_POINTS, FAR_POINTS = 3, 5
MODELS = (GLOBAL, PERSONALISED, LOCAL_ONLY)


@dataclass(frozen=True, slots=True)
class Study:
    """A case, its number of seeds, and its tasks: a table's kinds of noise, or FedAvg without personalisation."""

    case: Case
    seeds: int
    noises: tuple[Noise, ...] = ("local",)
    is_fedavg: bool = False


_SMALL = {"samples": 200, "size_ratio": 4}
_IMAGES = {"side": 14, "model": "mlp", **_SMALL}

STUDIES = {
    "framingham": Study(
        GroupedCase(kind="table", file="framingham/framingham.csv", groups="0000", shift="none", **_SMALL), 25
    ),
    "nonlinear": Study(GroupedCase(kind="table", file="", groups="0000", shift="none", samples=190), 10),
    **{name: Study(case, 3, ("local", "none")) for name, case in CASES.items() if case.kind == "table"},
    "fashion": Study(GroupedCase(file="groups/fashion.npz", groups="0" * 10, shift="none", **_IMAGES), 8),
    "label-skew": Study(
        GroupedCase(file="groups/kannada.npz", groups="0" * 10, shift="none", partition="label skew", **_IMAGES), 8
    ),
    "rotated": Study(
        GroupedCase(file="groups/fashion.npz", groups="0123012301", shift="rotation", **_IMAGES), 4, is_fedavg=True
    ),
}


@dataclass(frozen=True, slots=True)
class Site:
    """A site after its task. `weights` give the outside samples its distribution."""

    shard: Shard
    job: SiteScoreJob
    outside: LabelledData
    weights: np.ndarray
    has_label_report: bool = False
    """Whether its label check warned in any round."""
    variant: str = ""


def nonlinear_table(rows: int = 8000) -> Dataset:
    random = np.random.default_rng(0)
    inputs = random.normal(size=(rows, 5)).round(3)
    logits = 3 * inputs[:, 0] * inputs[:, 1] + 0.6 * inputs[:, 2]
    labels = (logits + random.logistic(size=rows) > 0).astype(np.int64)
    return Dataset(pd.DataFrame(inputs).add_prefix("x"), labels, ("no", "yes"), None)


def table_sites(study: Study, split: Split, seed: int, scratch: Path) -> Iterator[Site]:
    """The largest site drafts the schema, and adds the classes that only its partners have."""

    def read(rows: np.ndarray) -> Any:
        own = split.data.take(rows)
        own.inputs.assign(outcome=own.outcomes).to_csv(scratch / "rows.csv", index=False)
        return read_table(scratch / "rows.csv")

    options = DraftOptions(regression=not split.data.classes)
    schema = drafted(read(max(split.sites.values(), key=len)), "outcome", options=options).schema
    known = {value for one in schema.classes for value in one.values}
    others = (TargetClass(name=name, values=(name,)) for name in split.data.classes if name not in known)
    schema = replace(schema, classes=(*schema.classes, *others))
    data = replace(encoded(read(np.arange(len(split.data.targets))), schema), exact=None)
    shards = [Shard(*map(data.take, training_and_test(rows))) for rows in split.sites.values()]
    for name, shard in zip(split.sites, shards, strict=True):
        save_shard(scratch / f"{name}.npz", shard)
    network = f"linear/1x1x{schema.features}/{data.classes}"
    for noise in study.noises:
        *_, last = run_task(schema, shards, noise, seed)
        for name, shard, weights in zip(split.sites, shards, split.weights, strict=True):
            job = serving.table_job(network, last.model, scratch / f"{name}.npz")
            yield Site(shard, job, data.take(split.outside), weights, variant=", no noise" * (noise == "none"))


def image_sites(study: Study, split: Split, seed: int, scratch: Path) -> Iterator[Site]:
    settings = {"architecture": study.case.model, "task": {"rule": "paa", "clusters": 1} if study.is_fedavg else {}}
    task = experiment.train(study.case, split, seed, scratch, settings)
    outside = LabelledData(task.inputs, split.data.targets, split.data.classes).take(split.outside)
    for number, shard in enumerate(task.shards):
        scoring = serving.network_job(task, number, seed, scratch, is_fedavg=study.is_fedavg)
        has_report = any(updates[number].has_label_report for updates in task.updates)
        yield Site(shard, scoring, outside, split.weights[number], has_report)


def predictions(site: Site, one: Candidate) -> np.ndarray:
    """A scored model's outputs for the outside samples."""
    predict = serving.predictor(site.job, one, site.shard.train)
    return predict(site.outside.inputs)


def outcomes(data: LabelledData) -> np.ndarray:
    return data.labels if data.targets is None else data.targets


def site_row(site: Site, metric: str) -> dict[str, Any]:
    """The site's findings, and its models' true scores."""
    scores = run_site_scores(site.job, 1)
    true = {one.kind: predictions(site, one) for one in site.job.candidates}
    merits = truth = {kind: points(metric, outcomes(site.outside), one, site.weights) for kind, one in true.items()}
    if site.job.is_table:
        merits = {kind: -site.weights @ sample_losses(one, site.outside) for kind, one in true.items()}
    return {
        "samples": len(site.shard.train) + len(site.shard.test),
        **{kind: truth.get(kind, truth[GLOBAL]) for kind in MODELS},
        "served": scores.best,
        "outcome": scores.verdict.outcome,
        "is_alone_better": merits[LOCAL_ONLY] > merits[scores.verdict.model],
        "doubts_labels": bool(scores.label_finding) or site.has_label_report,
    }


def measure(name: str, folder: Path, seeds: int | None) -> Iterator[dict[str, Any]]:
    study = STUDIES[name]
    case, sites = study.case, table_sites if study.case.kind == "table" else image_sites
    data = load(case, folder) if case.file else nonlinear_table()
    for seed in range(seeds or study.seeds):
        is_grouped = isinstance(case, GroupedCase)
        split = grouped_partition(case, data, seed, OUTSIDE_SAMPLES) if is_grouped else partition(case, data, seed)
        with TemporaryDirectory() as scratch:
            for site in sites(study, split, seed, Path(scratch)):
                row = site_row(site, metric_name(case, split))
                yield {"kind": case.kind, "case": name + site.variant, "seed": seed, **row}


def summary_row(title: str, sites: pd.DataFrame) -> list[str]:
    score = sum(sites[kind] * (sites["served"] == kind) for kind in MODELS)
    is_local = sites["served"] == LOCAL_ONLY
    is_far = sites[LOCAL_ONLY] > sites[[GLOBAL, PERSONALISED]].max(axis=1) + FAR_POINTS
    is_told, best = sites["outcome"] == "worse", sites[list(MODELS)].max(axis=1)
    return [
        title,
        str(len(sites)),
        str(is_told.sum()),
        str((is_told & ~sites["is_alone_better"]).sum()),
        str(sites["doubts_labels"].sum()),
        str((score < sites[PERSONALISED] - TRAILING_POINTS).sum()),
        str((score < best - TRAILING_POINTS).sum()),
        str(is_local.sum()),
        f"{(is_far & is_local).sum()} of {is_far.sum()}",
        f"{score.mean():.1f}",
    ]


def summary(sites: pd.DataFrame) -> str:
    """A row for each case, for all tables and for all images."""
    titles = ["case", "sites", "told alone", "wrongly alone", "doubts labels", "trails", "trails best", "local"]
    kinds = sites["kind"].map({"table": "all tables", "images": "all images"})
    groups = [*sites.groupby("case", sort=False), *sites.groupby(kinds, sort=False)]
    return table([*titles, "local, if far", "served"], [summary_row(*group) for group in groups])


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--case", "patterns", multiple=True, default=["*"], help="Run the cases that match; repeatable.")
@click.option("--seeds", type=click.IntRange(1), help="The number of seeds, from 0. Default: 3 to 25, by case.")
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), help="CSV file with a row for each site.")
def main(folder: Path, patterns: tuple[str, ...], seeds: int | None, output: Path | None) -> None:
    if unknown := [one for one in patterns if not any(fnmatch(name, one) for name in STUDIES)]:
        raise click.UsageError(f"no case matches {unknown[0]}: use {'; '.join(STUDIES)}")
    names, rows = [name for name in STUDIES if any(fnmatch(name, one) for one in patterns)], []
    if missing := sorted({file for name in names if not (folder / (file := STUDIES[name].case.file)).exists()}):
        raise click.UsageError(f"{folder} lacks {', '.join(missing)}: run `python -m benchmarks.prepare_data`")
    for name in names:
        rows += measure(name, folder, seeds)
        click.echo(f"{name} is done, after {process_time():.0f} CPU seconds in all", err=True)
        if output:
            pd.DataFrame(rows).to_csv(output, index=False, float_format="%.2f")
    click.echo(summary(pd.DataFrame(rows)))


if __name__ == "__main__":
    use_one_thread()
    main()
