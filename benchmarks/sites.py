"""Compare the gradient solver for tables with local-only and centralised training.

    python benchmarks/sites.py hospitals FOLDER    the heart disease data of UCI: https://doi.org/10.24432/C52P4X
    python benchmarks/sites.py few FOLDER          the same, one hospital at a time with few patients, or only ill ones
    python benchmarks/sites.py flamby FOLDER       the same, with the columns, patients and split of FLamby
    python benchmarks/sites.py penguins FILE       penguins.csv of the R package palmerpenguins

This measures `solver = "gradient"`, which is not the default; `tabular_defaults` measures the default. "The network" is
logistic regression with 15 rounds of DP-SGD at epsilon 2 and delta 1e-5, then local fine-tuning. The local-only
baseline has neither other sites nor noise. Unlike a node, the benchmark uses exact counts and stratified splits (seeds
from 0), with a third of each class for testing. It prints the mean ± standard deviation over splits.

The heart data (Janosi, Steinbrunn, Pfisterer and Detrano 1988; CC BY 4.0) has 303, 294, 123 and 200 patients from
Cleveland, Budapest, Zurich and Long Beach. Zurich's test set has only three healthy patients, so its AUC is unreliable.
Recorded results, as federated minus local-only, averaged over the hospitals:

                                    accuracy       AUC
    all patients, 20 splits         +.004 ± .011   -.008 ± .027
    40 patients, 10 splits          +.016 ± .013   +.011 ± .035
    10 patients, 10 splits          +.033 ± .025   +.081 ± .073
    only ill patients, 10 splits    +.000 ± .000   +.066 ± .037

With all patients, the centralised baseline does not beat local-only training either. A hospital with only ill patients
learns to rank patients, but still predicts "ill" for everybody, because its label prior has no other class.

With `--edition 3`, which adds less noise: on FLamby's single split, its best methods reach an accuracy of .822 ± .017,
bflnode .814 ± .004 and local-only training .780; on 20 other splits bflnode ties with local-only training. On the
penguins of all three islands (Gorman, Williams and Fraser 2014, CC0), local-only models reach .60 to .81, the global
model .958 ± .019 and the centralised baseline .977 ± .013 (20 splits).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from math import nan
from pathlib import Path
from statistics import fmean, stdev
from time import process_time

import click
import numpy as np
from sklearn.model_selection import train_test_split
from torch import nn

from bflnode.consensus.rounds.clustering import cluster
from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.data.samples import LabelledData, Shard, split_by_class
from bflnode.fl.methods.method import Gathered, Local, Sent
from bflnode.fl.methods.registry import make_method
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.fl.tables.sites import common_schema, parted
from bflnode.fl.tables.values.table import Reading, Table
from bflnode.fl.tensors.weights import Tensors, parse
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import measure

HOSPITALS = {"Cleveland": "cleveland", "Budapest": "hungarian", "Zurich": "switzerland", "Long Beach": "va"}

COLUMNS = (
    *("age", "sex", "pain", "pressure", "cholesterol", "sugar", "ecg", "pulse", "angina", "depression"),
    *("slope", "vessels", "thal", "diagnosis"),
)

OF_FLAMBY = COLUMNS[:10]
"""Whoever lacks one of them is left out, and so are the other columns."""

SCHEMA = Path(__file__).parent.parent / "examples" / "hospitals" / "schema.toml"

PUBLISHED_SPLIT = 43
"""The seed of FLamby's."""

TEST_SHARE = 1 / 3

ROUNDS = 15

ORDINARY = TrainingConfig(epochs=1, batch_size=16, learning_rate=0.01)
"""As in examples/experiments/hospitals.toml."""

NO_NOISE = {"epsilon": 1e6}


@dataclass(frozen=True, slots=True)
class Way:
    """A way to learn: a method of experiments, and who learns together."""

    method: str
    settings: Mapping[str, object] = field(default_factory=dict)
    is_alone: bool = False
    is_in_one_place: bool = False


NETWORK, ALONE, FREQUENT = "the network", "training alone", "most frequent class"

WAYS = {
    NETWORK: Way("private", {"edition": 4}),
    "the network, without privacy": Way("private", NO_NOISE),
    "the network, `prior-rows`": Way("prior-rows"),
    ALONE: Way("private", NO_NOISE, is_alone=True),
    "training alone, with Adam": Way("fedavg", is_alone=True),
    "one model for all: FedAvg": Way("fedavg"),
    "all data in one place": Way("fedavg", is_in_one_place=True),
}


@dataclass(frozen=True, slots=True)
class Measured:
    """What was measured at a site."""

    accuracy: float
    auc: float
    loss: float


METRICS: Mapping[str, Callable[[Measured], float]] = {
    "accuracy": lambda one: one.accuracy,
    "AUC": lambda one: one.auc,
    "log loss": lambda one: one.loss,
}


