"""Measure the default task's choice of clusters against edition 8, whose groups keep no models of their own.

    python -m benchmarks.cluster_choice OUTPUT [--cases WORD...] [--datasets NAME...] [--seeds N...]

Each run is a task with `mlp` on a ledger. Sites have 100 training images unless their sizes differ, and share none.
The datasets are digits, Debian's Fashion-MNIST at 14 x 14 pixels, and its sandals against sneakers (two classes).
Planted groups rotate their images by multiples of 90 degrees, or permute their labels. "Noise" replaces an update by
a random one of the same norm; "noisy weights" is the attack `noise`. Finished runs in OUTPUT are reused.

Cells have the mean and range over seeds. ARI is the adjusted Rand index against the planted groups from round 5 on.
Pay is the faulty sites' relative to the others', or else the lowest relative to the highest.
"""

import argparse
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cache
from itertools import pairwise, product
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np
import tomli_w
from sklearn.metrics import adjusted_rand_score

from benchmarks.default_method import Result, halved
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.fl.data.samples import LabelledData, Shard, as_float
from bflnode.fl.methods.method import Sent
from bflnode.fl.simulation.client_round import ClientResult
from bflnode.fl.simulation.population import load_data, population_of_sites
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.pool import make_pool
from bflnode.node.experiments.run import checked_methods, population_options
from bflnode.node.experiments.store import make_folder

DATASETS = ("digits", "fashion", "shoes")
SANDAL, SNEAKER = 5, 7
FIRST_SCORED_ROUND = 5
MOMENTUM = 0.7


