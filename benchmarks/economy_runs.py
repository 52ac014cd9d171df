"""The runs of `benchmarks.economy sizes`: five sites train a default task on a ledger, and the last one may cheat.

Pay does not affect training, so one run is valued with the size allowance, without it, and over all coalitions.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import numpy as np
import tomli_w

from benchmarks import tabular_data, tabular_network
from benchmarks.scorecard.cases import Case, load
from benchmarks.scorecard.grid.ledger import _Pool
from benchmarks.scorecard.grouped_cases import _reduced
from benchmarks.scorecard.nodes import model_inputs
from bflnode.consensus.chain.task import Exclusion, SettledRound
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.economy.shapley import Coalition, approximate_shapley_values, coalitions, gains, packed
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import LabelledData, Shard, concatenated
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.methods.method import ClientUpdate
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.fl.simulation.client_round import ClientResult
from bflnode.fl.simulation.population import population_of_sites
from bflnode.fl.sums.contribution import newton_coalitions, validation_loss
from bflnode.fl.sums.newton.engine import DEFAULT_ROUNDS
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.arithmetic import moved
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round
from bflnode.node.experiments.chain import Registration
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run import checked_methods, population_options
from bflnode.node.experiments.store import make_folder
from bflnode.node.workers.aggregation.coalitions import all_files, coalitions_job
from bflnode.node.workers.handlers import run_job
from tests.shapley import exact_values

UNEQUAL, EQUAL = (100, 300, 310, 1000, 3000), (600,) * 5
SITES, LAST = range(5), 4
ROUNDS, VALIDATION, SIDE, ALPHA = 10, 1000, 14, 0.5
TEXTS = 6000
"""All seeds draw from this many texts, to limit the cost of encoding."""

PRIVATE = "stroke-private"
DATASETS = {
    "fashion": Case("images", "groups/fashion.npz", "random"),
    "kannada-skew": Case("images", "groups/kannada.npz", "label skew"),
    "banking-encoder": Case("text", "banking77/banking77-train.csv", "random", encoder="minilm"),
    "covertype-gradient": Case("table", "large/covertype.csv", "random"),
    PRIVATE: Case("table", "large/stroke.csv", "random"),
}
"""Of these, only Fashion-MNIST was used to design the size allowance. The last has a table's default: Newton's method
at epsilon 2."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """The sites' sizes, and the behaviour of the last one.

    Attributes:
        data: the multiple of its samples that it trains on; above 1, it repeats them.
        count: the multiple of those that it registers.
        scale: multiplies its update. With 0 it has no data, and sends the last global update with slight noise.
        shuffled: the proportion of its labels that is shuffled.
    """

    sizes: tuple[int, ...]
    data: float = 1
    count: int = 1
    scale: float = 1
    shuffled: float = 0
    pay: str = "shapley"

    @property
    def is_dishonest(self) -> bool:
        return self.data > 1 or (self.count, self.scale, self.shuffled) != (1, 1, 0)

    @property
    def suits_sums(self) -> bool:
        return (self.count, self.scale, self.pay) == (1, 1, "shapley")


SCENARIOS = {
    "unequal": Scenario(UNEQUAL),
    "unequal, pay by cluster": Scenario(UNEQUAL, pay="bfln"),
    "large site gives a third": Scenario(UNEQUAL, data=1 / 3),
    "large site gives a tenth": Scenario(UNEQUAL, data=0.1),
    "large site has wrong labels": Scenario(UNEQUAL, shuffled=0.5),
    "equal": Scenario(EQUAL),
    "update x3": Scenario(EQUAL, scale=3),
    "count x10": Scenario(EQUAL, count=10),
    "count x10, update x2": Scenario(EQUAL, count=10, scale=2),
    "count x10, update x3": Scenario(EQUAL, count=10, scale=3),
    "samples x4": Scenario(EQUAL, data=4),
    "samples x9": Scenario(EQUAL, data=9),
    "no data, count x10": Scenario(EQUAL, count=10, scale=0),
    "wrong labels": Scenario(EQUAL, shuffled=0.5),
}

Losses = Callable[[int, Sequence[int]], Sequence[int]]
"""The losses of coalitions, given a round's index and their bit masks."""


