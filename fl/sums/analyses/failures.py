"""The message of a failed analysis: the cause, the columns, and the next step."""

from collections.abc import Sequence
from itertools import groupby

from bflnode.fl.sums.analysis_registry import load
from bflnode.fl.sums.task import SumTask

from .design import Term
from .fitting import END_OF_GROUP
from .limits import MIN_CELL
from .state import State, Status

_MESSAGES = {
    Status.FEW_ROWS: "disclosure check: only {rows} rows are usable, but {needed}",
    Status.FEW_SITES: "disclosure check: fewer than {sites} sites have usable rows and outcomes, so the sum would not "
    "hide them: add sites, or remove columns that some sites lack",
    Status.RARE_OUTCOME: "disclosure check: the outcome occurs, or varies within sites, in fewer than {cell} rows: add "
    "data or choose another target",
    Status.RARE_LEVEL: "disclosure check: fewer than {cell} rows have {names}: merge rare levels, or remove the column",
    Status.NO_VARIATION: "disclosure check: within sites, fewer than {cell} rows vary in {names}, which would expose "
    "those rows or a site: remove the column",
    Status.COLLINEAR: "collinear columns: {dependencies}: remove the redundant columns",
    Status.PERFECT_FIT: "the target follows exactly from {names}: remove columns that are derived from the target",
    Status.SEPARATION: "separation: some outcomes are predicted perfectly by {names}, so the estimates are infinite: "
    "merge levels, or remove the column",
    Status.NOT_CONVERGED: "no convergence in {rounds} rounds, the estimates for {names} still change: check these "
    "columns for separation and extreme values, or allow more rounds",
    Status.OUT_OF_ROUNDS: "failed rounds left too few of the task's {rounds}: publish it again",
}


def failure_message(task: SumTask, state: State, terms: Sequence[Term]) -> str:
    """One line for a failed state."""
    runs = groupby(map(int, state["terms"]), lambda index: index == END_OF_GROUP)
    groups = [[_label(terms[index]) for index in run] for is_end, run in runs if not is_end]
    dependencies = (
        f"{first} is a linear combination of {', '.join(others)}"
        if others
        else f"{first} hardly varies, relative to its scale in the schema"
        for first, *others in groups
    )
    return _MESSAGES[state.status].format(
        names=", ".join(name for group in groups for name in group) or "the columns",
        dependencies="; ".join(dependencies),
        rows=int(state.number("rows")),
        needed=load(task.analysis.implementation).ROWS_NEEDED,
        sites=task.min_sites,
        rounds=task.rounds,
        cell=MIN_CELL,
    )


def _label(term: Term) -> str:
    return term.column if term.level is None else f"{term.column} = {term.level}"
