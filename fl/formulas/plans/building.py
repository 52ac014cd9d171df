"""Builds a plan from plain dictionaries with the keys of a task file."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from difflib import get_close_matches
from typing import Any

from bflnode.fl.data.samples import printable
from bflnode.fl.formulas.analysis_registry import AnalysisKind
from bflnode.fl.formulas.parser import parse_factor, parse_formula, parse_subset
from bflnode.fl.formulas.plan import ANALYSIS_NAME, MAX_ANALYSES, Analysis, Plan
from bflnode.fl.formulas.terms import MAX_MAGNITUDE, Factor, PlanError, Product, Value
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.tables.schemas.columns import CategoryColumn
from bflnode.fl.tables.schemas.numeric_codes import ambiguous_number_fault
from bflnode.fl.tables.schemas.schema import Schema

from .checks import check_plan, planned_kind, prefixed
from .keys import ANALYSIS_KEYS

_COLUMN_ROLES = ("outcome", "time", "entry", "by")


def build_plan(analyses: Sequence[Mapping[str, Any]], schema: Schema) -> Plan:
    """Compile and validate analyses, such as `[{"analysis": "cox", "formula": "arm * sex + age"}]`.

    The keys are `ANALYSIS_KEYS`; None stands for an absent key. The outcome, the event and the follow-up time default
    to the schema's, the terms to all columns without a role, and the name to the kind, numbered if that repeats.

    Raises:
        PlanError: names the analysis, the key and the next step.
    """
    if len(analyses) > MAX_ANALYSES:
        raise PlanError(f"the plan has {len(analyses)} analyses: give at most {MAX_ANALYSES}")
    variables, built = Variables(schema), list[Analysis]()
    given = [{key: value for key, value in settings.items() if value is not None} for settings in analyses]
    given = _with_propensity_models(given)
    names = analysis_names(given)
    for number, (name, settings) in enumerate(zip(names, given, strict=True), 1):
        is_shown = isinstance(name, str) and ANALYSIS_NAME.fullmatch(name)
        with prefixed(f"analysis {name if is_shown else number}" if len(given) > 1 else ""):
            analysis = _analysis({**settings, "name": name}, variables)
        if analysis.propensity and analysis.propensity not in names:
            analysis = replace(analysis, propensity="", propensity_task=analysis.propensity)
        built.append(analysis)
    plan = Plan(_with_common_rows(built, given))
    check_plan(plan, variables)
    return Plan.from_bytes(plan.to_bytes())


def _with_common_rows(built: Sequence[Analysis], given: Sequence[Mapping[str, Any]]) -> tuple[Analysis, ...]:
    """Make the analyses with `complete_rows = true` require a value in every column that one of them reads."""
    sharing = [one for one, settings in zip(built, given, strict=True) if settings.get("complete_rows") is True]
    columns = tuple(dict.fromkeys(name for one in sharing for name in one.columns))
    return tuple(replace(one, complete_rows=columns) if one in sharing else one for one in built)


def _with_propensity_models(analyses: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Put each model that `propensity` gives as a table of settings before the analyses, and refer to it by name."""
    models: list[dict[str, Any]] = []
    named = [{**settings, "name": name} for settings, name in zip(analyses, analysis_names(analyses), strict=True)]
    for settings in named:
        weights = settings.get("weights")
        if isinstance(weights, Mapping) and isinstance(table := weights.get("propensity"), Mapping):
            model = {key: value for key, value in table.items() if value is not None}
            if settings.get("complete_rows"):
                model["complete_rows"] = settings["complete_rows"]
            models += [] if model in models else [model]
            settings["weights"] = {**weights, "propensity": f"propensity-{models.index(model) + 1}"}
    return [{**model, "name": f"propensity-{number}"} for number, model in enumerate(models, 1)] + named


def analysis_names(analyses: Sequence[Mapping[str, Any]]) -> list[Any]:
    """Each analysis' `name`, or else its kind, numbered if that repeats."""
    kinds = [str(settings.get("analysis", "")).strip().lower() for settings in analyses]
    return [
        settings.get("name", kind if kinds.count(kind) == 1 else f"{kind}-{kinds[: index + 1].count(kind)}")
        for index, (kind, settings) in enumerate(zip(kinds, analyses, strict=True))
    ]


