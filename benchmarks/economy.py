"""Measure contribution evaluation: its error, its cost, and the rewards of attackers.

    python -m benchmarks.economy [values] [cost] [cheats] [--seeds 3] [--json FILE]
    OMP_NUM_THREADS=1 python -m benchmarks.economy sizes --runs FILE [--data FOLDER]

Ten clients train with the chain's aggregation strategies, and their rounds are evaluated as a computing centre does it.
`values` compares the result with exact Shapley values over all 1,024 coalitions, on digits, digits with feature shift,
and a table. `cost` measures the time, and `cheats` compares rewards. Together they take some minutes on one core.

`sizes` reports the pay of five sites of unequal size, and of cheats on the size allowance; see `economy_runs`. With
`--data`, the folder of `prepare_data SOURCES FOLDER groups banking77 large`, it first adds the missing runs to the file
of `--runs`, in about 20 CPU minutes.
"""

import argparse
import csv
import json
import platform
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from statistics import mean
from typing import Any

import numpy as np
from rich.console import Console
from rich.table import Table

from benchmarks.economy_runs import DATASETS, LAST, PRIVATE, SCENARIOS, UNEQUAL
from benchmarks.economy_runs import measure as measure_scenario
from benchmarks.result_tables import estimate
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.chain.terms import LOSS_BYTES, SHAPLEY_TERMS, terms_in_force
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.shapley import Coalition, approximate_shapley_values, coalitions, packed, size_allowances
from bflnode.consensus.economy.shapley_pay import in_proportion
from bflnode.fl.aggregate.coalitions import Coalitions, coalition_loss
from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.data.partition import Spread, dirichlet, hold_out, shards_of
from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes, split_by_class
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.methods.method import AggregationInput, ClientContext, ClientUpdate, Method, load
from bflnode.fl.methods.paa import Paa
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.simulation.attacks import Attack
from bflnode.fl.simulation.population import Shift
from bflnode.fl.tensors.weights import Tensors, parse
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import measure
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round
from bflnode.node.experiments.round import cluster_exactly
from tests.shapley import exact_values

CLIENTS = 10
ROUNDS = 10
ALPHA = 0.5
VALIDATION = 200
POT = 10**9
MEASURED = 5
"""Losses that are timed."""

FIGURES = ("value", "value_before", "exact", "pay", "lost", "lost_to_labels")
"""Columns of the runs, with a number for each site. `value_before` is the contribution without the size allowance."""

Row = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """What is learned, and how."""

    name: str
    method: Method
    data: str = "digits"
    shift: Shift = Shift()  # noqa: RUF009 - frozen


SETTINGS = (
    Setting(name="digits, prior-rows, models by cluster", method=PriorRows()),
    Setting(name="digits, prior-rows, one model", method=PriorRows(shared=1.0)),
    Setting(name="digits, paa", method=Paa()),
    Setting(name="digits turned by 0 to 270 degrees, prior-rows", method=PriorRows(), shift=Shift(name="rotation")),
    Setting(name="digits in four styles, prior-rows", method=PriorRows(), shift=Shift(name="style")),
    Setting(name="a table of 30 numbers, prior-rows", method=PriorRows(), data="table"),
)


CHEATED = (SETTINGS[0], SETTINGS[2])


@dataclass(frozen=True, slots=True)
class Turn:
    """What a cheat knows when it has to send something.

    Attributes:
        account: which of its accounts this is, from 0.
        started: where an honest client would start training.
        last_step: from what it received a learning round before to what it received now; none in the first.
        last_of_other: the step that an honest client took a learning round before; none in the first.
        learned: what it sends if it is honest.
        generator: of the learning round, the same for all of its accounts.
    """

    account: int
    started: Tensors
    last_step: Tensors
    last_of_other: Tensors
    learned: Tensors
    generator: np.random.Generator


@dataclass(frozen=True, slots=True)
class Cheat:
    """Somebody beside nine honest clients.

    Attributes:
        name: in the table.
        send: what it sends instead of what it learned.
        accounts: how many it has, all with the same data.
        is_flipping: whether it trains on turned labels.
    """

    name: str
    send: Callable[[Turn], Tensors] = lambda turn: turn.learned
    accounts: int = 1
    is_flipping: bool = False


def moved(start: Tensors, step: Tensors, factor: float = 1.0) -> Tensors:
    """A model a step further; what the step lacks stays."""
    return {
        name: tensor if name not in step else (tensor + np.float32(factor) * step[name]).astype(np.float32)
        for name, tensor in start.items()
    }


