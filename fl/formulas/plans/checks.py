"""Validates a plan against its schema and the implemented options. Requesters, sites and validators all run this."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache

from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS, IMPUTATION_OPTIONS, AnalysisKind
from bflnode.fl.formulas.coding import contrast_factors
from bflnode.fl.formulas.plan import Analysis, Plan
from bflnode.fl.formulas.terms import PlanError, quoted, value_text
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.tables.schemas.columns import DATE, CategoryColumn, NumberColumn
from bflnode.fl.tables.schemas.schema import Schema

OFFSET_KINDS = ("column", "log", "log1p", "per", "power")
"""The factors that are one number per row."""

_SPELLINGS = {"propensity": "weights from a propensity model"}


@lru_cache(maxsize=8)
def checked_plan(plan: bytes, schema: bytes) -> Plan:
    """Read and validate a published plan; raises `PlanError` or `SchemaError`."""
    if not schema:
        raise PlanError("a plan works on tables: give the task a schema")
    read = Plan.from_bytes(plan)
    check_plan(read, Variables(Schema.from_bytes(schema)))
    return read


def check_plan(plan: Plan, variables: Variables) -> None:
    """Raise `PlanError`, with the name of the analysis, unless every analysis can run."""
    named = {analysis.name: analysis for analysis in plan.analyses}
    for analysis in plan.analyses:
        with prefixed(f"analysis {analysis.name}" if len(named) > 1 else ""):
            kind = planned_kind(analysis.kind)
            _check_options(analysis, kind)
            _check_outcome(analysis, kind, variables)
            _check_roles(analysis, variables)
            _check_terms(analysis, kind, variables)
            if analysis.propensity:
                _check_propensity(analysis, named[analysis.propensity])


def planned_kind(name: str) -> AnalysisKind:
    """The registry's entry for a kind that a plan can hold; raises `PlanError`."""
    kinds = {key: kind for key, kind in ANALYSIS_KINDS.items() if not kind.evaluates_model}
    if name not in kinds:
        raise PlanError(f"analysis: choose from {', '.join(kinds)}")
    return kinds[name]


@contextmanager
def prefixed(place: str) -> Iterator[None]:
    """Put the place, if there is one, before the message of a `PlanError`."""
    try:
        yield
    except PlanError as error:
        if not place:
            raise
        raise PlanError(f"{place}: {error}") from error


def _check_options(analysis: Analysis, kind: AnalysisKind) -> None:
    if analysis.propensity_task:
        raise PlanError(
            f"weights: the plan has no analysis {analysis.propensity_task}: list the propensity model first in "
            "`analyses`; only `bflnode task publish` also takes a finished task"
        )
    for option in sorted(analysis.options - kind.options):
        others = [name for name, other in ANALYSIS_KINDS.items() if option in other.options]
        advice = f", or use the analysis {' or '.join(others)}" if others else ""
        raise PlanError(f"the analysis {analysis.kind} does not support {_spelled(option)}: remove the setting{advice}")
    if analysis.imputations and analysis.complete_rows:
        raise PlanError("`imputations` needs the incomplete rows: set `complete_rows = false` for this analysis")
    if analysis.imputations and (unsupported := sorted(analysis.options - IMPUTATION_OPTIONS)):
        raise PlanError(f"`imputations` cannot be combined with {_spelled(unsupported[0])}: remove one of them")


def _spelled(option: str) -> str:
    return _SPELLINGS.get(option, f"`{option.replace('=', ' = ')}`")


def _check_propensity(analysis: Analysis, model: Analysis) -> None:
    if planned_kind(model.kind).target != "classes":
        raise PlanError(f"weights: {model.name} gives no probabilities: name a logistic regression")
    if model.site_effects == "random" or model.weights or model.propensity:
        raise PlanError(f"weights: the propensity model {model.name} has weights or random intercepts: remove them")
    if model.imputations:
        raise PlanError(f"weights: the propensity model {model.name} has `imputations`: remove that setting")
    if model.outcome == analysis.outcome:
        raise PlanError(f"weights: {model.name} predicts this analysis' outcome: name a model of the treatment")
    for condition in (condition for condition in model.subset if condition not in analysis.subset):
        raise PlanError(f"weights: {model.name} has weights only where {condition.text}: add that to `subset`")


