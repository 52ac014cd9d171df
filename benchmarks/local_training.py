"""Compare regularised with plain local training on an encoder, a BatchNorm network and tables.

    OMP_NUM_THREADS=1 python -m benchmarks.local_training --banking77 TRAIN.csv TEST.csv
    OMP_NUM_THREADS=1 python -m benchmarks.local_training --cifar10 IMAGE_FOLDER
    OMP_NUM_THREADS=1 python -m benchmarks.local_training --tables FOLDER

Both variants run `prior-rows` with equal partitions, initial weights and batches, without a ledger or screen. A cell is
plain / regularised, and their difference ± its standard error over the seeds. Each figure is a mean over the sites.

    POST      accuracy after the last local training
    served    accuracy of the model that a node applies once the task has ended; regularised, that is the POST model
    log loss  of the served model
    ECE       its expected calibration error, in ten bins of the predicted class's probability, over all sites
    GLOBAL    accuracy of the last received model on all sites' test data

`tabular_data` lists the tables. They default to plain training because of these differences (regularised minus plain,
on one AMD EPYC core). GLOBAL differs only for ResNet-18, by +.022 ± .017.

    data                                               seeds  POST          log loss      ECE
    Banking77 with MiniLM, 4,000 texts at 20 sites     5       .000 ± .001  -.003 ± .002   .000 ± .001
    ResNet-18, 400 CIFAR-10 images, 4 sites, 3 rounds  2      +.004 ± .013  -.037 ± .041  -.005 ± .013
    heart disease                                      5      -.006 ± .003  +.007 ± .009  +.001 ± .005
    stroke                                             5      -.003 ± .003  +.009 ± .008  +.008 ± .005
    German credit                                      5      +.001 ± .004  -.003 ± .001  +.007 ± .004
    Lending Club                                       5      -.002 ± .001  +.002 ± .002  +.001 ± .000
"""

import argparse
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
from scipy.special import softmax
from scipy.stats import sem
from torch import nn

from benchmarks import tabular_data
from benchmarks.encoders import banking77
from benchmarks.sites import gathered
from bflnode.fl.data.partition import Spread, dirichlet, subset
from bflnode.fl.data.samples import LabelledData, Shard, concatenated
from bflnode.fl.methods.method import Local, Sent
from bflnode.fl.methods.prior_rows import LOCAL_TRAININGS, PLAIN, PriorRows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import logits, repeatable_torch
from bflnode.fl.models.networks import interpolated
from bflnode.fl.simulation.population import load_data
from bflnode.fl.tensors.weights import parse
from bflnode.fl.train.fitting import TrainingConfig, together
from bflnode.fl.train.interpolation import share_of_training
from bflnode.fl.train.local import measure

COLUMNS = ("POST", "served", "log loss", "ECE", "GLOBAL")
TABLES = ("heart", "stroke-hospitals", "german-credit", "lending-club")
CLUSTERED = PriorRows(clusters=2)
ONE_MODEL = PriorRows(server_step=1.0, momentum=0.0, shared=1.0)


@dataclass(frozen=True)
class Case:
    """A row of the table; `sites` gives the partition for a seed."""

    name: str
    sites: Callable[[int], list[Shard]]
    model: str
    method: PriorRows
    config: TrainingConfig
    rounds: int
    seeds: int


def partition(whole: Shard, alpha: float, clients: int, seed: int) -> list[Shard]:
    assignments = dirichlet(whole, alpha, Spread(clients=clients, seed=seed))
    return [Shard(whole.train.take(one.train), whole.test.take(one.test)) for one in assignments]


