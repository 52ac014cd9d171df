"""A task on sums in one process, with a node's accounting, noise and fixed-point sum. Masks would cancel."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Literal

from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.dp.accounting import MIN_COUNT, noisy_count, task_cost
from bflnode.fl.sums import ring
from bflnode.fl.sums.class_means.engine import ClassMeansEngine
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.gam.engine import GamEngine
from bflnode.fl.sums.newton.engine import DEFAULT_ROUNDS, NewtonEngine, newton_engine
from bflnode.fl.sums.noise import noisy_words, variance_share
from bflnode.fl.sums.task import MEAN_KEEPING_VERSION, NEWTON, SumTask
from bflnode.fl.tables.schemas.schema import Schema

Noise = Literal["local", "shared", "none"]

EPSILON, COLLUDERS = 2.0, 1


def engine_of(
    schema: Schema, rounds: int = DEFAULT_ROUNDS, *, is_private: bool = True, kind: str = "linear"
) -> NewtonEngine:
    return newton_engine(task_of(schema, rounds, is_private=is_private, kind=kind))


def task_of(schema: Schema, rounds: int = DEFAULT_ROUNDS, *, is_private: bool = True, kind: str = "linear") -> SumTask:
    model = f"{kind}/1x1x{schema.features}/{len(schema.class_names)}"
    task = SumTask(method=NEWTON, architecture_id=model, schema=schema.to_bytes(), rounds=rounds, is_private=is_private)
    return replace(task, version=MEAN_KEEPING_VERSION) if is_private else task


def run_task(
    schema: Schema,
    sites: Sequence[Shard],
    noise: Noise,
    seed: int,
    rounds: int = DEFAULT_ROUNDS,
    *,
    first: int = 1,
    kind: str = "linear",
    epsilon: float = EPSILON,
) -> Iterator[RoundResult]:
    """The result of each round; the rounds before `first` fail."""
    engine = engine_of(schema, rounds, is_private=noise != "none", kind=kind)
    return run_rounds(engine, sites, noise, seed, range(first, rounds + 1), epsilon)


def run_rounds(
    engine: NewtonEngine | ClassMeansEngine | GamEngine,
    sites: Sequence[Shard],
    noise: Noise,
    seed: int,
    numbers: Sequence[int],
    epsilon: float,
) -> Iterator[RoundResult]:
    """The result of each of these rounds."""
    return (result for _, _, result in played_rounds(engine, sites, noise, seed, numbers, epsilon))


def played_rounds(
    engine: NewtonEngine | ClassMeansEngine | GamEngine,
    sites: Sequence[Shard],
    noise: Noise,
    seed: int,
    numbers: Sequence[int],
    epsilon: float,
) -> Iterator[tuple[RoundStart, list[bytes], RoundResult]]:
    """The start, the sites' vectors and the result of each of these rounds."""
    result = RoundResult({})
    counting = task_cost(epsilon, MIN_COUNT, is_fixed=True).count
    counts = [noisy_count(unit_count(one.train), counting, f"{seed} {site}".encode()) for site, one in enumerate(sites)]
    budgets = [task_cost(epsilon, count, is_fixed=True).models for count in counts]
    for number in numbers:
        start = RoundStart(number, result.model, result.state)
        variances = [0.0 if noise == "none" else 1 / (budget * engine.budget_share(number)) for budget in budgets]
        if noise == "shared":
            common, honest = max(variances), len(sites) - COLLUDERS
            variances = [variance_share(own, common, honest, relies_on_peers=True) for own in variances]
        vectors = [
            noisy_words(engine.statistic(start, shard), variances[site], f"{seed} {site} {number}".encode()).tobytes()
            for site, shard in enumerate(sites)
        ]
        result = engine.advance(start, ring.total(vectors, engine.length))
        yield start, vectors, result