def _check_outcome(analysis: Analysis, kind: AnalysisKind, variables: Variables) -> None:
    if kind.follow_up == "required" and not analysis.time:
        raise PlanError(f"{kind.label} needs a follow-up time: name its column in `time`")
    if analysis.time and not kind.has_curves:
        raise PlanError(f"{kind.label} uses no follow-up time: remove `time`")
    for key in ("entry", "censor_at", "report_times", "hazard_cuts"):
        if getattr(analysis, key) and not analysis.time:
            raise PlanError(f"`{key}` needs a follow-up time: name its column in `time`, or remove `{key}`")
    if not analysis.outcome:
        if kind.is_regression or analysis.time or analysis.event:
            raise PlanError("the analysis has no outcome: name its column in `outcome`")
        return
    with prefixed("outcome"):
        column, name = variables[analysis.outcome], quoted(analysis.outcome)
    with prefixed("event"):
        variables.check_values(column.name, analysis.event)
    levels = column.levels if isinstance(column, CategoryColumn) else ()
    if kind.target == "numeric" and (levels or analysis.event):
        advice = "use the analysis logistic" if levels else "remove `event`"
        raise PlanError(f"{kind.label} needs a numeric outcome, but {name} is used as categorical: {advice}")
    if not analysis.event and (analysis.time or kind.target == "classes" or (levels and kind.is_regression)):
        example = value_text(levels[-1]) if levels else "1"
        raise PlanError(f"the event is never guessed: set `event` to its value in {name}, such as {example}")
    if levels and len(analysis.event or levels[:1]) == len(levels):
        raise PlanError(f"{name} has no level besides the event: correct `event`, or choose another outcome")


def _check_roles(analysis: Analysis, variables: Variables) -> None:
    numeric = [("time", analysis.time), ("entry", analysis.entry), ("weights", analysis.weights)]
    numeric += [("offset", analysis.offset.column)] if analysis.offset else []
    for key, name in numeric:
        with prefixed(key):
            if name and (not isinstance(column := variables[name], NumberColumn) or column.unit == DATE):
                raise PlanError(f"{quoted(name)} is categorical or a date: name a numeric column")
    for key, name in (("by", analysis.by), *(("strata", name) for name in analysis.strata)):
        with prefixed(key):
            if name and not isinstance(variables[name], CategoryColumn):
                raise PlanError(f"{quoted(name)} is numeric: name a categorical column")
    if analysis.offset and (analysis.offset.kind not in OFFSET_KINDS or analysis.offset.level):
        raise PlanError("offset: give a numeric column or its logarithm, such as log(years)")
    with prefixed("complete_rows"):
        for name in analysis.complete_rows:
            variables[name]  # raises for an unknown column
    with prefixed("subset"):
        for condition in analysis.subset:
            variables.check_condition(condition)
    roles = [name for name in (analysis.outcome, analysis.time, analysis.entry, analysis.by, *analysis.strata) if name]
    for name in roles:
        if roles.count(name) > 1 or (name in analysis.term_columns and name != analysis.entry):
            raise PlanError(f"{quoted(name)} has two roles among terms, outcome, time, strata and by: remove one")


def _check_terms(analysis: Analysis, kind: AnalysisKind, variables: Variables) -> None:
    if kind.is_regression and not analysis.terms:
        raise PlanError("the regression has no terms: give them in `formula`")
    with prefixed("formula"):
        for product in analysis.terms:
            for factor in product:
                variables.check_factor(factor)
            if not kind.is_regression and (len(product) > 1 or product[0].kind != "column" or product[0].level):
                raise PlanError(f"the analysis {analysis.kind} takes plain columns: list them in `columns`")
        contrast_factors(analysis.terms, variables.is_categorical)