def cases(given: argparse.Namespace) -> Iterator[Case]:
    quick = TrainingConfig(learning_rate=0.01)
    if given.banking77:
        sites = partial(partition, banking77(*given.banking77), 0.3, 20)
        yield Case("Banking77", sites, "linear", CLUSTERED, quick, rounds=10, seeds=5)
    if given.cifar10:
        whole = load_data("imagefolder", given.cifar10)
        sites = partial(partition, Shard(subset(whole.train, 400, 0), subset(whole.test, 1000, 0)), 0.5, 4)
        yield Case("ResNet-18", sites, "resnet18", CLUSTERED, TrainingConfig(epochs=3), rounds=3, seeds=2)
    for name in TABLES if given.tables else ():
        _, tables = tabular_data.load(given.tables, tabular_data.SOURCES[name])
        yield Case(name, partial(tabular_data.split, tables), "linear", ONE_MODEL, quick, rounds=15, seeds=5)


def run(case: Case, local_training: str, seed: int) -> list[float]:
    """The values of `COLUMNS`."""
    method, sites = replace(case.method, local_training=local_training), case.sites(seed)
    trains, tests = [site.train for site in sites], [site.test for site in sites]
    model = architecture(f"{case.model}/{'x'.join(map(str, trains[0].input_shape))}/{trains[0].classes}")
    initial, random = parse(model.initial_weights(seed), model.table), np.random.default_rng(seed)
    clients = [
        Local(client=client, round=1, architecture=model, shard=site, config=case.config, received=initial)
        for client, site in enumerate(sites)
    ]
    for number in range(1, case.rounds + 1):
        clients = [replace(one, config=replace(one.config, seed=int(random.integers(2**32)))) for one in clients]
        updates = together(map(method.work, clients))
        sent = tuple(
            Sent(
                client=one.client,
                samples=len(data),
                histogram=data.histogram(),
                received=one.received,
                tensors=update.sent,
            )
            for one, data, update in zip(clients, trains, updates, strict=True)
        )
        outputs = method.aggregate(gathered(number, model, trains, sent)).received
        clients = [
            replace(one, round=number + 1, received=output, kept=update.kept)
            for one, output, update in zip(clients, outputs, updates, strict=True)
        ]
    share = share_of_training(method.interpolation, case.rounds)
    post = [interpolated(update.start, update.model, share) for update in updates]
    served = [method.personal_model(one) for one in clients] if local_training == PLAIN else post
    scores, everybody = list(map(measure, served, tests)), concatenated(tests)
    return [
        np.mean([score.accuracy for score in map(measure, post, tests)]),
        np.mean([score.accuracy for score in scores]),
        np.mean([score.loss for score in scores]),
        calibration_error(served, tests),
        np.mean([measure(method.general_model(one), everybody).accuracy for one in clients]),
    ]


def calibration_error(models: Sequence[nn.Module], tests: Sequence[LabelledData]) -> float:
    outputs = np.concatenate([logits(model, test.inputs) for model, test in zip(models, tests, strict=True)])
    confidence = softmax(outputs, axis=1).max(axis=1)
    is_correct = outputs.argmax(axis=1) == np.concatenate([test.labels for test in tests])
    gaps, _ = np.histogram(confidence, bins=10, range=(0, 1), weights=confidence - is_correct)
    return float(np.abs(gaps).sum() / len(outputs))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--banking77", type=Path, nargs=2, help="training and test table with columns text and label")
    parser.add_argument("--cifar10", type=Path, help="folder or archive with train/CLASS/IMAGE and test/CLASS/IMAGE")
    parser.add_argument("--tables", type=Path, help="folder with the tables")
    given = parser.parse_args()
    print("| data |", " | ".join(COLUMNS), "|")
    for case in cases(given):
        plain, regularised = (
            np.transpose([run(case, variant, seed) for seed in range(1, case.seeds + 1)]) for variant in LOCAL_TRAININGS
        )
        cells = (
            f"{old.mean():.3f} / {new.mean():.3f} ({(new - old).mean():+.3f} ± {sem(new - old):.3f})"
            for old, new in zip(plain, regularised, strict=True)
        )
        print(f"| {case.name} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    with repeatable_torch(1):
        main()
