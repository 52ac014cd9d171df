"""Measure membership inference against DP-SGD models of four hospitals, and the accuracy that privacy costs.

    python -m benchmarks.privacy DATA

DATA is a folder with the four files `processed.*.data` of the UCI repository's heart disease data. Each repetition
holds out a new third of each hospital's patients. The attacker has the data of all patients and every revealed model.
Given one patient from the training set and one from outside it, the attacker must pick the first. Each epsilon is that
of full-batch DP-SGD for adding or removing one row. Newton's method is not attacked.

The attack uses likelihood ratios with shadow models (Carlini et al. 2022, "Membership inference attacks from first
principles"). Unlike the paper, it observes all parameters of all rounds, projected on the direction in which the
patient moves them, instead of the model's confidence. Thousands of small shadow models train in seconds, each from the
models that the hospital received in the real rounds. Some of them serve as targets, which simulates hundreds of
hospitals. For private models the direction is known without shadow models.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from math import ceil
from pathlib import Path
from statistics import mean, stdev
from time import process_time

import click
import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.functional import cross_entropy

from bflnode.fl.data.partition import subset
from bflnode.fl.data.samples import LabelledData, Shard, split_by_class
from bflnode.fl.dp.accounting import CLIP, cost_at, delta_for, right_picks
from bflnode.fl.dp.dp_sgd import Privacy, train_privately
from bflnode.fl.methods.dp_sgd import noise_multiplier
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import Reading
from bflnode.fl.tensors import arithmetic as aggregation
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import evaluate
from bflnode.fl.train.optimisers import EPSILON, FIRST_DECAY, SECOND_DECAY
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound

HOSPITALS = {"cleveland": 303, "hungarian": 294, "switzerland": 45, "va": 200}
"""Patients of each. Of Switzerland's 123 some are drawn, to have a small hospital."""

COLUMNS = (
    *("age", "sex", "pain", "pressure", "cholesterol", "sugar", "ecg"),
    *("rate", "angina", "depression", "slope", "vessels", "thal", "disease"),
)

SCHEMA = Schema.from_document(
    {
        "target": "disease",
        "clip": 5,
        "classes": {"healthy": [0], "ill": {"at_least": 1}},
        "columns": {
            "age": {"low": 0, "high": 120, "centre": 55, "scale": 10},
            "sex": {"levels": [0, 1]},
            "pain": {"levels": [1, 2, 3, 4]},
            "pressure": {"low": 50, "high": 300, "centre": 130, "scale": 20},
            "cholesterol": {"low": 50, "high": 900, "centre": 240, "scale": 50, "indicator": True},
            "sugar": {"levels": [0, 1]},
            "ecg": {"levels": [0, 1, 2]},
            "rate": {"low": 40, "high": 250, "centre": 140, "scale": 20},
            "angina": {"levels": [0, 1]},
            "depression": {"low": -5, "high": 10, "centre": 1, "scale": 1},
        },
    }
)
"""Without the three columns that are mostly empty outside of Cleveland."""

TEST_SHARE = 1 / 3

ROUNDS = 15

PRIVATE = TrainingConfig(epochs=1, learning_rate=0.3)
ORDINARY = TrainingConfig(epochs=5, batch_size=64, learning_rate=0.001)
"""What orders of tables have, with and without `epsilon`."""

EPSILONS = (0.5, 1, 2, 4, 8)

DECISION = "decision"

LAYERS = {"linear": (DECISION,), "mlp": ("representation.hidden", DECISION)}

SHRINKAGE = 1.0
"""What is added to every eigenvalue of the shadows' covariance, as a part of their mean."""

SHADOWS = {"linear": 6000, "mlp": 1000}
"""Of each hospital, where training is ordinary: as many as take about as long."""

PRIVATE_SHADOWS = 4000
"""Of each hospital, where it is private: nothing is learnt from them, so they say only how often guesses are right."""