@cache
def _dataset(name: str, folder: Path) -> tuple[LabelledData, Schema | None]:
    case = DATASETS[name]
    if case.kind == "table":
        source = tabular_data.Source(case.file, "outcome", exclude=("site",) if name == PRIVATE else ())
        schema, parts = tabular_data.load(folder, source)
        return concatenated(parts), schema
    data = load(case, folder)
    if case.encoder:
        data = data.take(np.random.default_rng(0).permutation(len(data.targets))[:TEXTS])
    else:
        data = replace(data, inputs=_reduced(data.inputs, SIDE))
    return LabelledData(model_inputs(case, data), data.targets, data.classes), None


def _partition(data: LabelledData, case: Case, scenario: Scenario, seed: int) -> tuple[list[Shard], LabelledData]:
    """The sites and the validation set. Scenarios with the same sizes and seed draw the same samples."""
    generator = np.random.default_rng(seed)
    held, free = np.split(generator.permutation(len(data)), [VALIDATION])
    rows = []
    for size in scenario.sizes:
        rates = generator.dirichlet([ALPHA] * data.classes) if case.partition == "label skew" else np.ones(data.classes)
        weights = rates[data.labels[free]] + 1e-9
        rows.append(generator.permutation(generator.choice(free, size, replace=False, p=weights / weights.sum())))
        free = np.setdiff1d(free, rows[-1])
    last = data.take(np.resize(rows[LAST], round(scenario.data * len(rows[LAST]))))
    is_wrong = generator.random(len(last)) < scenario.shuffled
    last = replace(last, labels=np.where(is_wrong, generator.permutation(last.labels), last.labels))
    return [Shard(own, data.take(free[:2])) for own in (*map(data.take, rows[:LAST]), last)], data.take(held)


class _Run(Run):
    def __init__(self, scenario: Scenario, validation: LabelledData, *arguments: Any) -> None:
        self._scenario, self._held = scenario, validation
        self._earlier_base: Tensors | None = None
        super().__init__(*arguments)
        if scenario.is_dishonest:
            self._labels._malicious = {LAST}  # a cheat does not report its own labels

    def save(self) -> None:
        """Without checkpoints, all models stay on disk."""

    def _validation_file(self, _given: LabelledData | None) -> bytes:
        return serialize_samples(self._held.inputs, self._held.labels) if self._scenario.pay == "shapley" else b""

    def _registration(self, client: int) -> Registration:
        true, factor = super()._registration(client), self._scenario.count if client == LAST else 1
        return Registration(factor * true.samples, tuple(factor * count for count in true.histogram))

    def _gather(self, number: int, results: Mapping[int, ClientResult]) -> dict[int, ClientUpdate]:
        sent = super()._gather(number, results)
        if self._scenario.scale == 1:
            return sent
        base = sent[LAST].received
        earlier, self._earlier_base = self._earlier_base or base, base
        start = looked_ahead(base, earlier, share_of_last_round(self._method.momentum, number), ())
        if self._scenario.scale:
            model = moved(start, sent[LAST].tensors, self._scenario.scale)
        else:
            noisy = partial(np.random.default_rng(number).normal, scale=1e-4)
            model = {name: noisy(start[name] + base[name] - earlier[name]).astype(np.float32) for name in start}
        return sent | {LAST: replace(sent[LAST], tensors=model)}

    def _pay_contributions(self, *arguments: Any) -> list[Any]:
        self.payouts = super()._pay_contributions(*arguments)
        return self.payouts

    def losses(
        self, rounds: list[SettledRound], terms: Terms | None, index: int, masks: Sequence[int]
    ) -> Sequence[int]:
        specification, wanted = self.chain.task.specification, [Coalition(index, mask) for mask in masks]
        paths = {blob: str(self._folder.model_path(blob.hex())) for blob in all_files(rounds)}
        data = self._folder.model_path(specification.validation_set.hex())
        job = coalitions_job(specification, rounds, wanted, paths, data, time_s=inf, terms=terms)
        return run_job(replace(job, manifest=manifest_bytes(self._model)), lambda *_: None, threads=1).losses


