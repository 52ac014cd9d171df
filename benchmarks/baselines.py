"""Compare the default method with tuned baselines that get the same optimiser steps and augmentation.

    python -m benchmarks.baselines OUTPUT --cifar10 FOLDER --banking77 TRAIN.csv TEST.csv

FOLDER has lossless images in train/CLASS/ and test/CLASS/. Install Debian's dataset-fashion-mnist, and fetch the
encoders `resnet18` and `minilm`; `--parts` needs only its own data. The command resumes, and repeats only the run that
was interrupted. Use a new OUTPUT after a change to training.

Methods   The default is a task on a ledger, once at a tuned and once at its preset learning rate. The rivals are
          FedAvg, FedRoD, IFCA and PAA. PAA and IFCA have five clusters.
Training  Ten rounds. Each site takes the steps and image shifts that a default task gives it. Local-only is a node's
          baseline, and so has a longer first round. Pooled training takes the sum of the sites' steps, rounded up to
          whole epochs, and shifts images if any site does. Label smoothing belongs to the default and local-only.
Steps     Every run counts its optimiser steps, and the comparison fails if a rival took fewer than the default. No
          method is fine-tuned after the last round: a rival's personalised model is the one that the site trained in
          it. The default may also refit its classifier head in 15 full-batch steps, so `no-refit` repeats the tuned
          default without them.
Rates     For each case and method, the served model's accuracy with seed 0 chooses the learning rate. The grid grows
          until the best rate has a neighbour on each side. Seeds 1 to 5 draw other partitions of the same dataset.
Served    In every federated method, a site chooses as a node does between its personalised model, the result with its
          class rates, and its local-only model. The default's local-only model has the task's rate, as on a node; the
          others get the tuned one. The choice sees one test sample per four training samples, at most half of the test
          set, and is scored on the rest. Pooled training serves its model with the site's class rates.
Result    The model after the last aggregation, on all sites' test data. For PAA, IFCA and local-only, which have no
          global model, this is the mean over the sites' models.
"""

import argparse
import csv
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import cached_property, partial
from hashlib import sha256
from importlib.metadata import version
from math import ceil
from pathlib import Path
from statistics import fmean
from typing import Any
from unittest.mock import patch

import numpy as np
from numpy.typing import NDArray

from benchmarks import encoders, served_model
from benchmarks.default_method import DEFAULT, halved, with_permuted_labels
from benchmarks.result_tables import (
    NO_REFIT,
    RIVALS,
    TUNING_SEED,
    baseline_cases,
    baseline_rates,
    baseline_steps,
    baselines,
)
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.partition import HeldOut, Spread, dirichlet, iid, subset
from bflnode.fl.data.samples import Shard, concatenated
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.inference import logits
from bflnode.fl.simulation.client_round import read_tensors
from bflnode.fl.simulation.population import Population, PopulationOptions, Shift, load_data, load_embeddings
from bflnode.fl.train import personalisation, trainer
from bflnode.fl.train.fitting import Fit, Losses, TrainingConfig
from bflnode.fl.train.local import measure
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.experiments.file import Experiment, MethodEntry
from bflnode.node.experiments.round import RoundRecord
from bflnode.node.experiments.run_task import entry_options
from bflnode.node.tasks.task_file import DEFAULTS

SEEDS = (1, 2, 3, 4, 5)
RATES = (0.00001, 0.00003, 0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0)
TEST_SAMPLES = 4_000
MIN_TEST_SAMPLES = 10

NO_LEDGER = {"chain": {"use": "never"}}
METHODS: Mapping[str, Mapping[str, Any]] = {
    "default": DEFAULT,
    **{
        name: {"methods": [{"name": name} | ({"warm_up": True} if name == "local" else {})], **NO_LEDGER}
        for name in ("paa", "fedavg", "fedrod", "ifca", "local", "centralised")
    },
}

ASSUMES_EQUAL_RATES = ("default", NO_REFIT, "fedrod")
"""The methods that train with logit adjustment. The results of the others learn the pooled class rates."""


