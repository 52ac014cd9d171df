"""Compare a default task with its variants, and measure its screen with faulty and honest sites.

    python -m benchmarks.default_method small OUTPUT --cifar10 FOLDER
    python -m benchmarks.default_method faults OUTPUT --fashion-mnist FOLDER
    python -m benchmarks.default_method honest OUTPUT --fashion-mnist FOLDER
    python -m benchmarks.default_method rotated OUTPUT --fashion-mnist FOLDER

Each run is an experiment of ten rounds with `mlp` and the default training settings, on images of half their side
(digits: unchanged). Tasks run on a ledger. Finished runs in OUTPUT are reused. Cells are percentage points: the mean
and standard deviation of differences that are paired by seed. Faulty sites never count in an accuracy.

small     Against `min_steps = 0`. Five sites have 50 or 200 images on average (alpha 1), also of Debian's
          Fashion-MNIST.
faults    Two of ten sites, or one of four, are faulty (alpha 0.5, 250 images per site on average). Ten sites are
          compared with a run in which all are honest, and four with a run without the faulty site.
honest    No site is faulty. With unequal sizes, the sites have 50 to 1,000 images.
rotated   Ten honest sites form two or four groups with differently rotated images. The reference has no label check,
          as if every operator had confirmed the labels.
"""

import argparse
import csv
import json
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from statistics import fmean, stdev
from typing import Any

import numpy as np
import tomli_w
import torch

from benchmarks.result_tables import table
from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.chain.transaction import AggregateBody
from bflnode.consensus.rounds.screening.verdicts import verdicts_of
from bflnode.fl.data.samples import LabelledData, Shard, as_float
from bflnode.fl.methods.method import ClientUpdate
from bflnode.fl.models.networks import load_classifier
from bflnode.fl.simulation.client_round import ClientResult, read_tensors
from bflnode.fl.simulation.population import MAX_GROUPS, Population, PopulationOptions, load_data, make_population
from bflnode.node.experiments.chain import ChainSetup, Offer, VirtualChain
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.module_run import ModuleRun, Partition, loaded_module, module_population
from bflnode.node.experiments.pool import make_pool
from bflnode.node.experiments.run import _pin_recipe, checked_methods, population_options
from bflnode.node.experiments.store import ExperimentFolder, RunFolder, make_folder

ROUNDS = 10
SMALLEST_SITE, LARGEST_SITE = 50, 1_000

DEFAULT = {"task": {}}
STRICT = {"task": {"screen": "strict"}}
UNSCREENED = {"task": {"screen": "off"}}
SHAPLEY = {"task": {"pay": "shapley"}}
NO_LABEL_CHECK = {"task": {"label_check": False}}

SCALED = {"name": "scale", "strength": 100.0}
FLIPPED = {"name": "sign-flip"}
FAULTS = {
    "update x 100, no screen": (SCALED, UNSCREENED),
    "update x 100": (SCALED, DEFAULT),
    "update x 100, Shapley pay": (SCALED, SHAPLEY),
    "learning rate x 100": ({"name": "learning-rate", "strength": 100.0}, DEFAULT),
    "sign flip": (FLIPPED, DEFAULT),
    "sign flip, strict": (FLIPPED, STRICT),
    "label flip": ({"name": "label-flip"}, DEFAULT),
}

Rows = list[dict[str, str]]


@dataclass(frozen=True, kw_only=True)
class Setting:
    """A partition of a dataset. The last `absent` sites get their data, but take no part."""

    name: str
    data: Shard
    samples: int
    sites: int = 10
    alpha: float = 0.5
    has_unequal_sizes: bool = False
    absent: int = 0


