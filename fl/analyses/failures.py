"""The message of a failed analysis: the cause, the columns, and the next step."""

from collections.abc import Sequence
from itertools import groupby

from bflnode.fl.formulas.analysis_registry import load
from bflnode.fl.formulas.basis import interval_labels
from bflnode.fl.sums.task import SumTask

from .cells import SUPPRESSED
from .design import Term
from .fitting import BASELINE, END_OF_GROUP, OUTCOME, SITE_VARIANCE
from .imputation.checked import FIT_ROUNDS, MAX_SWEEPS
from .limits import MIN_CELL, MIN_RANDOM_SITES
from .regressions.disclosure import ROLES
from .results import INTERCEPT
from .state import State, Status

_LEAVE_OUT = "leave those rows out with a condition on the column in `subset`, which a missing value never meets"

_COLUMN_FAILURES = (
    Status.NOT_IMPUTABLE,
    Status.FEW_MISSING,
    Status.FEW_OBSERVED,
    Status.EXACT_IMPUTATION,
    Status.SLOW_IMPUTATION,
)
"""Their indices are positions among the columns of the terms."""

_MESSAGES = {
    Status.FEW_ROWS: "disclosure check: only {rows} rows are usable, but {needed}",
    Status.FEW_SITES: "disclosure check: fewer than {sites} sites have usable rows and outcomes, so the sum would not "
    "hide them: add sites, or remove columns that some sites lack",
    Status.RARE_OUTCOME: "disclosure check: the outcome occurs, or varies within sites, in fewer than {cell} rows: add "
    "data or choose another target",
    Status.RARE_LEVEL: "disclosure check: fewer than {cell} rows have {names}: merge rare levels, or remove the column",
    Status.NO_VARIATION: "disclosure check: within sites, fewer than {cell} rows vary in {names}, which would expose "
    "those rows or a site: remove the column",
    Status.SPARSE_INTERVAL: "disclosure check: fewer than {cell} rows lie between or beyond the points of {names}: "
    "move or remove points",
    Status.UNDEFINED_VALUE: "{names} is undefined for some rows, as the logarithm of 0 is: use log1p() or another "
    "function, or leave those rows out with `subset`",
    Status.INVALID_OFFSET: "the offset is undefined for some rows, as the logarithm of 0 is: leave those rows out with "
    "`subset`",
    Status.INVALID_WEIGHT: "some weights are 0 or negative: leave those rows out with `subset`",
    Status.FEW_PERSONS: "disclosure check: the {rows} usable rows belong to too few persons, since {needed}",
    Status.UNNAMED_PERSONS: "a person identifier repeats at a site that has not named it, so its rows cannot be "
    "grouped by person: add the dataset there again with `--unit COLUMN`",
    Status.FEW_RANDOM_SITES: f"disclosure check: random intercepts need {MIN_RANDOM_SITES} sites with usable rows, or "
    'their sums could be solved for single sites: add sites, or set site_effects = "fixed"',
    Status.SPARSE_HAZARD: "disclosure check: fewer than {cell} persons have an event in {names}: remove some of the "
    "hazard_cuts",
    Status.RARE_ROLE: "disclosure check: within sites, fewer than {cell} persons vary in {names}, which would expose "
    "those persons or a site: remove the setting",
    Status.UNEVEN_WEIGHTS: "disclosure check: a few persons hold most of the weight, so the sums would show their "
    "values: truncate the weights, or remove terms",
    Status.NOT_A_COUNT: "the outcome is not a count, since some values are negative or not whole: correct `outcome`, "
    'or for fractions set errors = "robust"',
    Status.NOT_IMPUTABLE: "some rows lack {names}, but only a numeric column with one coefficient and no interaction "
    f"can be imputed: {_LEAVE_OUT}",
    Status.FEW_MISSING: "disclosure check: so few rows lack {names} that imputing would expose them, since it needs "
    f"{MIN_CELL}, and 3 more than the model has terms: {_LEAVE_OUT}",
    Status.FEW_OBSERVED: "disclosure check: too few rows, or fewer than {sites} sites, have values of {names} to "
    "impute the others: remove the column",
    Status.SPARSE_MISSING: "disclosure check: within a level or an outcome, a single row lacks a value, or fewer than "
    "{cell} rows have one ({cells}): merge levels, or leave the incomplete rows out with a condition on the imputed "
    "column in `subset`",
    Status.EXACT_IMPUTATION: "{names} follows exactly from the other columns and the outcome, so it cannot be imputed: "
    "remove the column",
    Status.SLOW_IMPUTATION: "the imputations of {names} have not converged, so the estimates would be biased. Usually "
    "most rows of some group lack the value: {more_sweeps}leave that group out with `subset`, or remove the column",
    Status.ONE_ARM_SITE: "all rows of a site have one treatment, and only one of the two models has site effects, so "
    "the weights do not balance the treatments: give the propensity model and this analysis the same site_effects "
    "(false to compare that site with the others)",
    Status.OVERFLOW: "the sums are too large or too small to compute: check the columns for extreme values, and that "
    "an offset is a logarithm, such as log(years)",
    Status.COLLINEAR: "collinear columns: {dependencies}: remove the redundant columns",
    Status.PERFECT_FIT: "the target follows exactly from {names}: remove columns that are derived from the target",
    Status.SEPARATION: "separation: some outcomes are predicted perfectly by {names}, so the estimates are infinite: "
    "merge levels, or remove the column",
    Status.NOT_CONVERGED: "no convergence in {rounds} rounds, the estimates for {names} still change: check these "
    "columns for separation and extreme values, or allow more rounds",
    Status.OUT_OF_ROUNDS: "failed rounds left too few of the task's {rounds}: publish it again",
    Status.OBJECTED: "disclosure check: a site objected before {withheld}. The usual cause is a row that stands alone, "
    "through an extreme value or a rare combination of levels: transform or remove such columns. Or its subset, levels "
    "and cuts single out a few people, perhaps with those of other analyses: use larger groups. The site stays "
    "anonymous, and only its own node shows the reason, in `task result`",
    Status.DEPENDENCY_FAILED: "it needs the result of an analysis that failed: correct that one",
    Status.CONTRADICTORY: "its sums contradict each other, or overflow: check the columns' scales in the schema, and "
    "publish it again",
}