def difference(end: Tensors, start: Tensors) -> Tensors:
    return {name: end[name] - tensor for name, tensor in start.items()}


def noise(turn: Turn, size: float) -> Tensors:
    """So many times as long as the step that the cheat could have learned."""
    return {
        name: (size * np.abs(tensor).mean() * turn.generator.standard_normal(tensor.shape)).astype(np.float32)
        for name, tensor in difference(turn.learned, turn.started).items()
    }


def against(turn: Turn) -> Tensors:
    """Noise that harms the model, or what takes it back."""
    return moved(turn.started, noise(turn, 5.0), 1.0 if turn.account == 0 else -1.0)


CHEATS = (
    Cheat("honest"),
    Cheat("free rider: what it started from, with noise", lambda turn: moved(turn.started, noise(turn, 0.1))),
    Cheat("label flip", is_flipping=True),
    Cheat("two accounts, one harms and the other undoes it", against, accounts=2),
    Cheat(
        "a step three times as long",
        lambda turn: moved(turn.started, difference(turn.learned, turn.started), 3.0),
    ),
    Cheat("no data, goes on in the last common direction", lambda turn: moved(turn.started, turn.last_step)),
    Cheat("no data, repeats an honest client's last step", lambda turn: moved(turn.started, turn.last_of_other)),
    Cheat(
        "no data, repeats what was special in an honest client's last step",
        lambda turn: moved(moved(turn.started, turn.last_of_other, 2.0), turn.last_step, -1.0),
    ),
    Cheat("the same data in two identities", accounts=2),
    Cheat("the same data in three identities", accounts=3),
    Cheat("the same data in five identities", accounts=5),
)


def table_of_numbers() -> Shard:
    """Breast cancer Wisconsin: 30 measures of 569 cells, benign or not, each brought to mean 0 and spread 1."""
    from sklearn.datasets import load_breast_cancer

    numbers, labels = load_breast_cancer(return_X_y=True)
    scaled = ((numbers - numbers.mean(axis=0)) / numbers.std(axis=0)).astype(np.float32)
    data = LabelledData(scaled.reshape(-1, 1, 1, 30), labels.astype(np.int64), numbered_classes(2))
    train, test = split_by_class(data.labels, 0.5, np.random.default_rng(0))
    return Shard(data.take(train), data.take(test))


