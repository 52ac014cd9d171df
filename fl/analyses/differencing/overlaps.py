"""The stage of a task that sums the intersections of its row sets with each other and with those of other tasks.

    values:  upper triangle of the matrix (`leverage.Membership`) | tally of the other tasks that the sites included

It follows the one-way checks. In the next round, each site applies the leverage rule before it sends any value.
`SubsetOverlaps` applies the same rule to the analyses' subsets two rounds earlier, before the one-way counts.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.rows import persons_of
from bflnode.fl.analyses.state import State, Status
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask

from .leverage import (
    HISTORY_WIDTH,
    MAX_RANK,
    SPARE_COLUMNS,
    History,
    Mask,
    Membership,
    isolates,
    per_person,
    projection,
    rank,
)
from .row_sets import RowSets, without_empty_cells

MAX_OWN_WIDTH = 384
"""Columns for a task's own sets, which keeps the matrix within 2 MB. In a task with more sets, equal ones share a
column. Version 2 projects them like earlier sets instead, and then its analyses pass or fail together."""

SUBSET_CHECK_VERSION = 3
"""The first analysis version that checks subsets before the counts, and judges each analysis of a large plan alone."""

_UNEQUAL = (
    "in a plan of this size it is checked together with an analysis of the same groups, but discarded values give the "
    "two different rows at this site, so it needs a task of its own"
)

TALLY_SLOTS = 64
"""Counters among which other tasks are spread by their id."""


@dataclass(frozen=True, slots=True)
class SiteRows:
    """What a site brings to the stage.

    Attributes:
        sets: (the task's sets, rows), without empty cells.
        persons: (rows,), equal for the rows of one person; None if each row is its own person.
        sent: the indices of the sets that are in the matrix.
        history: the sets of other tasks.
    """

    sets: Mask
    persons: NDArray[np.uint64] | None
    sent: Collection[int]
    history: History


class Overlaps:
    """The task-wide check of a task's analyses; see `staged.task_check.TaskCheck`.

    Its `site_sums` and `objections` know no other task. A node uses `sums` and `verdict` with its history.

    Attributes:
        spans: the indices of each analysis' sets among those of the task.
        columns: the names of the columns that the task reads.
    """

    def __init__(self, analyses: Sequence[SumTask]) -> None:
        self.analyses = tuple(map(RowSets, analyses))
        ends = [0, *accumulate(one.count for one in self.analyses)]
        self.spans = tuple(map(range, ends, ends[1:]))
        self.columns = tuple(dict.fromkeys(name for one in self.analyses for name in one.columns))
        self._places = self._assign_places(ends[-1])
        width = len(set(self._places.values()))
        self._weights = projection(b"", width, MAX_OWN_WIDTH) if width > MAX_OWN_WIDTH else None
        self._width = HISTORY_WIDTH + min(width, MAX_OWN_WIDTH)
        self.size = self._width * (self._width + 1) // 2 + TALLY_SLOTS

    def _assign_places(self, count: int, /) -> dict[int, int]:
        """For each set in the matrix, its place among the task's own columns."""
        if count <= MAX_OWN_WIDTH or self.analyses[0].task.version < SUBSET_CHECK_VERSION:
            return {index: index for index in range(count)}
        places = _numbered(dict(enumerate(key for one in self.analyses for key in one.definitions)))
        if (distinct := len(set(places.values()))) > MAX_OWN_WIDTH:
            raise UnsupportedTaskError(
                f"the analyses have {distinct} different subsets, groups and levels, but the disclosure checks take at "
                f"most {MAX_OWN_WIDTH}: merge levels, or split the plan into several tasks"
            )
        return places

    def masks(self, shard: Shard) -> Mask:
        """(sets, stored rows) of all analyses."""
        return np.concatenate([one.masks(shard) for one in self.analyses])

    def summed(self, states: Sequence[State]) -> list[int]:
        """The indices of the sets over which the running analyses are going to sum values."""
        found = zip(self.analyses, self.spans, states, strict=True)
        return [span[index] for one, span, state in found for index in one.summed(state)]

    def without_curves(self) -> tuple[int, ...]:
        """The indices of all sets but the levels of descriptions, for a task whose counts are not known."""
        found = zip(self.analyses, self.spans, strict=True)
        return tuple(index for one, span in found for index in (span if one.task.analysis.is_regression else span[:1]))

    def site_sums(self, shard: Shard, states: Sequence[State]) -> Vector:
        """The values of a site without other tasks."""
        return self.sums(self._alone(shard, states), ())

    def objections(self, pooled: Vector, shard: Shard, states: Sequence[State], min_cell: int) -> Mapping[int, str]:
        """The verdict of a site without other tasks."""
        site = self._alone(shard, states)
        return self.verdict(pooled, site, site.sent, max(min_cell, MIN_CELL))

    def sums(self, site: SiteRows, tasks: Collection[bytes]) -> Vector:
        """A site's values; `tasks` are the ids of the other tasks that its history accounts for."""
        matrix = self._membership(site).intersections()
        tally = np.bincount(np.array([tally_slot(task) for task in tasks], np.intp), minlength=TALLY_SLOTS)
        return np.concatenate([matrix[np.triu_indices(self._width)], tally])

    def verdict(
        self,
        pooled: Vector,
        site: SiteRows,
        summed: Collection[int],
        min_cell: int = MIN_CELL,
        *,
        uses_history: bool = True,
    ) -> dict[int, str]:
        """The analyses to which a site objects, with its reasons.

        Analyses are accepted in the plan's order, as long as the rule holds. Other sites may object to more of them,
        and fewer sets never raise a leverage.

        Args:
            pooled: the sum of the sites' values.
            site: as it was for `sums`.
            summed: the sets of the analyses that are still running.
            min_cell: the fewest people that a combination of sets may isolate.
            uses_history: whether the sets of other tasks count.
        """
        matrix, membership, summed = np.zeros((self._width, self._width)), self._membership(site), set(summed)
        matrix[np.triu_indices(self._width)] = pooled[:-TALLY_SLOTS]
        matrix += np.triu(matrix, 1).T
        unequal = dict.fromkeys(self._misrepresented(site, summed), _UNEQUAL)
        own = {at: self._columns_of(summed.intersection(span)) for at, span in enumerate(self.spans)}
        own = {at: columns for at, columns in own.items() if columns and at not in unequal}
        history = range(HISTORY_WIDTH if uses_history else 0)

        def reason(columns: Sequence[int], subject: str) -> str:
            if not (chosen := list(dict.fromkeys((*history, *columns)))):
                return ""
            leverages = per_person(membership.leverages(matrix, chosen), site.persons)
            return _isolation_text(subject, leverages, min_cell)

        if full := self._limit_text(matrix):
            return unequal | dict.fromkeys(own, full)
        return unequal | self._in_plan_order(own, reason)

    def _in_plan_order(
        self, own: Mapping[int, list[int]], reason: Callable[[Sequence[int], str], str]
    ) -> dict[int, str]:
        """The objections, given each analysis' columns and the test of a set of columns."""
        subject = "its subset, levels and filters, alone or with those of other analyses,"
        every = [column for columns in own.values() for column in columns]
        found = reason(every if self._weights is None else range(HISTORY_WIDTH, self._width), subject)
        if not found:
            return {}
        if earlier := reason((), "the row sets of earlier tasks already"):
            return dict.fromkeys(own, earlier)
        if self._weights is not None:
            return dict.fromkeys(own, found)
        accepted: list[int] = []
        objections = {}
        for at, columns in own.items():
            if found := reason([*accepted, *columns], subject):
                objections[at] = found
            else:
                accepted += columns
        return objections

    def _limit_text(self, matrix: Vector) -> str:
        if rank(matrix[:HISTORY_WIDTH, :HISTORY_WIDTH]) > MAX_RANK:
            return f"earlier tasks have used more than {MAX_RANK} independent row sets, the most that can be checked"
        limit = MAX_OWN_WIDTH - SPARE_COLUMNS
        if self._weights is not None and rank(matrix[HISTORY_WIDTH:, HISTORY_WIDTH:]) > limit:
            return f"the task has more than {limit} independent row sets, the most that can be checked"
        return ""

    def _columns_of(self, sets: Collection[int]) -> list[int]:
        return sorted({HISTORY_WIDTH + self._places[index] for index in sets})

    def _membership(self, site: SiteRows) -> Membership:
        return Membership(site.history, self._own_columns(site), self._weights)

    def _own_columns(self, site: SiteRows) -> Mask:
        """(places, rows). Each place has the union of its sets."""
        columns = np.zeros((len(set(self._places.values())), site.sets.shape[1]), np.bool_)
        for index in site.sent:
            columns[self._places[index]] |= site.sets[index]
        return columns

    def _misrepresented(self, site: SiteRows, summed: Collection[int], /) -> list[int]:
        """The analyses with a set that differs from its shared column, and that the matrix therefore cannot clear."""
        columns = self._own_columns(site)
        sent = (index for index in site.sent if index in summed)
        unequal = {index for index in sent if not np.array_equal(site.sets[index], columns[self._places[index]])}
        return [at for at, span in enumerate(self.spans) if unequal.intersection(span)]

    def _alone(self, shard: Shard, states: Sequence[State]) -> SiteRows:
        sets = self.masks(without_empty_cells(shard, self.columns))
        return SiteRows(sets, persons_of(shard), self.summed(states), History())


class SubsetOverlaps(Overlaps):
    """The same check in the task's first round, on the sets that decide the counts of the outcome.

    No pooled count is known yet, and the matrix would describe the only person of a rare level. So the repetitions of
    an analysis `by` a column share one place, and their levels wait for the full matrix.
    """

    def summed(self, states: Sequence[State]) -> list[int]:
        """The indices of the sets over which the running analyses are going to count."""
        running = (span for span, state in zip(self.spans, states, strict=True) if state.status is Status.RUNNING)
        return [index for span in running for index in span if index in self._places]

    def values_of(self, analyses: Collection[int]) -> Mask:
        """Which of the summed values count rows of these analyses, and are of no use to the others."""
        is_needed = np.arange(self._width) < HISTORY_WIDTH
        for at, span in enumerate(self.spans):
            if at not in analyses:
                is_needed[self._columns_of(self._places.keys() & span)] = True
        first, second = np.triu_indices(self._width)
        return np.concatenate([~(is_needed[first] & is_needed[second]), np.zeros(TALLY_SLOTS, np.bool_)])

    def _assign_places(self, _count: int, /) -> dict[int, int]:
        pairs = zip(self.analyses, self.spans, strict=True)
        return _numbered({span[index]: (one.task.name, index) for one, span in pairs for index in one.counted})

    def _misrepresented(self, _site: SiteRows, _summed: Collection[int], /) -> list[int]:
        return []


def _numbered(keys: Mapping[int, Hashable]) -> dict[int, int]:
    """Replace each key by its rank of first occurrence."""
    numbers: dict[Hashable, int] = {}
    return {index: numbers.setdefault(key, len(numbers)) for index, key in keys.items()}


def tally_slot(task: bytes) -> int:
    """The counter of a task."""
    return sha256(task).digest()[0] % TALLY_SLOTS


def omitted_tasks(pooled: Vector, expected: Mapping[bytes, int]) -> set[bytes]:
    """The tasks that some site may have left out of the matrix, given how many of the sites took part in each."""
    slots = {task: tally_slot(task) for task in expected}
    least = np.bincount(np.array([*slots.values()], np.intp), [*expected.values()], TALLY_SLOTS)
    return {task for task, slot in slots.items() if pooled[-TALLY_SLOTS:][slot] < least[slot]}


def _isolation_text(subject: str, leverages: Vector, min_cell: int) -> str:
    if not (people := int(np.count_nonzero(isolates(leverages, min_cell)))):
        return ""
    return (
        f"{subject} can single out {people} of this site's people (leverage {leverages.max():.2f}, limit "
        f"{1 / (min_cell - 1):.2f})"
    )