@dataclass(frozen=True)
class Case:
    """Sites by their training sizes. With a fault, the last fifth of them (at least one) have it."""

    sizes: tuple[int, ...]
    groups: int = 1
    alpha: float = 0.0
    permutes_labels: bool = False
    fault: str = ""
    rounds: int = 10

    @property
    def honest(self) -> int:
        return len(self.sizes) - (max(1, len(self.sizes) // 5) if self.fault else 0)


PLANTED = ((2, 12), (3, 12), (4, 12), (2, 4), (2, 5))
CASES = {
    **{f"planted-{groups}-of-{sites}": Case((100,) * sites, groups) for groups, sites in PLANTED},
    "iid-equal": Case((100,) * 5),
    "iid-one-large": Case((90, 90, 90, 900)),
    "iid-half-large": Case((30, 300) * 4),
    **{
        f"{fault}-{sites}": Case((100,) * sites, alpha=0.5, fault=fault)
        for fault, sites in product(("noise", "noisy-weights"), (4, 10))
    },
    **{f"skew-{alpha}-{sites}": Case((100,) * sites, alpha=alpha) for alpha, sites in product((0.5, 0.1), (4, 10))},
    **{f"mixed-{groups}-of-{sites}": Case((100,) * sites, groups, alpha=0.5) for groups, sites in PLANTED},
    "permuted-4-of-12": Case((100,) * 12, 4, permutes_labels=True),
    "long": Case((100,) * 4, rounds=300),
}


class NoiseRun(Run):
    """A run whose faulty sites take a random step of their honest step's length."""

    honest = 0
    _previous: Mapping[int, Tensors] = {}

    def _gather(self, number: int, results: Mapping[int, ClientResult]) -> dict[int, Sent]:
        sent = super()._gather(number, results)
        for client in range(self.honest, len(sent)):
            own, generator = sent[client], np.random.default_rng((self._plan.seed, number, client))
            previous = self._previous.get(client, own.received)
            start = looked_ahead(own.received, previous, share_of_last_round(MOMENTUM, number), ())
            step = np.concatenate([(own.tensors[name] - start[name]).ravel() for name in start])
            spread = np.sqrt(np.mean(step**2))
            noisy = {name: generator.normal(start[name], spread).astype(np.float32) for name in own.tensors}
            sent[client] = replace(own, tensors=noisy)
        self._previous = {client: own.received for client, own in sent.items()}
        return sent


@cache
def dataset(name: str) -> Shard:
    if name == "digits":
        whole = load_data("digits", None)  # its own training set is too small for twelve sites
        inputs = np.concatenate([whole.train.inputs, whole.test.inputs])
        pooled = LabelledData(inputs, np.concatenate([whole.train.labels, whole.test.labels]), whole.train.class_names)
        is_test = np.arange(len(pooled)) % 6 == 0
        return Shard(pooled.take(np.flatnonzero(~is_test)), pooled.take(np.flatnonzero(is_test)))
    if name == "fashion":
        return halved(load_data("fashion-mnist", None))

    def shoes(data: LabelledData) -> LabelledData:
        kept = np.isin(data.labels, (SANDAL, SNEAKER))
        return LabelledData(data.inputs[kept], (data.labels[kept] == SNEAKER).astype(np.int64), ("sandal", "sneaker"))

    return Shard(shoes(dataset("fashion").train), shoes(dataset("fashion").test))


def make_sites(case: Case, whole: Shard, seed: int) -> list[Shard]:
    generator = np.random.default_rng(seed)
    orders = [generator.permutation(whole.classes) for _ in range(case.groups)]

    def in_group(data: LabelledData, group: int) -> LabelledData:
        if case.permutes_labels:
            return replace(data, labels=orders[group][data.labels])
        return replace(data, inputs=np.rot90(as_float(data.inputs), group, (2, 3)).copy())

    sites, is_unused = [], np.ones(len(whole.train), dtype=bool)
    for site, size in enumerate(case.sizes):
        shares = generator.dirichlet([case.alpha] * whole.classes) + 1e-9 if case.alpha else np.ones(whole.classes)
        chances = is_unused * shares[whole.train.labels]
        chosen = generator.choice(len(chances), size, replace=False, p=chances / chances.sum())
        is_unused[chosen] = False
        train = whole.train.take(chosen)
        chances = np.array(train.histogram())[whole.test.labels]
        test = whole.test.take(generator.choice(len(chances), 200, p=chances / chances.sum()))
        sites.append(Shard(in_group(train, site % case.groups), in_group(test, site % case.groups)))
    return sites


def run_case(path: Path, case: Case, data: str, seed: int, edition: int) -> Result:
    sites = len(case.sizes)
    document: dict[str, Any] = {"name": "clusters", "architecture": "mlp", "task": {}, "edition": edition}
    document |= {"rounds": case.rounds, "evaluate_every": case.rounds, "clients": sites, "seeds": [seed]}
    if case.fault == "noisy-weights":
        document["attack"] = {"name": "noise", "share": 1 - case.honest / sites}
    content = tomli_w.dumps(document).encode()
    folder = make_folder(path, path, parse_experiment(content, path), content)
    (plan,) = folder.plans
    state = folder.run(plan).state()
    if state is None or state.round < case.rounds:
        options = population_options(folder.experiment, case.alpha, seed)
        population = population_of_sites(make_sites(case, dataset(data), seed), options)
        with make_pool(population, 1, None, "cpu") as pool:
            run = NoiseRun(folder, plan, checked_methods(folder.experiment)[plan.entry.title], population, pool)
            run.honest = case.honest if case.fault == "noise" else sites
            list(run.rounds())
            run.save()
    return Result(folder.run(plan))


def metrics(case: Case, result: Result) -> dict[str, float]:
    """A run's figures. For the ARI, a site that was left out is a cluster of its own."""
    sites, rows = len(case.sizes), result.rows("clients")
    rounds = [[row["cluster"] for row in rows[start : start + sites]] for start in range(0, len(rows), sites)]
    planted = [site % case.groups for site in range(sites)]
    scored = [[label or f"out {site}" for site, label in enumerate(one)] for one in rounds[FIRST_SCORED_ROUND - 1 :]]
    pay = [result.pay(range(site, site + 1)) for site in range(sites)]
    return {
        "ARI": fmean(adjusted_rand_score(planted, labels) for labels in scored),
        "one cluster": fmean(set(labels) <= {"0", ""} for labels in rounds),
        "changes": sum(before != after for before, after in pairwise(rounds)),
        "left out": fmean(not row["cluster"] for row in rows),
        "pay": fmean(pay[case.honest :]) / fmean(pay[: case.honest]) if case.fault else min(pay) / max(pay),
        "POST": 100 * fmean(float(row["post"]) for row in rows[-sites:][: case.honest]),
        "GLOBAL": 100 * fmean(float(row["global"]) for row in rows[-sites:][: case.honest]),
    }


def summary(values: Iterable[float]) -> str:
    ordered = sorted(values)
    return f"{fmean(ordered):.2f}" + (f" ({ordered[0]:.2f} to {ordered[-1]:.2f})" if ordered[0] < ordered[-1] else "")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("output", type=Path)
    parser.add_argument("--cases", nargs="+", default=list(CASES), help=f"prefixes of: {', '.join(CASES)}")
    parser.add_argument("--datasets", nargs="+", default=DATASETS, choices=DATASETS)
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3])
    parser.add_argument("--editions", nargs="+", type=int, default=[8, LATEST_EDITION])
    options = parser.parse_args()
    names = [name for name in CASES if name.startswith(tuple(options.cases))]
    if not names:
        parser.error("no case matches --cases: see --help")
    for name, data, edition in product(names, options.datasets, options.editions):
        case, folder = CASES[name], options.output / name / data / str(edition)
        if case.permutes_labels and data == "shoes":  # two classes have only two orders
            continue
        runs = [metrics(case, run_case(folder / str(seed), case, data, seed, edition)) for seed in options.seeds]
        cells = (f"{key} {summary(run[key] for run in runs)}" for key in runs[0])
        print(f"{name}, {data}, edition {edition}: {'; '.join(cells)}", flush=True)


if __name__ == "__main__":
    main()