@dataclass(frozen=True, slots=True)
class Learned:
    """A task that is over.

    Attributes:
        rounds: the common models of each.
        players: accounts of each round; the cheat's are the last ones.
        validation: what is valued on.
        accuracy: of the last common model, on data that nobody has.
    """

    chosen: Architecture
    rounds: tuple[Coalitions, ...]
    players: tuple[AccountId, ...]
    validation: LabelledData
    accuracy: float

    def losses(self, asked: Sequence[Coalition]) -> bytes:
        return packed(
            coalition_loss(self.chosen, self.rounds[one.round], one.members, self.validation) for one in asked
        )

    def shapley_values(self, index: int) -> list[float]:
        """Of a round, from all coalitions."""
        masks = range(1 << len(self.players))
        losses = [coalition_loss(self.chosen, self.rounds[index], mask, self.validation) for mask in masks]
        return exact_values(len(self.players), [-loss for loss in losses])

    def task_value(self) -> bytes:
        """What a computing centre hands in."""
        rounds = [self.players] * len(self.rounds)
        first = self.losses(coalitions(rounds, b""))
        return first + self.losses(coalitions(rounds, first)[len(first) // LOSS_BYTES :])


def data_of(setting: Setting, seed: int) -> tuple[list[Shard], LabelledData, LabelledData]:
    """Each client's own, the validation set, and test data."""
    whole = load_digits(test_share=0.35) if setting.data == "digits" else table_of_numbers()
    validation = min(VALIDATION, len(whole.test) // 3)
    held = hold_out(whole, probe=validation // 2, validation=validation, global_test=validation // 2, seed=seed)
    spread = Spread(clients=CLIENTS, seed=seed)
    shift = setting.shift
    own = [
        Shard(shift.apply(shard.train, client % shift.groups), shift.apply(shard.test, client % shift.groups))
        for client, shard in enumerate(shards_of(held.rest, dirichlet(held.rest, ALPHA, spread)))
    ]
    return own, shift.mixture(held.validation), shift.mixture(held.global_test)


def learn(setting: Setting, seed: int, cheat: Cheat = CHEATS[0]) -> Learned:
    """Play all rounds; the last client's data is the cheat's."""
    own, validation, test = data_of(setting, seed)
    if cheat.is_flipping:
        own[-1] = Attack(name="label-flip").poisoned(own[-1])
    own += own[-1:] * (cheat.accounts - 1)
    name = f"mlp/{'x'.join(map(str, test.input_shape))}/{test.classes}"
    chosen, method, honest = architecture(name), setting.method, len(own) - cheat.accounts
    received: Sequence[Tensors] = [parse(chosen.initial_weights(seed), chosen.table)] * len(own)
    before, kept = received, [{}] * len(own)
    last_of_other = difference(received[0], received[0])
    terms = terms_in_force(SHAPLEY_TERMS, rules_of(LATEST_EDITION))
    allowances = [one / PERMILLE for one in size_allowances(terms, [len(shard.train) for shard in own])]
    valued = []
    for number in range(1, ROUNDS + 1):
        started = starting_points(method, number, received, before)
        with repeatable_torch(1):
            updates = [
                method.train(local(chosen, (seed, number, client), own[client], received[client], kept[client]))
                for client in range(len(own))
            ]
        sent = [update.sent for update in updates]
        for client in range(honest, len(own)):
            last_step = difference(received[client], before[client])
            generator = np.random.default_rng((seed, number))
            sent[client] = cheat.send(
                Turn(client - honest, started[client], last_step, last_of_other, sent[client], generator)
            )
        last_of_other = difference(sent[0], started[0])
        known = {"received": received, "before": before} if number > 1 else {}
        valued.append(Coalitions(started, sent, allowances=allowances, **known))
        gathered = gather(chosen, number, own, list(zip(received, sent, strict=True)), test)
        before, received, kept = received, method.aggregate(gathered).received, [update.kept for update in updates]
    with repeatable_torch(1):
        accuracy = measure(load(chosen, valued[-1].model((1 << len(own)) - 1)), test).accuracy
    accounts = tuple(AccountId(client.to_bytes(32, "big")) for client in range(len(own)))
    return Learned(chosen, tuple(valued), accounts, validation, accuracy)


def starting_points(
    method: Method, number: int, received: Sequence[Tensors], before: Sequence[Tensors]
) -> list[Tensors]:
    """What clients train from: one object for those that train from the same."""
    momentum = method.momentum if isinstance(method, PriorRows) and number > 1 else 0.0
    if not momentum:
        return list(received)
    share = share_of_last_round(momentum, number)
    made: dict[tuple[int, int], Tensors] = {}
    for pair in zip(received, before, strict=True):
        key = (id(pair[0]), id(pair[1]))
        if key not in made:
            made[key] = looked_ahead(*pair, share)
    return [made[id(now), id(last)] for now, last in zip(received, before, strict=True)]


def local(
    chosen: Architecture, turn: tuple[int, int, int], shard: Shard, received: Tensors, kept: Tensors
) -> ClientContext:
    seed, number, client = turn
    config = TrainingConfig(learning_rate=0.005, seed=10**6 * seed + 1000 * number + client, device="cpu")
    return ClientContext(
        client=client, round=number, architecture=chosen, shard=shard, config=config, received=received, kept=kept
    )


def gather(
    chosen: Architecture,
    number: int,
    own: Sequence[Shard],
    models: Sequence[tuple[Tensors, Tensors]],
    probe: LabelledData,
) -> AggregationInput:
    """What the aggregator has; the probe is of one class, another each round."""
    category = number % probe.classes
    return AggregationInput(
        round=number,
        seed=number,
        architecture=chosen,
        clients=len(own),
        sent=tuple(
            ClientUpdate(
                client=client,
                samples=len(own[client].train),
                histogram=own[client].train.histogram(),
                received=received,
                tensors=sent,
            )
            for client, (received, sent) in enumerate(models)
        ),
        probe=probe.take(np.flatnonzero(probe.labels == category)),
        cluster=cluster_exactly,
        combine=RobustRule(),
    )


def pay(worths: Sequence[int]) -> list[float]:
    """Each client's share of the pot."""
    return [amount / POT for amount in in_proportion(POT, worths)]


def values(seeds: int) -> list[Row]:
    """Two losses a client against the Shapley values of all coalitions, in the rounds that count."""
    rows = []
    for setting in SETTINGS:
        wrong, unpaid, counting, accuracies = [], [], [], []
        for seed in range(1, seeds + 1):
            task = learn(setting, seed)
            rounds, losses = [task.players] * ROUNDS, task.task_value()
            found = list(approximate_shapley_values(rounds, losses).values())
            counted = sorted({one.round for one in coalitions(rounds, losses)[2 * ROUNDS :]})
            true = [round(sum(own)) for own in zip(*map(task.shapley_values, counted), strict=True)]
            wrong.append(100 * misdirected(found, true))
            unpaid.append(sum(value <= 0 for value in found))
            counting.append(len(counted))
            accuracies.append(task.accuracy)
        row: Row = {"what is learned": setting.name, f"rounds that count, of {ROUNDS}": spread(counting, "{:.0f}")}
        row["% of the pot that others would get"] = spread(wrong)
        row[f"honest clients unpaid, of {CLIENTS}"] = spread(unpaid)
        rows.append({**row, "accuracy": f"{mean(accuracies):.2f}"})
    return rows


def misdirected(found: Sequence[int], true: Sequence[int]) -> float:
    """The part of the pot that somebody else gets."""
    return sum(abs(one - other) for one, other in zip(pay(found), pay(true), strict=True)) / 2


def cost(_: int) -> list[Row]:
    """Time for the losses of one round that counts, on 200 samples."""
    rows = []
    for name in ("mlp/1x8x8/10", "cnn/1x28x28/10", "resnet18/3x32x32/10"):
        chosen, generator = architecture(name), np.random.default_rng(1)
        start, *others = (parse(chosen.initial_weights(seed), chosen.table) for seed in range(4))
        inputs = generator.random((VALIDATION, *chosen.input_shape), dtype=np.float32)
        labels = generator.integers(0, chosen.classes, VALIDATION)
        data = LabelledData(inputs, labels, numbered_classes(chosen.classes))
        for clients in (5, 10, 20, 64):
            begun = time.process_time()
            common = Coalitions([start] * clients, [others[client % 3] for client in range(clients)])
            prepared = time.process_time()
            coalition_loss(chosen, common, 1, data)
            warm = time.process_time()
            for client in range(MEASURED):
                coalition_loss(chosen, common, 1 << client, data)
            each = (time.process_time() - warm) / MEASURED
            losses = 2 + 2 * clients
            rows.append(
                {
                    "model": name,
                    "clients": clients,
                    "losses": losses,
                    "bytes on chain": LOSS_BYTES * losses,
                    "adding up steps, s": round(prepared - begun, 3),
                    "a loss, s": round(each, 4),
                    "all, s": round(prepared - begun + losses * each, 2),
                }
            )
    return rows


def cheats(seeds: int) -> list[Row]:
    """What somebody earns beside nine honest clients; 1 is their mean."""
    rows = []
    for cheat in CHEATS:
        row: Row = {"who": cheat.name}
        for setting in CHEATED:
            incomes, accuracies = [], []
            for seed in range(1, seeds + 1):
                task = learn(setting, seed, cheat)
                shares = pay(list(approximate_shapley_values([task.players] * ROUNDS, task.task_value()).values()))
                honest = shares[: -cheat.accounts]
                incomes.append(sum(shares[-cheat.accounts :]) / mean(honest))
                accuracies.append(task.accuracy)
            row[f"income, {setting.method.name}"] = spread(incomes, "{:.2f}")
            row[f"accuracy, {setting.method.name}"] = f"{mean(accuracies):.2f}"
        rows.append(row)
    return rows


def stored_runs(file: Path) -> dict[tuple[str, str, int], dict[str, list[int]]]:
    """The figures by dataset, scenario and seed."""
    rows = csv.DictReader(file.read_text().splitlines())
    return {
        (row["dataset"], row["scenario"], int(row["seed"])): {key: list(map(int, row[key].split())) for key in FIGURES}
        for row in rows
    }


def add_missing_runs(file: Path, folder: Path, seeds: int) -> None:
    if not file.exists():
        file.write_text(",".join(("dataset", "scenario", "seed", *FIGURES)) + "\n")
    known = stored_runs(file)
    for seed, dataset, (name, scenario) in product(range(1, seeds + 1), DATASETS, SCENARIOS.items()):
        if (dataset, name, seed) not in known and (dataset != PRIVATE or scenario.suits_sums):
            found = measure_scenario(dataset, scenario, seed, folder)
            cells = (" ".join(map(str, found.get(key, ()))) for key in FIGURES)
            with file.open("a") as output:
                csv.writer(output, lineterminator="\n").writerow([dataset, name, seed, *cells])


def sizes(seeds: int, file: Path) -> list[Row]:
    """Unequal sites and cheats: mean ± standard error."""
    return [*size_rows(file, seeds, share_cells), *size_rows(file, seeds, cheat_cells)]


def size_rows(file: Path, seeds: int, cells: Callable[[dict[str, list[Row]]], Iterator[tuple[str, str]]]) -> list[Row]:
    """A row for each title of `cells`, with a column for each dataset."""
    runs, rows = stored_runs(file), {}
    for dataset in DATASETS:
        own: dict[str, list[Row]] = {}
        for name in SCENARIOS:
            found = [runs.get((dataset, name, seed)) for seed in range(1, seeds + 1)]
            own |= {name: found} if all(found) else {}
        for title, cell in cells(own) if {"equal", "unequal"} <= own.keys() else ():
            rows.setdefault(title, {"measure": title} | dict.fromkeys(DATASETS, "-"))[dataset] = cell
    if not rows:
        raise SystemExit(f"{file} has no runs for {seeds} seeds: give --data to measure them")
    return list(rows.values())


def _shares(runs: Sequence[Row], key: str = "value") -> np.ndarray:
    """In percent, (seeds, sites)."""
    return 100 * np.array([pay(run[key]) for run in runs])


def share_cells(runs: dict[str, list[Row]]) -> Iterator[tuple[str, str]]:
    for size, shares in zip(UNEQUAL, _shares(runs["unequal"]).T, strict=True):
        yield f"site with {size:,} samples, % of the pool", estimate(shares, ".1f")
    if by_cluster := runs.get("unequal, pay by cluster"):
        yield "largest site under pay by cluster size, %", estimate(_shares(by_cluster, "pay")[:, LAST], ".1f")
    valued = [name for name in runs if SCENARIOS[name].pay == "shapley"]
    errors = {name: [100 * misdirected(run["value"], run["exact"]) for run in runs[name]] for name in valued}
    yield "misplaced, % of the pool", estimate(errors["unequal"], ".1f")
    yield "misplaced in the worst scenario, %", estimate(max(errors.values(), key=mean), ".1f")
    honest = [
        one for name in valued for run in runs[name] for one in run["value"][: LAST + 1 - SCENARIOS[name].is_dishonest]
    ]
    yield "honest sites without a contribution", f"{sum(one <= 0 for one in honest)} of {len(honest)}"


def cheat_cells(runs: dict[str, list[Row]]) -> Iterator[tuple[str, str]]:
    """The last site's share of the pool, as a multiple of its share when it is honest and uses all of its data."""
    for name, own in runs.items():
        if SCENARIOS[name].is_dishonest or SCENARIOS[name].data < 1:
            honest = runs["unequal" if SCENARIOS[name].sizes == UNEQUAL else "equal"]
            yield name, estimate(_shares(own)[:, LAST] / _shares(honest)[:, LAST], ".2f")


def spread(found: Sequence[float], pattern: str = "{:.1f}") -> str:
    """Mean, least and most."""
    middle, least, most = (pattern.format(measure_of(found)) for measure_of in (mean, min, max))
    return f"{middle} ({least} to {most})"


PARTS: dict[str, Callable[..., list[Row]]] = {"values": values, "cost": cost, "cheats": cheats, "sizes": sizes}


def main() -> None:
    """Measure, and print tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; by default all but sizes")
    parser.add_argument("--seeds", type=int, default=3, help="tasks that are learned for each row (default: 3)")
    parser.add_argument("--json", type=Path, help="also write the rows there")
    parser.add_argument("--data", type=Path, help="sizes: measure the missing runs on this folder's datasets")
    parser.add_argument("--runs", type=Path, help="sizes: the CSV file of the runs")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {', '.join(sorted(unknown))}: use {', '.join(PARTS)}")
    if options.seeds < 1:
        parser.error(f"--seeds {options.seeds}: at least one task has to be learned")
    if ("sizes" in options.parts) != bool(options.runs) or (options.data and not options.runs):
        parser.error("sizes needs --runs FILE, and only sizes takes --runs and --data")
    if options.data:
        add_missing_runs(options.runs, options.data, options.seeds)
    elif options.runs and not options.runs.exists():
        parser.error(f"{options.runs} does not exist: give --data to measure its runs")
    arguments = {"values": [], "cheats": [], "cost": [], "sizes": [options.runs]}
    measured = {}
    for part in options.parts or ("values", "cost", "cheats"):
        measured[part] = rows = PARTS[part](options.seeds, *arguments[part])
        table = Table(*rows[0], title=(PARTS[part].__doc__ or "").splitlines()[0])
        for row in rows:
            table.add_row(*map(str, row.values()))
        Console(width=180).print(table)
    if options.json:
        options.json.write_text(
            json.dumps({"seeds": options.seeds, "machine": platform.machine(), **measured}, indent=2)
        )


if __name__ == "__main__":
    main()