@dataclass(frozen=True)
class Case:
    """A partition of a dataset. Shifted sites form four groups, each with its own rotation or order of the labels.

    `epochs` replaces a default task's epochs and minimum of steps.
    """

    name: str
    alpha: float
    samples: int = 2_500
    sites: int = 10
    shift: str = "none"
    permutes_labels: bool = False
    epochs: int = 0

    def shards(self, whole: Shard, seed: int) -> list[Shard]:
        test = subset(whole.test, min(len(whole.test), TEST_SAMPLES), seed)
        used = Shard(subset(whole.train, self.samples, seed), test)
        spread = Spread(clients=self.sites, seed=seed, min_test=MIN_TEST_SAMPLES)
        assignments = dirichlet(used, self.alpha, spread) if self.alpha else iid(used, spread)
        options = PopulationOptions(clients=self.sites, alpha=self.alpha, seed=seed, shift=Shift(name=self.shift))
        population = Population(options, HeldOut(test, test, test, used), assignments)
        if self.permutes_labels:
            population = with_permuted_labels(population)
        return [replace(population.shard([site]), preprocessing=whole.preprocessing) for site in range(self.sites)]


SMALL_SITES = Case("small sites", 1.0, samples=500)
CASES = (
    Case("IID", 0.0),
    Case("IID, 100 steps", 0.0, epochs=25),  # the minimum that a task gets under the rivals' strategies
    SMALL_SITES,
    Case("label skew", 0.1),
    Case("feature shift", 0.5, shift="rotation"),
    Case("concept shift", 0.5, permutes_labels=True),
)


@dataclass(frozen=True)
class Part:
    """A dataset and a model. `read` gets the value of the command's `option`; tuning starts at `first_rate`."""

    title: str
    read: Callable[[Any], Shard]
    settings: Mapping[str, Any]
    cases: Sequence[Case]
    option: str = ""
    first_rate: float = 0.003


def small_images(kind: str, path: Path | None) -> Shard:
    return halved(load_data(kind, path))


MLP = {"architecture": "mlp"}
PARTS = {
    "digits": Part("digits", lambda _: load("digits", None, LoadOptions(test_share=0.6)), MLP, [SMALL_SITES]),
    "fashion": Part("Fashion-MNIST", partial(small_images, "fashion-mnist"), MLP, CASES),
    "cifar10": Part("CIFAR-10", partial(small_images, "imagefolder"), MLP, CASES, "cifar10"),
    "cifar10-cnn": Part(
        "CIFAR-10, `cnn`",
        partial(small_images, "imagefolder"),
        {"architecture": "cnn"},
        [Case("alpha 0.5", 0.5)],
        "cifar10",
    ),
    "resnet18": Part(
        "CIFAR-10, ResNet-18",
        lambda path: load_embeddings("imagefolder", path, encoders.options("resnet18"), 2_500, 2_000),
        {"architecture": "linear", "encoder": "resnet18"},
        [Case("alpha 0.3", 0.3, sites=20)],
        "cifar10",
        first_rate=0.01,
    ),
    "minilm": Part(
        "Banking77, MiniLM",
        lambda paths: encoders.banking77(*paths),
        {"architecture": "linear", "encoder": "minilm", "data": {"kind": "table", "text": "text", "target": "label"}},
        [Case("alpha 0.3", 0.3, samples=4_000, sites=20)],
        "banking77",
        first_rate=0.01,
    ),
}


class EqualStepsRun(served_model.RecordingRun):
    """Gives any method the default's steps and augmentation. `results` has each site's final shared model."""

    def rounds(self) -> Iterator[RoundRecord]:
        yield from super().rounds()
        sites = range(self._experiment.clients)
        if self.chain is not None:
            self.results = [self.result] * len(sites)
            return
        jobs = self._jobs(self._experiment.rounds + 1, [(site,) for site in sites])
        contexts = (self._pool.player._local(job, read_tensors(job.received)) for job in jobs)
        self.results = [self._method.general_model(context) for context in contexts]

    @cached_property
    def _default_training(self) -> SiteTraining:
        options = entry_options(self._experiment, MethodEntry(name=DEFAULTS.rule), is_tabular=False)
        return replace(options.for_task(), smooths_labels=False, min_steps=self._settings.min_steps)

    def _training_config(self, number: int, client: int) -> TrainingConfig:
        config = replace(
            super()._training_config(number, client), epochs=self._experiment.training.epochs, device="cpu"
        )
        if self._plan.entry.name in (DEFAULTS.rule, "local"):  # these add the steps and shifts themselves
            return config
        sizes = [self._cohort.sample_count(site) for site in range(self._experiment.clients)]
        configs = [self._default_training.configured(config, self._architecture, size) for size in sizes]
        if not self._is_centralised:
            return configs[client]
        steps = sum(own.epochs * ceil(size / own.batch_size) for own, size in zip(configs, sizes, strict=True))
        epochs = ceil(steps / ceil(sum(sizes) / config.batch_size))
        return replace(config, epochs=epochs, shifts_images=any(own.shifts_images for own in configs))


