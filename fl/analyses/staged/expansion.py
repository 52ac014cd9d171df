"""The analyses that a task runs: those of its plan, with one repetition per level where the plan says `by`.

An exact description is not repeated. It compares the levels itself, and gets the column `by` as its first variable.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from bflnode.fl.analyses.results import analysis_label
from bflnode.fl.analyses.rows import Selection
from bflnode.fl.formulas.terms import Condition, Factor
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key

MAX_MEMBERS = 128
"""Analyses of a task, after `by` is expanded. Each one reads a site's rows again in every round."""


@dataclass(frozen=True, slots=True)
class MemberTask:
    """A single analysis. If the plan repeats it `by` a column, this is the repetition for one `level`."""

    task: SumTask
    by: str | None = None
    level: str | None = None

    @property
    def name(self) -> str:
        """The name in the plan, which all levels share."""
        return self.task.name

    @property
    def label(self) -> str:
        """Such as "adjusted (sex = F)"."""
        return analysis_label(self.name, self.by, self.level)


def member_tasks(task: SumTask) -> tuple[MemberTask, ...]:
    """The task's analyses, in the order of their slots in the vector.

    Raises:
        ValueError: the plan is invalid, has too many analyses, or may read one source column twice.
    """
    members = tuple(member for analysis in task.analyses() for member in _repetitions(analysis))
    if len(members) > MAX_MEMBERS:
        raise UnsupportedTaskError(
            f"with one analysis per level of `by`, the plan has {len(members)}, but the limit is {MAX_MEMBERS}: merge "
            "levels, or split the plan into several tasks"
        )
    if not task.analysis.evaluates_model:
        _refuse_twin_columns(task)
    return members


def _repetitions(task: SumTask) -> Iterator[MemberTask]:
    planned = task.planned
    if planned is None or not planned.by:
        yield MemberTask(task)
        return
    if task.analysis.grouped_implementation and not task.is_private:
        yield MemberTask(task.for_analysis(replace(planned, terms=((Factor("column", planned.by),), *planned.terms))))
        return
    column = Variables(Schema.from_bytes(task.schema))[planned.by]
    assert isinstance(column, CategoryColumn), "the plan was validated"
    for level in column.levels:
        subset = (*planned.subset, Condition(planned.by, "==", (level,)))
        yield MemberTask(task.for_analysis(replace(planned, by="", subset=subset)), planned.by, level)


def _refuse_twin_columns(task: SumTask) -> None:
    """Two codings of one column can differ in a single value, and so in a single person."""
    names: list[str] = []
    for analysis in task.analyses():
        if analysis.planned is not None:
            names += analysis.planned.columns
        else:
            selection = Selection(analysis)
            columns = (*selection.columns, selection.schema.time)
            names += [selection.schema.target, *(column.name for column in columns if column)]
    first: dict[str, str] = {}
    for name in names:
        if (twin := first.setdefault(name_key(name), name)) != name:
            raise UnsupportedTaskError(
                f"the columns {twin!r} and {name!r} can read the same column of a site's file, because names are "
                "matched without case, spaces, underscores and hyphens: remove or rename one"
            )