LEARNT_FROM = 3 / 4
"""Share of the shadows that say in which direction a patient moves them."""


@dataclass(frozen=True, slots=True)
class Way:
    """A way to learn: a kind of model, and epsilon over all rounds; None for ordinary training."""

    kind: str
    epsilon: float | None

    @property
    def name(self) -> str:
        return f"{self.kind}, {'ordinary' if self.epsilon is None else f'epsilon {self.epsilon:g}'}"


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a way to learn gave: means over hospitals, and what the attacker got at each of them."""

    accuracy: float
    loss: float
    attacks: tuple["Attack", ...] = ()


@dataclass(frozen=True, slots=True)
class Attack:
    """How often an attacker tells who was trained on: of all patients, and of the tenth that is easiest to tell."""

    right: float
    right_of_exposed: float


def read_hospitals(folder: Path) -> list[LabelledData]:
    read = [read_table(folder / f"processed.{name}.data", Reading(names=COLUMNS)) for name in HOSPITALS]
    return [subset(encoded(table, SCHEMA), count, 1) for table, count in zip(read, HOSPITALS.values(), strict=True)]


def split(data: LabelledData, generator: np.random.Generator) -> Shard:
    trained, tested = split_by_class(data.labels, TEST_SHARE, generator)
    return Shard(data.take(trained), data.take(tested))


def learnt(
    way: Way,
    hospitals: Sequence[Shard],
    seed: int,
    shadows: int,
    *,
    private: TrainingConfig = PRIVATE,
    attacked: int | None = None,
) -> Outcome:
    """Learn in a network, and attack each hospital with so many shadows, or only the first ones."""
    chosen = _architecture(way.kind, hospitals[0])
    bases = [chosen.initial_weights(seed)]
    for number in range(ROUNDS):
        seeds = 1000 * seed + number
        sent = [_trained(way, chosen, bases[-1], shard, replace(private, seed=seeds)) for shard in hospitals]
        models = [parse(model, chosen.table) for model in sent]
        bases.append(serialize(aggregation.mean(models, [len(shard.train) for shard in hospitals])))
    found = [evaluate(chosen, bases[-1], shard.test, shard.train, is_fitted=True) for shard in hospitals]
    attacks = [
        Shadows(way, chosen, shard, shadows, seed).attacked(bases[:-1]) for shard in hospitals[:attacked] if shadows
    ]
    return Outcome(mean(one.accuracy for one in found), mean(one.loss for one in found), tuple(attacks))


def learnt_alone(hospitals: Sequence[Shard], seed: int) -> Outcome:
    """Learn as long without a network."""
    chosen = _architecture("linear", hospitals[0])
    config = replace(ORDINARY, epochs=ROUNDS * ORDINARY.epochs, seed=seed)
    models = [
        _trained_plainly(chosen, chosen.initial_weights(seed), shard, config, SiteTraining()) for shard in hospitals
    ]
    found = [evaluate(chosen, model, shard.test) for model, shard in zip(models, hospitals, strict=True)]
    return Outcome(mean(one.accuracy for one in found), mean(one.loss for one in found))


def _architecture(kind: str, shard: Shard) -> Architecture:
    shape = "x".join(map(str, shard.train.input_shape))
    return architecture(f"{kind}/{shape}/{shard.train.classes}")


def _trained_plainly(
    chosen: Architecture, base: bytes, shard: Shard, config: TrainingConfig, training: SiteTraining
) -> bytes:
    site = SiteRound(chosen, shard.train, config, training)
    return serialize(site.run(parse(base, chosen.table), site.test_on(shard.test)).trained)


def _trained(way: Way, chosen: Architecture, base: bytes, shard: Shard, private: TrainingConfig) -> bytes:
    if way.epsilon is None:
        config = replace(ORDINARY, seed=private.seed)
        return _trained_plainly(chosen, base, shard, config, SiteTraining(has_prior=True))
    noise = noise_multiplier(way.epsilon, len(shard.train), ROUNDS * private.epochs)
    return serialize(
        train_privately(chosen, base, shard, private, Privacy(noise, private.seed.to_bytes(8, "big"))).trained
    )


class Shadows:
    """Hospitals that have trained on others of the same patients, each on as many as the real one."""

    def __init__(self, way: Way, chosen: Architecture, shard: Shard, count: int, seed: int) -> None:
        self._way = way
        self._chosen = chosen
        self._inputs = torch.from_numpy(np.concatenate([shard.train.inputs, shard.test.inputs])).flatten(1)
        self._labels = torch.from_numpy(np.concatenate([shard.train.labels, shard.test.labels]))
        self._generator = torch.Generator().manual_seed(seed)
        drawn = torch.rand(count, len(self._labels), generator=self._generator).argsort(dim=1)
        self._members = drawn[:, : len(shard.train)]
        self._is_member = torch.zeros(drawn.shape).scatter_(1, self._members, 1.0)

    def attacked(self, bases: Sequence[bytes]) -> Attack:
        """What the attacker gets of hospitals that have revealed what they trained from these bases."""
        is_member = self._is_member.numpy() > 0
        with repeatable_torch(1):
            if self._way.epsilon is None:
                steps = torch.cat([self._ordinary_steps(self._vector(base)) for base in bases], dim=1)
                places, is_member = learnt_places(steps.numpy(), is_member)
            else:
                places = self._guessed(bases)
        ratios, is_member = likelihood_ratios(places, is_member)
        half, tenth = len(ratios) // 2, len(self._labels) // 10
        easy = np.argsort(_right_by_row(ratios[:half].T, is_member[:half].T))[-tenth:]
        return Attack(
            right=mean(_right_by_row(ratios, is_member)),
            right_of_exposed=mean(_right_by_row(ratios[half:, easy].T, is_member[half:, easy].T)),
        )

    def _vector(self, base: bytes) -> torch.Tensor:
        return torch.from_numpy(np.concatenate([own.ravel() for own in parse(base, self._chosen.table).values()]))

    def _guessed(self, bases: Sequence[bytes]) -> NDArray[np.float64]:
        """The best linear guess at who was trained on, from private models, (shadows, patients).

        A patient's gradient is the same whoever else is trained on, and the noise is normal and of known size. So
        nobody has to learn from shadows how a patient moves the models (this is Wiener's filter). Of the models only
        counts how far they lie along each gradient.
        """
        assert self._way.epsilon is not None
        count, size = self._members.shape
        alike = torch.zeros(len(self._labels), len(self._labels), dtype=torch.float64)
        for base in bases:
            each = self._vector(base).repeat(len(self._labels), 1)
            gradients = self._gradients(each, self._inputs[:, None], self._labels[:, None], torch.zeros(1, 1))
            gradients *= (CLIP / gradients.norm(dim=1, keepdim=True)).clamp(max=1)
            alike += (gradients @ gradients.T).double()
        noise = CLIP * noise_multiplier(self._way.epsilon, size, ROUNDS * PRIVATE.epochs)
        sizes, directions = torch.linalg.eigh(alike)
        drawn = torch.randn(count, len(sizes), generator=self._generator, dtype=torch.float64)
        along = self._is_member.double() @ alike + noise * drawn @ (directions * sizes.clamp(min=0).sqrt()).T
        share = size / len(self._labels)
        expected = alike + noise**2 / (share * (1 - share)) * torch.eye(len(sizes), dtype=torch.float64)
        return torch.linalg.solve(expected, along - along.mean(dim=0), left=False).numpy()

    def _ordinary_steps(self, base: torch.Tensor) -> torch.Tensor:
        """How far each goes from a base in a learning round, as `fl.train.site_round` trains, (shadows, parameters)."""
        models = base.repeat(len(self._members), 1)
        counts = [(self._labels[self._members] == label).sum(1) for label in range(self._chosen.classes)]
        priors = (torch.stack(counts, 1) / self._members.shape[1]).log()
        first, second, step = torch.zeros_like(models), torch.zeros_like(models), 0
        for _ in range(ORDINARY.epochs):
            order = torch.rand(self._members.shape, generator=self._generator).argsort(dim=1)
            for batch in self._members.gather(1, order).split(ORDINARY.batch_size, dim=1):
                step += 1
                gradients = self._gradients(models, self._inputs[batch], self._labels[batch], priors)
                first.lerp_(gradients, 1 - FIRST_DECAY)
                second.mul_(SECOND_DECAY).addcmul_(gradients, gradients, value=1 - SECOND_DECAY)
                scales = (second / (1 - SECOND_DECAY**step)).sqrt_().add_(EPSILON)
                models.addcdiv_(first, scales, value=-ORDINARY.learning_rate / (1 - FIRST_DECAY**step))
        return models - base

    def _gradients(
        self, models: torch.Tensor, inputs: torch.Tensor, labels: torch.Tensor, priors: torch.Tensor
    ) -> torch.Tensor:
        """Of each model for its own batch, (models, parameters)."""
        models, specs = models.detach().requires_grad_(), self._chosen.table.tensors
        parts = models.split([int(np.prod(spec.shape)) for spec in specs], dim=1)
        tensors = {spec.name: part.unflatten(1, spec.shape) for spec, part in zip(specs, parts, strict=True)}
        values = inputs
        for layer in LAYERS[self._way.kind]:
            values = torch.baddbmm(tensors[f"{layer}.bias"][:, None], values, tensors[f"{layer}.weight"].mT)
            values = values if layer == DECISION else values.relu()
        logits = (values + priors[:, None]).flatten(0, 1)
        loss = cross_entropy(logits, labels.flatten(), reduction="sum") / labels.shape[1]
        return torch.autograd.grad(loss, models)[0]


def learnt_places(
    steps: NDArray[np.float32], is_member: NDArray[np.bool_]
) -> tuple[NDArray[np.float64], NDArray[np.bool_]]:
    """How far shadows lie in the direction in which each patient moves them, which is learnt from others of them.

    Args:
        steps: (shadows, parameters of all rounds).
        is_member: (shadows, patients).

    Returns:
        Of the shadows that nothing was learnt from the places, and who was trained on: (shadows, patients).
    """
    learnt_from = round(len(steps) * LEARNT_FROM)
    centre, scale = steps[:learnt_from].mean(axis=0), steps[:learnt_from].std(axis=0)
    scaled = (steps - centre) / np.where(scale > 0, scale, 1)  # a value that all have moves nothing
    known = is_member[:learnt_from]
    directions = _regressed(scaled[:learnt_from].astype(np.float64), known - known.mean(axis=0))
    return scaled[learnt_from:] @ directions, is_member[learnt_from:]


def likelihood_ratios(
    places: NDArray[np.float64], is_member: NDArray[np.bool_]
) -> tuple[NDArray[np.float64], NDArray[np.bool_]]:
    """For each shadow that is attacked, and each patient, how much likelier its place is if it trained on the patient.

    Half of the shadows say how places are spread with and without a patient; the others are attacked.

    Args:
        places: (shadows, patients).
        is_member: (shadows, patients).

    Returns:
        The ratios' logarithms, and what is true of them: (shadows attacked, patients).
    """
    half = len(places) // 2
    measured, attacked, inside = places[:half], places[half:], is_member[:half]
    with_it, without = (np.where(side, measured, 0).sum(axis=0) / side.sum(axis=0) for side in (inside, ~inside))
    variance = np.where(inside, measured - with_it, measured - without).var(axis=0)
    return ((attacked - without) ** 2 - (attacked - with_it) ** 2) / (2 * variance), is_member[half:]


def _regressed(values: NDArray[np.float64], wanted: NDArray[np.float64]) -> NDArray[np.float64]:
    """Ridge regression, solved for the smaller one of samples and values."""
    count, size = values.shape
    products = values.T @ values if size < count else values @ values.T
    products[np.diag_indices(len(products))] += SHRINKAGE * np.trace(products) / size
    if size < count:
        return np.linalg.solve(products, values.T @ wanted)
    return values.T @ np.linalg.solve(products, wanted)


def _right_by_row(ratios: NDArray[np.float64], is_member: NDArray[np.bool_]) -> list[float]:
    """For each row, how often the larger one of two ratios is that of who was trained on."""
    ranks = (ratios.argsort(axis=1).argsort(axis=1) * is_member).sum(axis=1)
    members = is_member.sum(axis=1)
    found: list[float] = ((ranks - members * (members - 1) / 2) / (members * (~is_member).sum(axis=1))).tolist()
    return found


@click.command()
@click.argument("data", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--repetitions", default=20, show_default=True, help="Splits into training and test patients.")
@click.option("--attacks", default=1, show_default=True, help="In how many of them hospitals are attacked.")
@click.option("--private-only", is_flag=True, help="Skip ordinary training, whose attacks take longest.")
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Also write each split's results to this JSON file.",
)
def main(data: Path, *, repetitions: int, attacks: int, private_only: bool, output: Path | None) -> None:
    """Print each model's accuracy, and the attack's success rate at each hospital."""
    hospitals, started = read_hospitals(data), process_time()
    splits = [[split(own, np.random.default_rng(seed)) for own in hospitals] for seed in range(repetitions)]
    sizes = [len(shard.train) for shard in splits[0]]
    deltas = ", ".join(f"{delta_for(size, is_fixed=True):.2g}" for size in sizes)
    click.echo(f"Hospitals train on {', '.join(map(str, sizes))} patients, with delta {deltas}.\n")
    click.echo("| | accuracy | log loss | right in 100 cases | most exposed tenth | at most |")
    click.echo("|---|---|---|---|---|---|")
    alone = "linear, each hospital alone"
    outcomes = {alone: [learnt_alone(own, seed) for seed, own in enumerate(splits)]}
    show(alone, outcomes[alone], "")
    kinds = (
        (kind, epsilon) for kind in LAYERS for epsilon in (None, *reversed(EPSILONS)) if epsilon or not private_only
    )
    for way in (Way(kind, epsilon) for kind, epsilon in kinds if kind == "linear" or epsilon in (None, 2)):
        count = SHADOWS[way.kind] if way.epsilon is None else PRIVATE_SHADOWS
        found = [learnt(way, own, seed, count if seed < attacks else 0) for seed, own in enumerate(splits)]
        show(way.name, found, most_right(way, min(sizes)))
        outcomes[way.name] = found
    if output:
        output.write_text(json.dumps(outcomes, default=asdict, indent=1))
    click.echo(f"\n{process_time() - started:.0f} s of a processor")


def most_right(way: Way, samples: int) -> str:
    """In how many of 100 cases any attacker can be right."""
    return (
        ""
        if way.epsilon is None
        else str(ceil(100 * right_picks(cost_at(way.epsilon, delta_for(samples, is_fixed=True)))))
    )


def show(name: str, found: Sequence[Outcome], most: str) -> None:
    """Print a row: means and spread over splits, and the attacks."""
    spreads = (
        f"{mean(values):.3f} ± {stdev(values):.3f}"
        for values in ([one.accuracy for one in found], [one.loss for one in found])
    )
    attacks = list(zip(*(one.attacks for one in found if one.attacks), strict=True))
    right = " ".join(f"{100 * mean(one.right for one in own):.0f}" for own in attacks)
    exposed = " ".join(f"{100 * mean(one.right_of_exposed for one in own):.0f}" for own in attacks)
    click.echo(f"| {name} | {' | '.join(spreads)} | {right} | {exposed} | {most} |")


if __name__ == "__main__":
    main()