def models(way: Way, sites: Sequence[LabelledData], seed: int) -> list[tuple[nn.Module, nn.Module]]:
    """What predicts at each site after the last round: for its own samples, and for everybody's."""
    if way.is_in_one_place:
        inputs, labels = (np.concatenate([getattr(own, name) for own in sites]) for name in ("inputs", "labels"))
        return models(
            replace(way, is_in_one_place=False), [LabelledData(inputs, labels, sites[0].class_names)], seed
        ) * len(sites)
    if way.is_alone:
        return list(chain(*(models(replace(way, is_alone=False), [own], seed) for own in sites)))
    method = make_method(way.method, way.settings)
    chosen = architecture(f"linear/1x1x{sites[0].input_shape[-1]}/{sites[0].classes}")
    received: list[Tensors] = [parse(chosen.initial_weights(seed), chosen.table)] * len(sites)
    kept: list[Tensors] = [{}] * len(sites)

    def locals_in(number: int) -> list[Local]:
        return [
            Local(
                client=client,
                round=number,
                rounds=ROUNDS,
                architecture=chosen,
                shard=Shard(own, own),
                config=replace(ORDINARY, seed=(seed * ROUNDS + number) * len(sites) + client),
                received=received[client],
                kept=kept[client],
            )
            for client, own in enumerate(sites)
        ]

    for number in range(1, ROUNDS + 1):
        updates = [method.train(local) for local in locals_in(number)]
        kept = [update.kept for update in updates]
        sent = tuple(
            Sent(
                client=client,
                samples=len(own),
                histogram=own.histogram(),
                received=received[client],
                tensors=updates[client].sent,
            )
            for client, own in enumerate(sites)
        )
        received = list(method.aggregate(gathered(number, chosen, sites, sent)).received)
    return [(method.personal_model(local), method.general_model(local)) for local in locals_in(ROUNDS + 1)]


def gathered(number: int, chosen: Architecture, sites: Sequence[LabelledData], sent: tuple[Sent, ...]) -> Gathered:
    """What the aggregator has."""
    return Gathered(
        round=number,
        seed=0,
        architecture=chosen,
        clients=len(sites),
        sent=sent,
        probe=sites[0],
        cluster=lambda matrix, clusters: cluster(matrix.astype(np.int64), clusters),
        combine=RobustRule(),
    )


def measured(module: nn.Module, data: LabelledData) -> Measured:
    """Of a model on test data."""
    found = measure(module, data)
    return Measured(found.accuracy, nan if found.auc is None else found.auc, found.loss)


def frequent(train: LabelledData, test: LabelledData) -> Measured:
    """Of who expects each class as often as in training."""
    shares = (np.array(train.histogram()) + 0.5) / (len(train) + train.classes / 2)
    return Measured(float((test.labels == shares.argmax()).mean()), 0.5, float(-np.log(shares[test.labels]).mean()))


def split(sites: Iterable[LabelledData], seed: int) -> list[Shard]:
    """Some of each site's samples for testing."""
    parts = [(own, split_by_class(own.labels, TEST_SHARE, np.random.default_rng(seed))) for own in sites]
    return [Shard(own.take(train), own.take(test)) for own, (train, test) in parts]


def show(names: Sequence[str], found: Mapping[str, Sequence[Sequence[Measured]]]) -> None:
    """A table for each metric: ways by site; their mean, and what it is above that of training alone."""
    for metric, value in METRICS.items():
        click.echo(f"\n| {metric} | {' | '.join(names)} | mean | minus alone |\n{'|---' * (len(names) + 3)}|")
        means = {way: [fmean(map(value, run)) for run in runs] for way, runs in found.items()}
        for way, runs in found.items():
            cells = [spread([value(run[place]) for run in runs]) for place in range(len(names))]
            pairs = [own - alone for own, alone in zip(means[way], means[ALONE], strict=True)]
            click.echo(f"| {way} | {' | '.join(cells)} | {spread(means[way])} | {spread(pairs, '+.3f')} |")


def spread(values: Sequence[float], shape: str = ".3f") -> str:
    """Mean ± standard deviation; of those that could be measured."""
    values = [value for value in values if value == value]
    return f"{fmean(values):{shape}} ± {stdev(values):.3f}" if len(values) > 1 else "-"


def compare(ways: Mapping[str, Way], splits: Iterable[Sequence[Shard]]) -> dict[str, list[list[Measured]]]:
    """By way, split and site."""
    found: dict[str, list[list[Measured]]] = {name: [] for name in (*ways, FREQUENT)}
    for seed, sites in enumerate(splits):
        train = [own.train for own in sites]
        for name, way in ways.items():
            predicting = zip(models(way, train, seed), sites, strict=True)
            found[name].append([measured(personal, own.test) for (personal, _), own in predicting])
        found[FREQUENT].append([frequent(own.train, own.test) for own in sites])
    return found


def tables_in(folder: Path) -> dict[str, Table]:
    """The hospitals' tables."""
    return {
        name: read_table(folder / f"processed.{file}.data", Reading(names=COLUMNS)) for name, file in HOSPITALS.items()
    }


