"""The schema that an analysis of a plan sees, in which its roles are the target, the classes and the time."""

from dataclasses import replace

from bflnode.fl.data.samples import MAX_CLASS_NAME
from bflnode.fl.formulas.plan import Analysis
from bflnode.fl.formulas.terms import Value, number_text
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema

_NO_COLUMNS = NumberColumn(name="(no columns)")
"""A schema needs a column, but an analysis may only count rows."""


def analysis_schema(analysis: Analysis, variables: Variables) -> Schema:
    """The schema of a validated analysis. With an event, the first class is its absence and the second the event."""
    outcome = variables[analysis.outcome] if analysis.outcome else None
    names = _class_names(outcome, analysis.event) if outcome else ()
    return Schema(
        target=analysis.outcome,
        classes=tuple(TargetClass(name=name[:MAX_CLASS_NAME], values=(name,)) for name in names),
        columns=tuple(variables[name] for name in analysis.term_columns) or (_NO_COLUMNS,),
        version=variables.schema.version,
        numeric_target=_untransformed(outcome) if outcome and not names else None,
        time=_untransformed(variables[analysis.time]) if analysis.time else None,
    )


def _class_names(outcome: SchemaColumn, events: tuple[Value, ...]) -> tuple[str, ...]:
    levels = outcome.levels if isinstance(outcome, CategoryColumn) else ()
    if not events:
        return levels
    event = " or ".join(value if isinstance(value, str) else number_text(value) for value in events)
    return " or ".join(level for level in levels if level not in events) or f"not {event}", event


def _untransformed(column: SchemaColumn) -> NumberColumn:
    assert isinstance(column, NumberColumn), "the plan was validated"
    return replace(column, transform="", has_indicator=False)
