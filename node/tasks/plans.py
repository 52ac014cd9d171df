"""The analysis plan that a task's settings describe."""

from typing import Any

from bflnode.fl.formulas.plan import Plan
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.formulas.plans.keys import PLAN_KEYS, SHARED_KEYS
from bflnode.fl.formulas.terms import PlanError
from bflnode.fl.tables.views.roles import offered

from .builder import TaskSettingsError
from .task_file import TaskSettings


def plan_of(settings: TaskSettings) -> Plan | None:
    """The compiled plan of resolved settings; None if the task needs none.

    Raises:
        TaskSettingsError: names the analysis, the setting and, in a formula, the position.
    """
    if not settings.has_plan or settings.columns is None:
        return None
    shared = {key: _value(settings, key) for key in (*SHARED_KEYS, *PLAN_KEYS) if settings.is_given(key)}
    try:
        return build_plan([{**shared, **own} for own in settings.analyses or ({},)], settings.columns)
    except PlanError as error:
        raise TaskSettingsError(str(error)) from error


def with_used_columns(settings: TaskSettings) -> TaskSettings:
    """Cut a data dictionary down to the plan's columns, since a site must offer every column of a task's schema."""
    plan, schema = plan_of(settings), settings.columns
    if plan is None or schema is None or not schema.is_dictionary:
        return settings
    used = [name for analysis in plan.analyses for name in analysis.columns]
    return settings.model_copy(update={"columns": offered(schema, list(dict.fromkeys(used)))})


def _value(settings: TaskSettings, key: str) -> Any:
    return settings.selected_columns if key == "columns" else getattr(settings, key)