@contextmanager
def counted_steps() -> Iterator[list[int]]:
    """The optimiser steps of each enclosed training. One that changes no weight and is then replaced counts once."""
    steps: list[int] = []
    fit_all = trainer.fit_all

    def counting(fits: Sequence[Fit]) -> list[Losses]:
        with patch.object(trainer, "fit_all", fit_all):
            losses = fit_all(fits)
        for fit, epoch_losses in zip(fits, losses, strict=True):
            steps.append(len(epoch_losses) * ceil(len(fit.data) / fit.config.batch_size))
        return losses

    with patch.object(trainer, "fit_all", counting):
        yield steps


def train_and_predict(shards: Sequence[Shard], method: str, seed: int, settings: Mapping[str, Any]) -> dict[str, Any]:
    """The result's accuracy, the mean steps per site, and the test logits of the personalised models and the result.

    The logits follow each other site by site.
    """
    # A run measures its models in every round, which would take as long as training.
    without_tests = [replace(shard, test=shard.train.take(np.arange(1))) for shard in shards]
    refit = patch.object(personalisation, "REFIT_STEPS", 0) if method == NO_REFIT else nullcontext()
    entry = METHODS["default" if method == NO_REFIT else method]
    with counted_steps() as steps, refit:
        run, models = served_model.train(without_tests, seed, EqualStepsRun, **settings, **entry)
    assumed = ClassRates.of_counts(np.sum([shard.train.histogram() for shard in shards], axis=0))
    if method in ASSUMES_EQUAL_RATES:
        assumed = ClassRates.equal(shards[0].classes)
    adjusted = [
        logits(result, shard.test.inputs) + ClassRates.of_counts(shard.train.histogram()).logit_offsets(assumed)
        for result, shard in zip(run.results, shards, strict=True)
    ]
    if method == "centralised":
        personalised = adjusted
    else:
        personalised = [logits(model, shard.test.inputs) for model, shard in zip(models, shards, strict=True)]
    all_tests = concatenated([shard.test for shard in shards])
    return {
        "accuracy": 100 * fmean(measure(result, all_tests).accuracy for result in dict.fromkeys(run.results)),
        "steps": sum(steps) / len(shards),
        "personalised": np.concatenate(personalised),
        "result": np.concatenate(adjusted),
    }


def search_rates(score: Callable[[float], float], first: float) -> dict[float, float]:
    """Score neighbours of the best rate until it has none left in `RATES`. Of equal rates, the earliest is the best."""
    scores = {first: score(first)}
    while True:
        best = RATES.index(max(scores, key=scores.__getitem__))
        untried = [rate for rate in RATES[max(0, best - 1) : best + 2] if rate not in scores]
        if not untried:
            return scores
        scores |= {rate: score(rate) for rate in untried}