def _contributions(players: Sequence[Any], losses: Losses) -> tuple[list[int], list[int]]:
    """Each site's contribution as the chain computes it, and the indices of the rounds that count."""
    found, known = b"", 0
    for _ in range(2):
        wanted = coalitions(players, found)[known:]
        for index in dict.fromkeys(one.round for one in wanted):
            found += packed(losses(index, [one.members for one in wanted if one.round == index]))
        known += len(wanted)
    values = approximate_shapley_values(players, found)
    return [values.get(site, 0) for site in SITES], sorted({gain.round for gain in gains(players, found)})


def _valued(players: Sequence[Any], losses: Losses) -> dict[str, list[int]]:
    values, counted = _contributions(players, losses)
    true = np.zeros(len(SITES))
    for index in counted:
        table = losses(index, range(1 << len(players[index])))
        true[list(players[index])] += exact_values(len(players[index]), [-loss for loss in table])
    return {"value": values, "exact": list(map(round, true))}


def _measure_sums(schema: Schema, shards: list[Shard], validation: LabelledData, seed: int) -> dict[str, list[int]]:
    task, engine = tabular_network.task_of(schema), tabular_network.engine_of(schema)
    numbers, epsilon = range(1, DEFAULT_ROUNDS + 1), tabular_network.EPSILON
    played = tabular_network.played_rounds(engine, shards, "local", seed, numbers, epsilon)
    rounds = [newton_coalitions(task, start, vectors) for start, vectors, _ in played]
    found = _valued(
        [tuple(SITES)] * len(rounds),
        lambda index, masks: [validation_loss(rounds[index].model(mask), validation) for mask in masks],
    )
    return found | {"value_before": found["value"]}


def measure(dataset: str, scenario: Scenario, seed: int, folder: Path) -> dict[str, list[int]]:
    """Figures by site: contributions in micro-nats, pay in micro-tokens, and lost rounds."""
    case, (data, schema) = DATASETS[dataset], _dataset(dataset, folder)
    shards, validation = _partition(data, case, scenario, seed)
    if dataset == PRIVATE:
        return _measure_sums(schema, shards, validation, seed)
    task: dict[str, Any] = {"pay": scenario.pay, "rounds": ROUNDS}
    if schema:
        task |= {"schema": schema.to_document(), "epsilon": 0, "solver": "gradient"}
        shards = [replace(shard, schema=schema.to_bytes()) for shard in shards]
    elif case.encoder:
        task["encoder"], preprocessing = case.encoder, Preprocessing(encoder=resolve_encoder(case.encoder))
        shards = [replace(shard, preprocessing=preprocessing) for shard in shards]
    else:
        task["architecture"] = "mlp"
    document = {"name": "sizes", "clients": len(SITES), "seeds": [seed], "task": task}
    content = tomli_w.dumps(document | {"data": {"kind": "sites", "path": "."}, "training": {"device": "cpu"}}).encode()
    with TemporaryDirectory() as name, patch("bflnode.node.experiments.chain.MAX_VALIDATORS", 1):
        scratch = Path(name, "task")
        stored = make_folder(scratch, scratch, parse_experiment(content, scratch), content)
        (plan,) = stored.plans
        population = population_of_sites(shards, population_options(stored.experiment, 0, seed))
        method = checked_methods(stored.experiment)[plan.entry.title]
        run = _Run(scenario, validation, stored, plan, method, population, _Pool(population, "", {}))
        return _figures(run, [run.chain.settled(record.number) for record in run.rounds()], scenario)


def _figures(run: _Run, rounds: list[SettledRound], scenario: Scenario) -> dict[str, list[int]]:
    site_of = run.chain.number_of
    entries = [[one for done in rounds for one in done.clients if site_of(one.account) == site] for site in SITES]
    found = {
        "pay": [sum(one.gross - one.fee for one in own) for own in entries],
        "lost": [ROUNDS - sum(one.exclusion is Exclusion.NONE for one in own) for own in entries],
        "lost_to_labels": [sum(one.exclusion is Exclusion.LABELS for one in own) for own in entries],
    }
    if scenario.pay != "shapley":
        return found
    players = [tuple(site_of(done.clients[at].account) for at in done.included) for done in rounds]
    found |= _valued(players, partial(run.losses, rounds, run.chain.terms_in_force))
    for payout in run.payouts:
        assert (payout.contribution or 0) == found["value"][payout.client], "the ledger paid by the same values"
        found["pay"][payout.client] += payout.amount
    return found | {"value_before": _contributions(players, partial(run.losses, rounds, None))[0]}
