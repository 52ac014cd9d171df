"""Reads the raw values of a task's analysis settings, before `task_file` validates them."""

from collections.abc import Mapping
from typing import Any

from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS, IMPUTATION_SWEEPS, ITERATIVE_ROUNDS, QUARTILE_ROUNDS
from bflnode.fl.formulas.plan import SITE_EFFECTS


def read_site_effects(value: object) -> str:
    """One of `SITE_EFFECTS`, from its name in any case or from a boolean; raises `ValueError`."""
    choice = ("fixed" if value else "none") if isinstance(value, bool) else str(value).strip().lower()
    if choice not in SITE_EFFECTS:
        raise ValueError('write "fixed" or true, "none" or false, or "random"')
    return choice


def as_tuple(value: object) -> tuple[object, ...]:
    """A list, or a single value that stands for one."""
    return tuple(value) if isinstance(value, list | tuple) else (value,)


def read_complete_rows(value: object) -> object:
    """True, false, or the names of columns; raises `ValueError`."""
    if isinstance(value, bool | None):
        return value
    if not all(isinstance(name, str) for name in as_tuple(value)):
        raise ValueError("write true for all columns of the plan, or list columns")
    return as_tuple(value)


def read_weights(value: object) -> object:
    """A column's name, or a table that names a propensity model; raises `ValueError`."""
    is_model = isinstance(value, Mapping) and list(value) == ["propensity"] and isinstance(value["propensity"], str)
    if not (is_model or isinstance(value, str | None)):
        raise ValueError('name a column, or write { propensity = "NAME" }')
    return value


def _needs_iteration(analysis: Mapping[str, Any]) -> bool:
    """Whether the options make even a linear regression take further rounds."""
    has_sandwich = str(analysis.get("errors", "model")).strip().lower() != "model"
    is_random = str(analysis.get("site_effects")).strip().lower() == "random"
    return is_random or "weights" in analysis or has_sandwich


def implied_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """The defaults that follow from `evaluate`, `analysis`, `analyses` and `shared_noise`."""
    model = values.get("evaluate")
    implied: dict[str, Any] = {"analysis": "evaluate", "initial": model} if model and isinstance(model, str) else {}
    default, listed = values.get("analysis", implied.get("analysis")), values.get("analyses")
    tables = [one for one in listed if isinstance(one, Mapping)] if isinstance(listed, list | tuple) else []
    names = [str(one.get("analysis", default)).strip().lower() for one in tables or [{}]]
    # A table without a valid kind still makes the task an analysis; compiling the plan then names the table.
    kinds = [name for name in names if name in ANALYSIS_KINDS] or (["describe"] if tables else [])
    if kinds:
        # An analysis with propensity weights starts when their model has finished.
        phases = 1 + any(isinstance(one.get("weights"), Mapping) for one in (values, *tables))
        is_iterative = any(map(_needs_iteration, (values, *tables)))
        rounds = phases * max(ITERATIVE_ROUNDS * is_iterative, *(ANALYSIS_KINDS[name].rounds for name in kinds))
        # The quartiles of a description with `by` take further rounds.
        if "describe" in kinds and any(one.get("by") for one in (values, *tables)):
            rounds = max(rounds, QUARTILE_ROUNDS)
        if any(str(one.get("imputations") or 0).strip() != "0" for one in (values, *tables)):
            rounds = max(rounds, ITERATIVE_ROUNDS) + IMPUTATION_SWEEPS
        private_rounds = ANALYSIS_KINDS[kinds[0]].private_rounds if values.get("epsilon") else 0
        implied |= {"secure_aggregation": True, "epsilon": 0, "rounds": private_rounds or rounds}
        implied |= {"analysis": kinds[0]} if tables else {}
        implied |= {} if "schema" in values else {"architecture": ""}
    return implied | ({"secure_aggregation": True} if values.get("shared_noise") else {})