class Comparison:
    """All runs of one case. The predictions of finished runs are kept in `folder`."""

    def __init__(self, folder: Path, part: Part, case: Case, whole: Shard) -> None:
        self._folder, self._part, self._title = folder, part, f"{part.title}, {case.name}"
        self._epochs = case.epochs
        self._shards = {seed: case.shards(whole, seed) for seed in (TUNING_SEED, *SEEDS)}
        self._searches: dict[str, dict[float, float]] = {}

    def rows(self) -> Iterator[dict[str, Any]]:
        """One row for each run that tunes or scores a method."""
        preset = Experiment.model_validate({"name": "preset", **self._part.settings, **DEFAULT}).training.learning_rate
        for seed in SEEDS:
            yield self._row("default", preset, seed) | {"method": "untuned"}
        for method in METHODS:
            best = self._best_rate(method)
            yield from (self._row(method, rate, TUNING_SEED) for rate in sorted(self._searches[method]))
            yield from (self._row(method, best, seed) for seed in SEEDS)
        yield from (self._row(NO_REFIT, self._best_rate("default"), seed) for seed in SEEDS)

    def _best_rate(self, method: str) -> float:
        if method not in self._searches:
            self._searches[method] = search_rates(
                lambda rate: self._row(method, rate, TUNING_SEED)["served"], self._part.first_rate
            )
        scores = self._searches[method]
        return max(scores, key=scores.__getitem__)

    def _row(self, method: str, rate: float, seed: int) -> dict[str, Any]:
        shards, own = self._shards[seed], self._predictions(method, rate, seed)
        if method in ("local", "centralised"):
            candidates = [own["personalised"]] * len(served_model.MODELS)
        else:
            local_rate = rate if method in ("default", NO_REFIT) else self._best_rate("local")
            alone = self._predictions("local", local_rate, seed)
            candidates = [own["personalised"], own["result"], alone["personalised"]]
        ends = np.cumsum([len(shard.test) for shard in shards])
        by_site = [
            served_model.accuracies(outputs, shard.test, min(len(shard.train) // 4, len(shard.test) // 2), seed)
            for outputs, shard in zip(np.split(np.array(candidates), ends[:-1], axis=1), shards, strict=True)
        ]
        personalised, *_, served = np.mean(by_site, axis=0)
        scores = {"personalised": personalised, "served": served, "result": own["accuracy"], "steps": own["steps"]}
        run = {"case": self._title, "method": method, "seed": seed, "rate": rate, "version": version("bflnode")}
        return run | {name: round(float(score), 3) for name, score in scores.items()}

    def _predictions(self, method: str, rate: float, seed: int) -> dict[str, NDArray[Any]]:
        shards, settings = self._shards[seed], {**self._part.settings, "training": {"learning_rate": rate}}
        settings["training"] |= {"epochs": self._epochs} if self._epochs else {}
        file = self._folder / f"{method}-rate{rate:g}-seed{seed}-{fingerprint(shards, settings)}.npz"
        if not file.exists():
            started, unfinished = time.process_time(), file.with_suffix(".partial.npz")
            self._folder.mkdir(parents=True, exist_ok=True)
            np.savez(unfinished, **train_and_predict(shards, method, seed, settings))
            unfinished.replace(file)
            print(f"{self._title}: {file.stem}, {time.process_time() - started:.1f} CPU s", file=sys.stderr)
        with np.load(file) as stored:
            return dict(stored)


def fingerprint(shards: Sequence[Shard], settings: Mapping[str, Any]) -> str:
    """Identifies a run's inputs, so that no run on other data or of another release is reused."""
    digest = sha256(repr((settings, version("bflnode"))).encode())
    for data in (data for shard in shards for data in (shard.train, shard.test)):
        digest.update(data.inputs.tobytes())
        digest.update(data.labels.tobytes())
    return digest.hexdigest()[:12]


def require_equal_steps(rows: Sequence[Mapping[str, Any]]) -> None:
    """The default itself can take fewer steps than its rivals, if the ledger expels a site."""
    default = {(row["case"], row["seed"]): row["steps"] for row in rows if row["method"] == "default"}
    for row in rows:
        if row["method"] in RIVALS and row["steps"] < (steps := default[row["case"], row["seed"]]):
            sys.exit(f"{row['case']}: {row['method']} took {row['steps']:g} steps per site, and the default {steps:g}")


def run_part(output: Path, name: str, whole: Shard) -> None:
    part, runs = PARTS[name], output / "runs" / name
    rows = [row for case in part.cases for row in Comparison(runs / case.name, part, case, whole).rows()]
    require_equal_steps(rows)
    with (output / f"baselines-{name}.csv").open("w", newline="", encoding="utf-8") as file:
        writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("output", type=Path, help="folder for the runs and their scores")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="default: all")
    parser.add_argument("--cifar10", type=Path, metavar="FOLDER", help="the images of CIFAR-10")
    parser.add_argument("--banking77", type=Path, nargs=2, help="training and test table with columns text and label")
    options = parser.parse_args(arguments)
    sources = {name: vars(options).get(PARTS[name].option) for name in options.parts}
    for name, source in sources.items():
        if PARTS[name].option and source is None:
            parser.error(f"the part {name} needs --{PARTS[name].option}: give that, or select others with --parts")
    for name, source in sources.items():
        run_part(options.output, name, PARTS[name].read(source))
    cases = baseline_cases(options.output / f"baselines-{name}.csv" for name in sources)
    print(baselines(cases), baseline_rates(cases), baseline_steps(cases), sep="\n\n")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("interrupted: run the same command to resume")