@dataclass(frozen=True)
class Result:
    """The tables of a finished run."""

    folder: RunFolder
    score: float = 0.0
    """The accuracy of the task's result, in percent; only with a ledger, as are the verdicts in `updates`."""
    updates: Sequence[Mapping[str, Any]] = ()

    def rows(self, name: str) -> Rows:
        return list(csv.DictReader(self.folder.table(f"{name}.csv").splitlines()))

    def accuracy(self, metric: str, sites: int) -> float:
        """The mean percentage of the first sites in the last round, or with "result" the `score`."""
        if metric == "result":
            return self.score
        last = [row for row in self.rows("clients") if int(row["round"]) == ROUNDS]
        return 100 * fmean(float(row[metric]) for row in last if int(row["client"]) < sites)

    def pay(self, sites: range) -> float:
        """The mean pay for these sites' updates."""
        rounds = [int(row["net"] or 0) for row in self.rows("payouts") if int(row["client"]) in sites]
        final = [int(row["payout"]) for row in self.rows("contributions") if int(row["client"]) in sites]
        return sum(rounds + final) / len(sites)

    def omitted(self, sites: int) -> int:
        """The number of updates that entered no model."""
        return ROUNDS * sites - sum(bool(row["cluster"]) for row in self.rows("clients"))

    def barred(self, sites: int) -> int:
        """The number of sites that the ledger did not admit to the last round."""
        payouts = self.rows("payouts")
        last = [row for row in payouts if row["round"] == payouts[-1]["round"]]
        return sites - sum(row["exclusion"] != "no_client" for row in last)