@click.group()
@click.option("--edition", default=4, show_default=True, help="Consensus edition whose noise and delta are used.")
def main(edition: int) -> None:
    """Compare ways to learn from tables of several sites."""
    WAYS[NETWORK] = Way("private", {"edition": edition})


folder_argument = click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
splits_option = click.option("--splits", default=20, show_default=True, help="Random splits into training and test.")


@main.command()
@folder_argument
@splits_option
def hospitals(folder: Path, splits: int) -> None:
    """Four hospitals, all patients and columns."""
    data = [encoded(table, read_schema(SCHEMA)) for table in tables_in(folder).values()]
    show(list(HOSPITALS), compare(WAYS, (split(data, seed) for seed in range(splits))))


@main.command()
@folder_argument
@splits_option
def few(folder: Path, splits: int) -> None:
    """One hospital at a time has few patients, or none who is healthy; the others have all."""
    data = [encoded(table, read_schema(SCHEMA)) for table in tables_in(folder).values()]
    ways = {name: WAYS[name] for name in (NETWORK, ALONE, "training alone, with Adam")}
    for title, chosen in ((f"{count} patients", count) for count in (10, 40)):
        cut(title, data, ways, splits, lambda own, draw, count=chosen: draw.permutation(len(own))[:count])
    cut("only ill ones", data, ways, splits, lambda own, _: np.flatnonzero(own.labels == 1))


def cut(
    title: str,
    data: Sequence[LabelledData],
    ways: Mapping[str, Way],
    splits: int,
    chosen: Callable[[LabelledData, np.random.Generator], np.ndarray],
) -> None:
    """Compare what each site gets that trains on the chosen samples alone, while the others have all of theirs."""
    found: dict[str, list[list[Measured]]] = {name: [[] for _ in range(splits)] for name in (*ways, FREQUENT)}
    for seed in range(splits):
        sites = split(data, seed)
        for place, own in enumerate(sites):
            less = own.train.take(chosen(own.train, np.random.default_rng(seed)))
            changed = [*sites[:place], Shard(less, own.test), *sites[place + 1 :]]
            for name, way in ways.items():
                train = [less] if way.is_alone else [other.train for other in changed]
                personal, _ = models(way, train, seed)[0 if way.is_alone else place]
                found[name][seed].append(measured(personal, own.test))
            found[FREQUENT][seed].append(frequent(less, own.test))
    click.echo(f"\nOne hospital at a time has {title}:")
    show(list(HOSPITALS), found)


@main.command()
@folder_argument
@splits_option
def flamby(folder: Path, splits: int) -> None:
    """What FLamby (github.com/owkin/FLamby) has as Fed-Heart-Disease: on its own split, and on others.

    FLamby's own figures are those of three runs: `new_results/heart_seed42.csv`, `results/heart_seed45.csv` and
    `results/heart_seed46.csv` there.
    """
    whole = read_schema(SCHEMA)
    schema = replace(whole, columns=tuple(column for column in whole.columns if column.name in OF_FLAMBY))
    data = [encoded(complete(table), schema) for table in tables_in(folder).values()]
    for title, seeds in (("its split, five times", [PUBLISHED_SPLIT] * 5), ("other splits", range(splits))):
        click.echo(f"\nOn {title}:")
        show(list(HOSPITALS), compare(WAYS, ([as_flamby(own, seed) for own in data] for seed in seeds)))


def complete(table: Table) -> Table:
    """The rows that have all of FLamby's columns."""
    numbers = [table.column(name).numbers for name in OF_FLAMBY]
    return table.rows_where(~np.isnan(np.column_stack([own for own in numbers if own is not None])).any(axis=1))


def as_flamby(data: LabelledData, seed: int) -> Shard:
    """Split a hospital as it does."""
    labels = data.labels if min(data.histogram()) > 2 else None
    parts = train_test_split(
        np.arange(len(data)), test_size=1 - 0.66, train_size=0.66, random_state=seed, stratify=labels
    )
    return Shard(*(data.take(part) for part in parts))


@main.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@splits_option
def penguins(file: Path, splits: int) -> None:
    """Three islands, none of which has all species: how many penguins of all islands does each island's model know?"""
    tables = parted(read_table(file), "island")
    schema: Schema = common_schema(list(tables.values()), "species")
    data = [encoded(table, schema) for table in tables.values()]
    click.echo(f"\n| accuracy on all islands | {' | '.join(tables)} |\n{'|---' * (len(tables) + 1)}|")
    for name, way in WAYS.items():
        found = []
        for seed in range(splits):
            sites = split(data, seed)
            general = [model for _, model in models(way, [own.train for own in sites], seed)]
            found.append([fmean(measured(model, own.test).accuracy for own in sites) for model in general])
        click.echo(f"| {name} | {' | '.join(map(spread, zip(*found, strict=True)))} |")


if __name__ == "__main__":
    started = process_time()
    with repeatable_torch(threads=1):
        main(standalone_mode=False)
    click.echo(f"\n{process_time() - started:.0f} s of a processor")