def _analysis(settings: Mapping[str, Any], variables: Variables) -> Analysis:
    for key in (str(key) for key in settings if key not in ANALYSIS_KEYS):
        close = get_close_matches(key, ANALYSIS_KEYS, 1)
        advice = f"did you mean `{close[0]}`?" if close else f"choose from {', '.join(ANALYSIS_KEYS)}"
        raise PlanError(f"{printable(key)!r} is not a setting of an analysis: {advice}")
    name = str(settings.get("analysis", "")).strip().lower()
    kind, fields = planned_kind(name), dict[str, Any]()
    for key, value in settings.items():
        with prefixed(key):
            fields |= _read(key, value, variables)
    if "formula" in settings:
        if "columns" in settings:
            raise PlanError("both `formula` and `columns` list the terms: remove one")
        with prefixed("formula"):
            formula = parse_formula(_text(settings["formula"]), variables)
        for key in sorted(formula.roles.keys() & fields.keys()):
            raise PlanError(f"both the formula and `{key}` give the {key}: remove one")
        fields |= {**formula.roles, "terms": formula.terms}
    fields |= _default_roles(fields, kind, variables.schema)
    if "event" in fields:
        with prefixed("event"):
            fields["event"] = _events(fields["event"], fields.get("outcome", ""), variables)
    if "weights" in settings and "errors=robust" in kind.options:
        fields.setdefault("errors", "robust")
    analysis = Analysis(**{"terms": (), **fields}, kind=name)
    return analysis if "terms" in fields else replace(analysis, terms=_other_columns(analysis, kind, variables.schema))


def _read(key: str, value: object, variables: Variables) -> dict[str, Any]:
    """The fields of `Analysis` that one setting gives."""
    match key:
        case "analysis" | "formula":
            return {}
        case "complete_rows" if isinstance(value, bool):
            return {}  # its columns are known once all analyses are built
        case "columns":
            names = dict.fromkeys(variables.find(_text(name)).name for name in _listed(value))
            return {"terms": tuple((Factor("column", name),) for name in names)}
        case "weights" if isinstance(value, Mapping):
            if list(value) != ["propensity"]:
                raise PlanError('name a column, or write { propensity = "NAME" }')
            return {"propensity": _text(value["propensity"])}
        case _:
            return {key: _field(key, value, variables)}


def _field(key: str, value: object, variables: Variables) -> object:
    if key in (*_COLUMN_ROLES, "weights"):
        return variables.find(_text(value)).name
    if key in ("strata", "complete_rows"):
        return tuple(variables.find(_text(name)).name for name in _listed(value))
    if key in ("subset", "offset"):
        return (parse_subset if key == "subset" else parse_factor)(_text(value), variables)
    if key in ("report_times", "hazard_cuts"):
        return tuple(sorted(set(map(_number, _listed(value)))))
    if key in ("site_effects", "errors"):
        choice = ("fixed" if value else "none") if key == "site_effects" and isinstance(value, bool) else _text(value)
        return choice.strip().lower()
    return _number(value) if key == "censor_at" else value


def _default_roles(fields: Mapping[str, Any], kind: AnalysisKind, schema: Schema) -> dict[str, Any]:
    """The schema's roles. Its event and time belong to its target, so another outcome gets neither."""
    if not schema.target or fields.get("outcome", schema.target) != schema.target:
        return {}
    defaults: dict[str, Any] = {"outcome": schema.target}
    if len(schema.classes) == 2:
        defaults["event"] = schema.class_names[1]
    if schema.time and kind.has_curves:
        defaults["time"] = schema.time.name
    return {key: value for key, value in defaults.items() if key not in fields}


def _events(given: object, outcome: str, variables: Variables) -> tuple[Value, ...]:
    if not outcome:
        raise PlanError("this is a value of the outcome: name the outcome's column in `outcome`")
    values = _listed(given)
    if not values or not all(isinstance(value, str | int | float) for value in values):
        raise PlanError('give the value that counts as the event, such as 1 or "dead", or a list of values')
    if isinstance(column := variables[outcome], CategoryColumn) and (
        fault := ambiguous_number_fault(values, column.levels)
    ):
        raise PlanError(fault)
    texts = (str(value).lower() if isinstance(value, bool) else str(value) for value in values)
    return tuple(dict.fromkeys(variables.find_value(variables[outcome], text) for text in texts))


def _other_columns(analysis: Analysis, kind: AnalysisKind, schema: Schema) -> tuple[Product, ...]:
    """The schema's input columns without a role, and without those that the subset makes constant."""
    constant = {one.column for one in analysis.subset if one.operator in ("==", "in") and len(one.values) == 1}
    taken = set(replace(analysis, subset=(), complete_rows=()).columns) | (constant if kind.is_regression else set())
    return tuple((Factor("column", column.name),) for column in schema.columns if column.name not in taken)


def _text(value: object) -> str:
    if not isinstance(value, str) or not value.strip():
        raise PlanError("give text in quotes, or remove the setting")
    return value


def _number(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) <= MAX_MAGNITUDE:
        raise PlanError(f"give numbers up to {MAX_MAGNITUDE:g}")
    return float(value)


def _listed(value: object) -> list[object]:
    return list(value) if isinstance(value, list | tuple) else [value]
