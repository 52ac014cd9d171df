"""What cheating earned, beside honest networks with the same data."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import fmean

from .data import OF_ONE
from .network import Outcome, Plan

COLUMNS = (
    "cheat",
    "income",
    "if honest",
    "pool, %",
    "pool if honest, %",
    "in offices",
    "others' income",
    "accuracy, %",
    "without cheat, %",
    "unpaid",
)


@dataclass(frozen=True, slots=True)
class Line:
    """A way to cheat; figures have one value a seed.

    Attributes:
        name: of the plan.
        does: what the cheat does, in words.
        income: what its accounts earned together with their models, where an average other client earned 1.
        honestly: the same of the nodes that had these data in the honest network.
        pool: its accounts' percentage of the contribution pool.
        honest_pool: the same in the honest network.
        offices: tokens that its accounts earned as aggregator and computing centre.
        others: what the others earned with their models, where they earned 1 in the honest network.
        accuracy: of the last common model.
        without: the same of the honest network.
        unpaid: part of the escrow that went back to the requester.
    """

    name: str
    does: str
    income: tuple[float, ...]
    honestly: tuple[float, ...]
    pool: tuple[float, ...]
    honest_pool: tuple[float, ...]
    offices: tuple[float, ...]
    others: tuple[float, ...]
    accuracy: tuple[float, ...]
    without: tuple[float, ...]
    unpaid: tuple[float, ...]


def compare(name: str, plan: Plan, cheated: Sequence[Outcome], honest: Sequence[Outcome]) -> Line:
    """Put networks with a cheat beside the honest ones with the same seeds."""
    owners = slice(1) if set(plan.clients) & set(OF_ONE) else slice(None)

    def each(measure: Callable[[Outcome, Outcome], float]) -> tuple[float, ...]:
        return tuple(measure(outcome, without) for outcome, without in zip(cheated, honest, strict=True))

    return Line(
        name=name,
        does=plan.does,
        income=each(lambda outcome, _: relative_income(outcome, outcome.cheats)),
        honestly=each(lambda outcome, without: relative_income(without, outcome.cheats[owners])),
        pool=each(lambda outcome, _: _pool_percent(outcome, outcome.cheats)),
        honest_pool=each(lambda outcome, without: _pool_percent(without, outcome.cheats[owners])),
        offices=each(lambda outcome, _: sum(outcome.incomes[node].offices for node in outcome.cheats)),
        others=each(lambda outcome, without: _others(outcome, outcome.cheats) / _others(without, outcome.cheats)),
        accuracy=each(lambda outcome, _: outcome.accuracy),
        without=each(lambda _, without: without.accuracy),
        unpaid=each(lambda outcome, _: outcome.unpaid),
    )


def relative_income(outcome: Outcome, nodes: Sequence[str]) -> float:
    """What some nodes earned together with their models, where an average other one earned 1."""
    return sum(outcome.incomes[node].models for node in nodes) / _others(outcome, nodes)


def _pool_percent(outcome: Outcome, nodes: Sequence[str]) -> float:
    return 100 * sum(outcome.pool.get(node, 0) for node in nodes)


def _others(outcome: Outcome, nodes: Sequence[str]) -> float:
    return fmean(income.models for node, income in outcome.incomes.items() if node not in nodes)


def markdown(lines: Sequence[Line]) -> str:
    """A row for each way to cheat: means over the seeds, and the least and the most where they differ."""
    rows = [f"| {' | '.join(COLUMNS)} |", "|---" * len(COLUMNS) + "|"]
    for line in lines:
        money = (line.income, line.honestly, line.pool, line.honest_pool, line.offices, line.others)
        cells = [f"{line.name}: {line.does}", *(_spread(values, 2) for values in money)]
        cells += [_spread([100 * value for value in values], 1) for values in (line.accuracy, line.without)]
        rows.append(f"| {' | '.join((*cells, _spread(line.unpaid, 2)))} |")
    return "\n".join(rows)


def _spread(values: Sequence[float], digits: int) -> str:
    least, mean, most = (f"{found:.{digits}f}" for found in (min(values), fmean(values), max(values)))
    return mean if least == most else f"{mean} ({least} to {most})"
