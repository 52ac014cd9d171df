"""Runs a task on sums in one process, with a node's engines, accounting, noise and screening, on a real ledger."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import compress
from typing import Any, Literal

import numpy as np

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.screen_records import ScreenedUpdate, SumMeasurement
from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.consensus.rounds.screening.sum_bounds import judge_sums
from bflnode.fl.analyses.report import findings
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.data.manifest import Preprocessing, TaskManifest
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.dp.accounting import MIN_COUNT, noisy_count, task_cost
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.engines import engine_for
from bflnode.fl.models.forest import DEFAULT_DEPTH
from bflnode.fl.models.task_model import TaskModel, task_model
from bflnode.fl.sums import ring
from bflnode.fl.sums.disagreement import agreements
from bflnode.fl.sums.engine import RoundResult, RoundStart, Statistic
from bflnode.fl.sums.linalg import Array
from bflnode.fl.sums.noise import noisy_words, variance_share
from bflnode.fl.sums.screening import measure
from bflnode.fl.sums.table_outputs import OUTPUTS
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tensors.weights import Tensors
from bflnode.node.experiments.chain import ChainSetup, Offer, Registration
from bflnode.node.findings.disagreement import registered_counts
from bflnode.node.tasks.assembly import resolve_settings, task_inputs
from bflnode.node.tasks.entry_points import PUBLISHED
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.node.workers.aggregation.sum_planning import sum_task

from .sum_ledger import Claim, SumChain
from .sum_sites import Consortium, points

Masks = Literal["none", "own-noise", "shared-noise"]

TREES = 10
"""A fifth of the default, to save CPU time."""

KINDS: Mapping[str, Mapping[str, Any]] = {
    "linear": {"architecture": "linear"},
    "gam": {"architecture": "gam"},
    "head": {"architecture": "linear"},
    "trees": {"architecture": "trees", "epsilon": 0, "rounds": TREES + 1},
    "exact-newton": {"architecture": "linear", "epsilon": 0, "solver": "newton"},
    "logistic": {"architecture": "linear", "epsilon": 0, "analysis": "logistic", "site_effects": False},
}
"""The settings in a task file."""

BOUNDED = ("linear", "gam", "head")


@dataclass(frozen=True, slots=True)
class Site:
    """A site's behaviour. All functions get the round's number.

    Attributes:
        shard: its data.
        rounds: the rounds in which it sends a vector; None for all.
        count_factor: multiplies the count that it registers.
        variance_factor: multiplies its noise variance, as `Gate.plan_model` does after crashes.
        scale: multiplies its values and their noise, as the setting `training.update_scale` does.
        damage: changes its encoded vector, given the positions of the values in use.
        is_late: it registers just before its first round, instead of missing the earlier ones.
        leaves: it leaves the task after its last round, instead of missing the later ones.
    """

    shard: Callable[[int], Shard]
    rounds: Collection[int] | None = None
    count_factor: int = 1
    variance_factor: Callable[[int], float] = lambda _: 1.0
    scale: Callable[[int], float] = lambda _: 1.0
    damage: Callable[[int, ring.Words, np.ndarray], ring.Words] = lambda _number, words, _used: words
    is_late: bool = False
    leaves: bool = False


@dataclass(frozen=True, slots=True)
class Setup:
    """A task's settings. The seed decides the keys and all noise, so tasks with the same seed are paired."""

    kind: str
    seed: int
    masks: Masks = "none"
    epsilon: float = 2.0


@dataclass(slots=True)
class Memo:
    """Results that tasks of one kind, dataset and seed share while their sums are equal. Keys begin with a history."""

    statistics: dict[tuple[bytes, int, int], tuple[Shard, Statistic]] = field(default_factory=dict)
    results: dict[bytes, RoundResult] = field(default_factory=dict)


def task_settings(setup: Setup, consortium: Consortium, participants: int) -> TaskSettings:
    """The resolved settings. The task goes on with as few sites as its masks allow."""
    document = {"name": "grid", "reward": 100, "epsilon": setup.epsilon, "participants": participants}
    document |= {"min_participants": 2, **KINDS[setup.kind]}
    if setup.masks != "none":
        document |= {"secure_aggregation": True, "shared_noise": setup.masks == "shared-noise", "min_participants": 3}
    if consortium.schema is None:
        document |= {"encoder": consortium.encoder, "classes": consortium.test.class_names}
    else:
        document["schema"] = consortium.schema
    if setup.kind == "logistic":
        numbers = [column.name for column in consortium.schema.columns if isinstance(column, NumberColumn)]
        document |= {"columns": numbers, "min_participants": participants}
    return resolve_settings(TaskSettings.model_validate(document), PUBLISHED)