_SUBSET_OBJECTION = (
    "disclosure check: a site objected before {withheld}. The usual cause is a subset that keeps or excludes only a "
    "few of its people: change the subset, or ask the sites to approve a new task with `--allow small-filter`. The "
    "site stays anonymous, and only its own node shows the reason, in `task result`"
)


def failure_message(
    task: SumTask, state: State, terms: Sequence[Term], withheld: str = "", *, is_uncounted: bool = False
) -> str:
    """One line for a failed state.

    After an objection, `withheld` names the sums that were not released. With `is_uncounted`, these include the number
    of rows, so the objection concerns the subset.
    """
    runs = groupby(map(int, state["terms"]), lambda index: index == END_OF_GROUP)
    groups = [
        list(dict.fromkeys(_name(task, state.status, terms, index) for index in run))
        for is_end, run in runs
        if not is_end
    ]
    dependencies = (
        f"{first} is a linear combination of {', '.join(others)}"
        if others
        else f"{first} hardly varies, relative to its scale in the schema"
        for first, *others in groups
    )
    rows, needed = int(state.number("rows")), load(task.analysis.implementation).ROWS_NEEDED
    if task.analysis.is_regression and not state.rounds:
        needed = f"at least {2 * MIN_CELL} are needed: remove columns with missing values, or widen the subset"
    is_subset_refused = state.status is Status.OBJECTED and is_uncounted
    message = (_SUBSET_OBJECTION if is_subset_refused else _MESSAGES[state.status]).format(
        names=", ".join(name for group in groups for name in group) or "the columns",
        cells="; ".join(f"{first} for {', '.join(others)}" for first, *others in groups),
        dependencies="; ".join(dependencies),
        rows=f"1 to {MIN_CELL - 1}" if rows == SUPPRESSED else rows,
        needed=needed,
        withheld=withheld,
        sites=task.min_sites,
        rounds=task.rounds,
        cell=MIN_CELL,
        more_sweeps=f"set rounds = {MAX_SWEEPS + FIT_ROUNDS}, " if task.rounds < MAX_SWEEPS + FIT_ROUNDS else "",
    )
    columns = ", ".join(dict.fromkeys(term.column for term in terms if term.column != INTERCEPT))
    return f"{message} (its columns: {columns})" if task.version > 1 and columns and not groups else message


def _pointed_factors(term: Term) -> str:
    return " or ".join(
        part.factor.text for part in term.parts if len(part.factor.numbers) > 1 or part.factor.kind == "cut"
    )


def _name(task: SumTask, status: Status, terms: Sequence[Term], index: int) -> str:
    """The term, other parameter, role or the interval of hazard_cuts that an index in a failure stands for."""
    if status is Status.SPARSE_HAZARD and task.planned is not None:
        return f"the interval {interval_labels(task.planned.hazard_cuts)[index]}"
    if status in _COLUMN_FAILURES and task.planned is not None:
        return task.planned.term_columns[index]
    if index == OUTCOME:
        return "one of the outcomes"
    if status is Status.RARE_ROLE:
        return f"`{ROLES[index]}`"
    if index in (BASELINE, SITE_VARIANCE):
        return "the baseline hazard" if index == BASELINE else "the variance between sites"
    return _pointed_factors(terms[index]) if status is Status.SPARSE_INTERVAL else _label(terms[index])


def _label(term: Term) -> str:
    return term.column if term.level is None else f"{term.column} = {term.level}"
