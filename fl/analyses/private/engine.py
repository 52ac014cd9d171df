"""Runs private analyses as a method on sums.

Nothing but the noisy vector depends on the rows: there is no disclosure check, no failure and no early end. The solver
state is the list of the rounds' noisy sums, so validators compute nothing; `report` draws the conclusions.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import sqrt
from pkgutil import resolve_name
from typing import Protocol

import numpy as np

from bflnode.fl.analyses.results import Findings
from bflnode.fl.analyses.staged.expansion import member_tasks
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.formulas.analysis_registry import PRIVATE_ANALYSES
from bflnode.fl.sums.engine import RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.newton.budget import budget_share
from bflnode.fl.sums.ring import LIMIT, Total, Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .blocks import Blocks, Entries, Measured, Measurements, block_sums, sensitivities

MAX_SUM = 2.0**16 * LIMIT
"""More than the vectors of any cohort add up to."""


class PrivateAnalysis(Protocol):
    """The interface of a private analysis. Its constructor takes the `SumTask`, and raises `UnsupportedTaskError`."""

    @property
    def schema(self) -> Schema | None:
        """The task's schema, if it has one."""

    def blocks(self, number: int, /) -> Blocks:
        """The blocks of a round, which depend on the task alone."""

    def entries(self, known: Measurements, model: Tensors, shard: Shard, /) -> tuple[Vector, Mapping[str, Entries]]:
        """The `person_weights` of the rows, and their entries by block. A row's entries depend on no other row.

        `known` has the blocks of earlier rounds. Raises `DatasetError` only for reasons that are the same for all rows.
        """

    def report(self, found: Findings, known: Measurements, /) -> None:
        """Add the result to the findings."""


@dataclass(frozen=True, slots=True)
class State:
    """The rounds so far: the number of sites in each, and its noisy sums with the noise variance for sensitivity 1."""

    sites: tuple[int, ...] = ()
    sums: tuple[tuple[Vector, float], ...] = ()

    def to_bytes(self) -> bytes:
        """Canonical JSON."""
        rounds = [{"sums": values.tolist(), "variance": variance} for values, variance in self.sums]
        return json.dumps({"rounds": rounds, "sites": self.sites}, separators=(",", ":")).encode()

    @staticmethod
    def from_bytes(data: bytes, length: int) -> "State":
        """Read a state with vectors of this length; empty bytes precede the first round. Raises `ValueError`."""
        try:
            document = json.loads(data) if data else {"rounds": [], "sites": []}
            sums = tuple((np.array(one["sums"], np.float64), float(one["variance"])) for one in document["rounds"])
            state = State(tuple(map(int, document["sites"])), sums)
        except (KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ValueError("the solver state is malformed") from error
        for values, variance in sums:
            if values.shape != (length,) or not (np.abs(values).max() <= MAX_SUM and 0 <= variance <= MAX_SUM):
                raise ValueError("the solver state does not fit the analysis")
        return state


class PrivateEngine:
    """The `Engine` of analyses with an epsilon. Those of a plan, and the levels of `by`, divide the budget equally."""

    def __init__(self, task: SumTask) -> None:
        self.task, self.members = task, member_tasks(task)
        self.analyses = [_private_analysis(member.task) for member in self.members]
        self.length = max(sum(size for _, _, size, _ in self._layout(number)) for number in range(1, task.rounds + 1))

    def budget_share(self, number: int) -> float:
        """The round's part of the task's privacy loss: all of it, or a third and two thirds."""
        return budget_share(number, self.task.rounds)

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The site's bounded sums. After a failed round, the analysis continues where it was."""
        try:
            state = State.from_bytes(start.state, self.length)
        except ValueError as error:
            raise DatasetError(f"{error}: run `bflnode chain verify`") from error
        if len(state.sums) >= self.task.rounds:
            raise DatasetError("the analysis has finished, so this site sends nothing")
        number, sums = len(state.sums) + 1, []
        with np.errstate(all="ignore"):
            for analysis, known in zip(self.analyses, self.measurements(state), strict=True):
                weights, entries = analysis.entries(known, start.model, shard)
                sums += [block_sums(block, entries[name], weights) for name, block in analysis.blocks(number).items()]
        bounds = [np.full(size, sensitivity) for _, _, size, sensitivity in self._layout(number)]
        padding = np.zeros(self.length - sum(map(len, sums)))
        return Statistic(np.concatenate([*sums, padding]), np.concatenate([*bounds, padding]))

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """Append the sum to the state."""
        earlier = State.from_bytes(start.state, self.length)
        state = State((*earlier.sites, total.sites), (*earlier.sums, (total.values, total.noise_variance)))
        return RoundResult(start.model, state.to_bytes(), is_final=start.number >= self.task.rounds)

    def measurements(self, state: State) -> list[dict[str, Measured]]:
        """The blocks of each analysis. A block that several rounds have summed is their inverse-variance mean."""
        found: list[dict[str, Measured]] = [{} for _ in self.analyses]
        for number, (values, variance) in enumerate(state.sums, 1):
            offset = 0
            for index, name, size, sensitivity in self._layout(number):
                new = Measured(values[offset : offset + size], sensitivity * sqrt(variance))
                found[index][name] = _combined(found[index][name], new) if name in found[index] else new
                offset += size
        return found

    def _layout(self, number: int) -> Iterator[tuple[int, str, int, float]]:
        """The analysis' index, and the name, size and sensitivity of each block of a round's vector."""
        for index, analysis in enumerate(self.analyses):
            blocks = analysis.blocks(number)
            for name, sensitivity in sensitivities(blocks, 1 / len(self.analyses)).items():
                yield index, name, blocks[name].size, sensitivity


def _private_analysis(task: SumTask) -> PrivateAnalysis:
    if task.method not in PRIVATE_ANALYSES:
        raise UnsupportedTaskError(
            f"only {' and '.join(PRIVATE_ANALYSES)} take an epsilon; noise would invalidate the standard errors of "
            f"{task.method}: remove epsilon, or that analysis"
        )
    if task.rounds != (rounds := task.analysis.private_rounds):
        raise UnsupportedTaskError(
            f"with an epsilon, {task.method} spends its budget in exactly {rounds} round{'s' * (rounds > 1)}: leave "
            "out rounds"
        )
    if task.report_times:
        raise UnsupportedTaskError("with an epsilon there are no survival curves: leave out report_times")
    analysis: PrivateAnalysis = resolve_name(f"{__package__}.{task.analysis.private_implementation}")(task)
    return analysis


def _combined(first: Measured, second: Measured) -> Measured:
    variance = first.deviation**2 + second.deviation**2
    weight = second.deviation**2 / variance if variance else 0.5
    return Measured(weight * first.values + (1 - weight) * second.values, first.deviation * sqrt(weight))