def halved(whole: Shard) -> Shard:
    def pooled(data: LabelledData) -> LabelledData:
        count, channels, height, width = data.inputs.shape
        blocks = as_float(data.inputs).reshape(count, channels, height // 2, 2, width // 2, 2)
        return replace(data, inputs=blocks.mean(axis=(3, 5)))

    return Shard(pooled(whole.train), pooled(whole.test))


def with_permuted_labels(population: Population) -> Population:
    rest, generator = population.held.rest, np.random.default_rng(population.options.seed)
    orders = [np.arange(rest.classes), *(generator.permutation(rest.classes) for _ in range(MAX_GROUPS - 1))]
    train, test = rest.train.labels.copy(), rest.test.labels.copy()
    for site, part in enumerate(population.assignments):
        order = orders[site % MAX_GROUPS]
        train[part.train], test[part.test] = order[train[part.train]], order[test[part.test]]
    relabelled = Shard(replace(rest.train, labels=train), replace(rest.test, labels=test))
    return replace(population, held=replace(population.held, rest=relabelled))


def with_unequal_sizes(population: Population) -> Population:
    generator = np.random.default_rng(population.options.seed)
    parts = sorted(population.assignments, key=lambda part: len(part.train))
    sizes = np.geomspace(SMALLEST_SITE, LARGEST_SITE, len(parts)).round().astype(int)
    kept = (
        replace(part, train=np.sort(generator.permutation(part.train)[:size]))
        for part, size in zip(parts, sizes, strict=True)
    )
    return replace(population, assignments=tuple(kept))


@dataclass(frozen=True)
class Schedule:
    """The odd sites, and the round from which they attack, or without an attack take part."""

    sites: range = range(0)
    start: int = 1


class ScoredRun(Run):
    """A run that follows a schedule, and scores the task's result."""

    def __init__(self, schedule: Schedule, *arguments: Any) -> None:
        self._schedule = schedule
        super().__init__(*arguments)

    def _clients(self, number: int) -> tuple[int, ...]:
        is_early = number < self._schedule.start and self._cohort.options.attack is None
        return tuple(site for site in super()._clients(number) if not (is_early and site in self._schedule.sites))

    def _chain_setup(self) -> ChainSetup:
        setup = super()._chain_setup()
        return replace(setup, task=setup.task.model_copy(update={"participants": len(self._clients(1))}))

    def _gather(self, number: int, results: Mapping[int, ClientResult]) -> dict[int, ClientUpdate]:
        sent = super()._gather(number, results)
        if number >= self._schedule.start:
            return sent
        return {site: replace(one, tensors=read_tensors(results[site].sent)) for site, one in sent.items()}

    def _aggregate_offer(self, offer: Offer) -> AggregateBody:
        body = super()._aggregate_offer(offer)
        self._result = self._tensors(body.outputs[-1].hex())
        return body

    def summary(self) -> dict[str, Any]:
        """The fields of a `Result`."""
        if self.chain is None or self.chain.task.terms is None:
            return {}
        test, model = self._population.held.global_test, load_classifier(self._architecture, self._result).eval()
        with torch.no_grad():
            predicted = model(torch.from_numpy(as_float(test.inputs[:]))).argmax(1).numpy()
        return {"score": 100 * float(np.mean(predicted == test.labels)), "updates": list(self._updates(self.chain))}

    def _updates(self, chain: VirtualChain) -> Iterator[dict[str, Any]]:
        for number in range(1, self._experiment.rounds + 1):
            settled = chain.settled(number)
            verdicts = verdicts_of(settled)
            for position, client in enumerate(settled.clients):
                site = chain.number_of(client.account)
                yield {
                    "round": number,
                    "site": site,
                    "is_odd": site in self._schedule.sites and number >= self._schedule.start,
                    "pay": client.gross - client.fee,
                    "is_left_out": position not in settled.included,
                    "fails_labels": client.exclusion is Exclusion.LABELS,
                    "is_warned": position in verdicts and verdicts[position].is_suspect,
                }


class ScoredModuleRun(ScoredRun, ModuleRun):
    """The same with a recipe's model."""


def finished_run(path: Path, document: Mapping[str, Any], partition: Partition, schedule: Schedule) -> Result:
    """Run an experiment with one method and seed, unless its folder has the result. An unfinished run starts again."""
    content = tomli_w.dumps({"name": "default-method", "evaluate_every": document["rounds"], **document}).encode()
    summary = path / "summary.json"
    if path.exists() and not summary.exists():
        shutil.rmtree(path)
    folder = make_folder(path, path, parse_experiment(content, path), content)
    (plan,), experiment = folder.plans, folder.experiment
    if not summary.exists():
        options = population_options(experiment, plan.alpha, plan.seed)
        with ExitStack() as stack:
            population = _population(folder, partition, options, stack)
            pool = stack.enter_context(make_pool(population, 1, None, "cpu"))
            kind = ScoredModuleRun if experiment.recipe else ScoredRun
            run = kind(schedule, folder, plan, checked_methods(experiment)[plan.entry.title], population, pool)
            list(run.rounds())
            run.save()
            summary.write_text(json.dumps(run.summary()))
    return Result(folder.run(plan), **json.loads(summary.read_text()))


def _population(
    folder: ExperimentFolder, partition: Partition, options: PopulationOptions, stack: ExitStack
) -> Population:
    if not folder.experiment.recipe:
        return partition(options)
    digest = _pin_recipe(folder)
    module = stack.enter_context(loaded_module(folder, digest))
    return stack.enter_context(module_population(folder, digest, module, partition, options))


@dataclass(frozen=True)
class Runner:
    """Runs experiments, or finds their results."""

    output: Path
    seeds: Sequence[int]

    def results(self, setting: Setting, name: str, method: Mapping[str, Any]) -> list[Result]:
        return [self._run(setting, name, method, seed) for seed in self.seeds]

    def _run(self, setting: Setting, name: str, method: Mapping[str, Any], seed: int) -> Result:
        present = setting.sites - setting.absent
        document = {
            "architecture": "mlp",
            "rounds": ROUNDS,
            "clients": present,
            "seeds": [seed],
            "alphas": [setting.alpha],
            "data": {"samples": setting.samples},
            **method,
        }

        def partition(options: PopulationOptions) -> Population:
            population = make_population(setting.data, replace(options, clients=setting.sites))
            population = replace(population, options=options, assignments=population.assignments[:present])
            return with_unequal_sizes(population) if setting.has_unequal_sizes else population

        return finished_run(self.output / setting.name / name / str(seed), document, partition, Schedule())


def difference(ours: Sequence[Result], theirs: Sequence[Result], metric: str, sites: int) -> str:
    pairs = zip(ours, theirs, strict=True)
    gains = [one.accuracy(metric, sites) - other.accuracy(metric, sites) for one, other in pairs]
    return f"{fmean(gains):+.1f} ± {stdev(gains):.1f}"


def result_accuracy(runs: Sequence[Result]) -> str:
    scores = [one.score for one in runs]
    return f"{fmean(scores):.1f} ± {stdev(scores):.1f}"


def omitted_share(runs: Sequence[Result], sites: int) -> str:
    share = fmean(one.omitted(sites) for one in runs) / (ROUNDS * sites)
    return f"{100 * share:.1f} %"


def small_sites_table(runner: Runner, cifar10: Shard) -> str:
    datasets = {
        "digits": load_data("digits", None),
        "Fashion-MNIST": halved(load_data("fashion-mnist", None)),
        "CIFAR-10": cifar10,
    }
    rows = []
    for (name, data), size in product(datasets.items(), (50, 200)):
        setting = Setting(name=f"{name}, {size}", data=data, samples=5 * size, sites=5, alpha=1.0)
        found = runner.results(setting, "default", DEFAULT)
        short = runner.results(setting, "five epochs", {"task": {"min_steps": 0}})
        rows.append((setting.name, difference(found, short, "post", setting.sites)))
    return table(("data, images per site", "POST over `min_steps = 0`"), rows)


def faults_table(runner: Runner, fashion: Shard) -> str:
    rows = []
    for sites, faulty, absent in ((10, 2, 0), (4, 1, 1)):
        setting, honest = Setting(name=f"{sites} sites", data=fashion, samples=250 * sites, sites=sites), sites - faulty
        reference = runner.results(replace(setting, absent=absent), "reference", DEFAULT)
        rows.append((f"0 of {sites - absent}", "none", result_accuracy(reference), "", "", "", ""))
        for name, (attack, task) in FAULTS.items():
            found = runner.results(setting, name, {**task, "attack": {**attack, "share": faulty / sites}})
            pay = fmean(one.pay(range(honest, sites)) / one.pay(range(honest)) for one in found)
            changes = (difference(found, reference, metric, honest) for metric in ("result", "post", "global"))
            rows.append((f"{faulty} of {sites}", name, result_accuracy(found), *changes, f"{pay:.2f}"))
    return table(("sites", "fault", "result, %", "change", "POST", "GLOBAL", "pay"), rows)


def honest_table(runner: Runner, fashion: Shard) -> str:
    rows = []
    for alpha, is_unequal in product((0.1, 0.5), (False, True)):
        name = f"alpha {alpha}" + (", sizes 1:20" if is_unequal else "")
        samples = 0 if is_unequal else 2_500
        setting = Setting(name=name, data=fashion, samples=samples, alpha=alpha, has_unequal_sizes=is_unequal)
        reference = runner.results(setting, "off", UNSCREENED)
        for screen, task in {"default": DEFAULT, "strict": STRICT}.items():
            found = runner.results(setting, screen, task)
            changes = (difference(found, reference, metric, setting.sites) for metric in ("post", "global"))
            barred = sum(one.barred(setting.sites) for one in found)
            rows.append((name, screen, *changes, omitted_share(found, setting.sites), str(barred)))
    return table(("honest sites", "screen", "POST", "GLOBAL", "updates left out", "sites barred"), rows)


def rotated_table(runner: Runner, fashion: Shard) -> str:
    rows = []
    for groups in (2, 4):
        setting = Setting(name=f"{groups} rotations", data=fashion, samples=2_500)
        shift = {"shift": {"name": "rotation", "groups": groups}}
        found = runner.results(setting, "default", DEFAULT | shift)
        reference = runner.results(setting, "no label check", NO_LABEL_CHECK | shift)
        changes = (difference(found, reference, metric, setting.sites) for metric in ("result", "post"))
        rows.append((str(groups), result_accuracy(found), *changes, omitted_share(found, setting.sites)))
    return table(("groups", "result, %", "change", "POST", "updates left out"), rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    for name, flag, kind, make_table in (
        ("small", "--cifar10", "imagefolder", small_sites_table),
        ("faults", "--fashion-mnist", "fashion-mnist", faults_table),
        ("honest", "--fashion-mnist", "fashion-mnist", honest_table),
        ("rotated", "--fashion-mnist", "fashion-mnist", rotated_table),
    ):
        command = commands.add_parser(name)
        command.add_argument("output", type=Path)
        command.add_argument(
            flag, dest="data", type=Path, required=True, metavar="FOLDER", help="see benchmarks/README.md"
        )
        command.add_argument(
            "--seeds", type=int, default=5, choices=range(2, 101), metavar="N", help="run seeds 1 to N"
        )
        command.set_defaults(kind=kind, make_table=make_table)
    options = parser.parse_args()
    runner = Runner(options.output, range(1, options.seeds + 1))
    print(options.make_table(runner, halved(load_data(options.kind, options.data))))


if __name__ == "__main__":
    main()
