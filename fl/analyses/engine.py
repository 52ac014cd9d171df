"""The interface of an analysis, and the engine of version 1. Later versions run on `staged.engine`.

An analysis' first round only counts, and nothing else leaves until the counts pass.
"""

from dataclasses import replace
from typing import ClassVar, Protocol

import numpy as np

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.formulas.analysis_registry import CHECKED_IMPUTATION, IMPUTED_IMPLEMENTATION, load
from bflnode.fl.sums.engine import RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.ring import SpoiltSumError, Total
from bflnode.fl.sums.task import ANALYSES, SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .changes import ChangeCounts
from .curves.kaplan_meier import check_report_times
from .layout import Layout, Parts, Sums, as_counts, pack, packed_length, unpack
from .state import AnalysisError, State, Status

LAYOUTS = 3
"""No later round sums more than one of the first three."""


class AnalysisSteps(Protocol):
    """The interface of an analysis. Its constructor takes the `SumTask`, and raises `UnsupportedTaskError`.

    Sites run `counts` and `statistic`. Validators run `check` and `advance` and must all get the same bytes, so these
    two use only exactly rounded operations; see `fl.sums.linalg`.
    """

    ROWS_NEEDED: ClassVar[str]
    """Completes the failure message "only N rows are usable, but ..." with the limit and the next step."""

    @property
    def schema(self) -> Schema | None:
        """The task's schema, if it has one."""

    def layout(self, rounds: int) -> Layout:
        """The parts that are summed after this many rounds. The counting round must have `rows` and `dropped`."""

    def counts(self, shard: Shard) -> Parts:
        """A site's parts in the counting round."""

    def check(self, state: State) -> None:
        """Apply the disclosure checks to the pooled counts; raises `AnalysisError`."""

    def statistic(self, state: State, model: Tensors, shard: Shard, /) -> Parts:
        """A site's parts in a later round."""

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """The state after a round, or `state.ended(...)` with the result; raises `AnalysisError`."""


class SingleAnalysis:
    """An analysis' steps, together with the counts of the values that imports changed."""

    def __init__(self, task: SumTask) -> None:
        if task.method not in ANALYSES:
            raise UnsupportedTaskError(f"there is no analysis {task.method!r}: choose from {', '.join(ANALYSES)}")
        if task.is_private:
            raise UnsupportedTaskError("an analysis uses exact sums, which have no epsilon: remove it")
        if task.rounds < task.analysis.min_rounds:
            raise UnsupportedTaskError(
                f"the analysis {task.method} needs at least {task.analysis.min_rounds} rounds: allow "
                f"{task.analysis.rounds}, it ends as soon as it has a result"
            )
        check_report_times(task)
        self.task = task
        grouped = task.planned is not None and task.planned.by and task.analysis.grouped_implementation
        imputation = CHECKED_IMPUTATION if task.version >= 3 else IMPUTED_IMPLEMENTATION
        imputed = task.planned is not None and task.planned.imputations and imputation
        self.analysis: AnalysisSteps = load(grouped or imputed or task.analysis.implementation)(task)
        self.changes = None if task.version == 1 or not task.schema else ChangeCounts(task)
        self.length = max(packed_length(self.layout(rounds)) for rounds in range(LAYOUTS))

    def layout(self, rounds: int) -> Layout:
        """The layout of the vector that sites send after this many rounds."""
        return {**self.analysis.layout(rounds), **(self.changes.layout if self.changes and not rounds else {})}

    def counts(self, shard: Shard) -> Parts:
        """A site's parts in the counting round."""
        return self.analysis.counts(shard) | (self.changes.counts(shard) if self.changes else {})

    def require_own_rows(self, state: State, shard: Shard) -> None:
        """Raise `DatasetError` if the pooled counts cannot include the site's rows."""
        own_rows = len(held_out(shard)) + (0 if self.task.analysis.evaluates_model else len(shard.train))
        if state.number("rows") + state.number("dropped") < own_rows:
            raise DatasetError("the pooled counts do not include this dataset's rows: publish the analysis again")

    def next_state(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """The state after one of the analysis' rounds, which it does not count yet."""
        try:
            if state.rounds == 0:
                state = state.updated({name: as_counts(values) for name, values in sums.items()})
                self.analysis.check(state)
            advanced = self.analysis.advance(state, sums, is_last=is_last)
        except AnalysisError as error:
            return state.ended({"terms": error.terms}, error.status)
        is_finished = advanced.status is Status.FINISHED
        state = advanced.updated(self.changes.published(state, advanced)) if self.changes and is_finished else advanced
        return state.ended({"terms": ()}, Status.OUT_OF_ROUNDS) if is_last and state.status is Status.RUNNING else state


class AnalysisEngine(SingleAnalysis):
    """The `Engine` of the analyses of version 1. It never changes the model."""

    def budget_share(self, number: int) -> float:
        """Equal parts, although exact sums have no privacy budget."""
        del number
        return 1 / self.task.rounds

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The site's vector. The site repeats the disclosure checks instead of relying on the validators' verdict.

        Raises:
            DatasetError: the dataset cannot be used, or the state is malformed or fails the checks.
        """
        try:
            with np.errstate(all="ignore"):  # the ring refuses values that are not finite
                state = State.from_bytes(start.state)
                parts = self._checked_parts(state, start, shard) if state.rounds else self.counts(shard)
                return Statistic(pack(self.layout(state.rounds), parts, self.length))
        except DatasetError:
            raise
        except AnalysisError as error:
            raise DatasetError(f"the analysis must not continue ({error}), so this site sends nothing") from error
        except (ValueError, LookupError, ArithmeticError) as error:
            raise DatasetError("the solver state does not fit the analysis: run `bflnode chain verify`") from error

    def _checked_parts(self, state: State, start: RoundStart, shard: Shard) -> Parts:
        if state.status is not Status.RUNNING:
            raise AnalysisError(state.status)
        self.analysis.check(state)
        self.require_own_rows(state, shard)
        return self.analysis.statistic(state, start.model, shard)

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next state. A failed analysis ends like a finished one, and its state says why.

        Raises:
            SpoiltSumError: no rows can give this sum.
        """
        try:
            with np.errstate(all="ignore"):  # a state refuses values that are not finite
                state = replace(State.from_bytes(start.state), sites=total.sites)
                sums = unpack(self.layout(state.rounds), total.values)
                state = self.next_state(state, sums, is_last=start.number >= self.task.rounds)
        except (ValueError, LookupError, ArithmeticError) as error:
            # A member can make the sum anything, such as a mean of no rows. That must not stop the validators.
            raise SpoiltSumError(f"the sum contradicts itself: {error}") from error
        state = replace(state, rounds=state.rounds + 1)
        return RoundResult(start.model, state.to_bytes(), state.status is not Status.RUNNING)