class SumRun:
    """One task. `play` fills `settled`, and `summed` with each round's start and accepted vectors."""

    def __init__(self, setup: Setup, consortium: Consortium, sites: Mapping[int, Site], memo: Memo) -> None:
        self._setup, self._consortium, self._sites, self._memo = setup, consortium, sites, memo
        self._founders = [number for number, site in sites.items() if not site.is_late]
        settings = task_settings(setup, consortium, len(self._founders))
        inputs = task_inputs(settings, _model(settings, consortium), b"initial", b"", b"", None)
        self._counts = {number: self._count(number, settings.epsilon) for number in sites}
        chain = ChainSetup(
            name="grid", seed=setup.seed, clients=len(sites), task=settings, inputs=inputs, edition=LATEST_EDITION
        )
        self.chain = SumChain(chain, self._registration)
        self._task = sum_task(self.chain.task.specification, self.chain.terms_in_force, dict(inputs.files).__getitem__)
        self._engine, self._result, self._history = engine_for(self._task), RoundResult({}), b""
        self.settled: list[SettledRound] = []
        self.summed: dict[int, tuple[RoundStart, list[bytes]]] = {}

    def play(self, rounds: int = 255) -> "SumRun":
        self.chain.open(self._founders)
        while self.chain.is_running and len(self.settled) < rounds:
            number, sites = self.chain.stored_task.round, self._sites.items()
            senders = [at for at, site in sites if site.rounds is None or number in site.rounds]
            joining = [at for at, site in sites if site.is_late and min(site.rounds) == number + 1]
            leaving = [at for at, site in sites if site.leaves and max(site.rounds) == number]
            self.settled.append(self.chain.play_sums(senders, self._aggregate, joining=joining, leaving=leaving))
        return self

    @property
    def model(self) -> Tensors:
        """The latest global model."""
        return self._result.model

    def points(self) -> float:
        """The global model's score; NaN if the task has ended without a result."""
        outputs = self._outputs() if self.chain.is_done else None
        return np.nan if outputs is None else points(self._consortium, outputs)

    def verdicts(self) -> list[ScreenedUpdate]:
        """The ledger's verdicts on all vectors, or under masks on their totals."""
        aggregations = [one.aggregation for one in self.settled if one.aggregation]
        return [verdict for one in aggregations for verdict in (one.screened if one.total is None else (one.total,))]

    def agreements(self) -> dict[int, float]:
        """Each accepted site's agreement with the others in the last round played, as `run_agreement` computes it."""
        settled = self.settled[-1]
        start, vectors = self.summed[settled.slot.number]
        totals = [ring.total([vector], self._engine.length) for vector in vectors]
        sites = (self.chain.number_of(settled.clients[position].account) for position in settled.included)
        return dict(zip(sites, agreements(self._engine, start, totals, registered_counts(settled)), strict=True))

    def _outputs(self) -> Array | None:
        test, kind = self._consortium.test, self._task.architecture_id.partition("/")[0]
        if self._setup.kind != "logistic":
            return OUTPUTS[kind](self._result.model, test.inputs)
        if not (terms := findings(self._task, self._result.state)["coefficients"]):
            return None
        coefficients = {term["column"]: term["coef"] for term in terms}
        slopes = np.array([coefficients.get(column.name, 0.0) for column in self._consortium.schema.columns])
        values = test.exact[:, :-2]
        return np.outer(np.where(np.isnan(values), np.nanmedian(values, axis=0), values) @ slopes, [0, 1])

    def _count(self, number: int, epsilon: float) -> int:
        site, secret = self._sites[number], f"{self._setup.seed} {number}".encode()
        count = unit_count(site.shard(1).train)
        if epsilon:
            count = noisy_count(count, task_cost(epsilon, MIN_COUNT, is_fixed=True).count, secret)
        return site.count_factor * count

    def _registration(self, number: int) -> Registration:
        count, classes = self._counts[number], self._consortium.test.classes
        return Registration(count, tuple(count // classes + (label < count % classes) for label in range(classes)))

    def _aggregate(self, offer: Offer) -> Claim:
        """The steps of `run_sum_screen` and `run_sum`. The ledger judges the measurements again."""
        start, length = RoundStart(offer.duty.slot.number, self._result.model, self._result.state), self._engine.length
        try:
            vectors, measurements = [self._vector(start, site, offer.clients) for site in offer.clients], ()
        except ring.OutOfRangeError:  # an exact fit has diverged so far that honest sites cannot send their sums
            return Claim(SumOutcome.SPOILT, ())
        if offer.screen is not None:
            groups = [vectors] if offer.screen.is_masked else [[vector] for vector in vectors]
            totals = (ring.total(group, length) for group in groups)
            measurements = tuple(SumMeasurement(*measure(self._engine, start, total)) for total in totals)
            is_accepted = [verdict.is_accepted for verdict in judge_sums(offer.screen, measurements)]
            vectors = [vector for group in compress(groups, is_accepted) for vector in group]
        self.summed[start.number] = start, vectors
        history = sha256(b"".join([self._history, start.number.to_bytes(2), *vectors])).digest()
        if not vectors:
            return Claim(SumOutcome.SPOILT, measurements)
        if history not in self._memo.results:
            try:
                self._memo.results[history] = self._engine.advance(start, ring.total(vectors, length))
            except ring.SpoiltSumError:
                return Claim(SumOutcome.SPOILT, measurements)
        self._history, self._result = history, self._memo.results[history]
        return Claim(SumOutcome.FINISHED if self._result.is_final else SumOutcome.CONTINUES, measurements)

    def _vector(self, start: RoundStart, number: int, cohort: Collection[int]) -> bytes:
        site = self._sites[number]
        shard, scale = site.shard(start.number), site.scale(start.number)
        if (key := (self._history, start.number, id(shard))) not in self._memo.statistics:
            rules = [SiteRules(secret=bytes([number]), position=number)] if self._setup.kind == "logistic" else []
            self._memo.statistics[key] = shard, self._engine.statistic(start, shard, *rules)  # keeps the id in use
        _, statistic = self._memo.statistics[key]
        values, sensitivity = scale * statistic.values, statistic.sensitivity
        if scale != 1:  # exact sums of a numeric target can then exceed what a node is able to send
            values = values.clip(1 - ring.LIMIT, ring.LIMIT - 1)
        scaled = Statistic(values, None if sensitivity is None else abs(scale) * sensitivity)
        secret = f"{self._setup.seed} {number} {start.number}".encode()
        words = noisy_words(scaled, self._variance(start.number, number, cohort), secret)
        used = np.flatnonzero(statistic.values if sensitivity is None else sensitivity)
        return site.damage(start.number, words, used).tobytes()

    def _variance(self, round_number: int, number: int, cohort: Collection[int]) -> float:
        """As in `Gate.plan_model`, and under masks in `outputs.masking`. With an odd seed, half add full noise."""
        if not self._task.is_private:
            return 0.0

        def usual(count: int) -> float:
            budget = task_cost(self._setup.epsilon, count, is_fixed=True).models
            return 1 / (budget * self._engine.budget_share(round_number))

        needed = usual(self._counts[number]) * self._sites[number].variance_factor(round_number)
        if self._setup.masks != "shared-noise":
            return needed
        common, honest = usual(max(self._counts[site] for site in cohort)), len(cohort) - 1
        relies = self._setup.seed % 2 == 0 or number % 2 == 0
        return variance_share(needed, common, honest, relies_on_peers=relies)


def _model(settings: TaskSettings, consortium: Consortium) -> TaskModel:
    test, manifest = consortium.test, b""
    architecture = f"{settings.model_kind}/1x1x{test.input_shape[-1]}/{test.classes}"
    if settings.grows_trees:
        architecture += f"/{TREES}x{DEFAULT_DEPTH}"
    if consortium.encoder:
        preprocessing = Preprocessing(encoder=resolve_encoder(consortium.encoder))
        manifest = TaskManifest(class_names=test.class_names, preprocessing=preprocessing).to_bytes()
    return task_model(architecture, manifest)


def honest_sites(consortium: Consortium) -> dict[int, Site]:
    return {number: Site(lambda _, shard=shard: shard) for number, shard in enumerate(consortium.sites)}


def with_training_rows(
    site: Site, change: Callable[[LabelledData], LabelledData], rounds: Collection[int] | None = None
) -> Site:
    """The site with changed training rows, in these rounds or in all."""
    usual = site.shard(1)
    changed = replace(usual, train=change(usual.train))
    return replace(site, shard=lambda number: changed if rounds is None or number in rounds else usual)
