"""An analysis plan and its canonical bytes, which are published as a file of the task. Light to import.

A plan leaves nothing to defaults of the schema. The rules here need no schema; `fl.formulas.plans.checks` has the
others.
"""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass
from typing import Any

from .terms import (
    MAX_CONDITIONS,
    MAX_FACTORS,
    MAX_LISTED,
    MAX_PRODUCTS,
    Condition,
    Factor,
    PlanError,
    Product,
    Value,
    check_ascending,
    check_text,
    check_values,
    product_label,
)

MAX_PLAN_BYTES = 2**20
"""Enough for `MAX_ANALYSES` analyses of a few hundred terms each."""

MAX_ANALYSES = 64
"""Analyses of one plan; a data owner has to read them all."""

MAX_TIMES = 24
"""Report times or hazard cuts: as many as a survival curve has intervals."""

MAX_STRATA_COLUMNS = 3
"""Their levels are crossed, like those of an interaction."""

MAX_IMPUTATIONS = 100
"""Further imputations would hardly change a standard error."""

SITE_EFFECTS = ("fixed", "none", "random")
ERRORS = ("model", "robust", "clustered")

ANALYSIS_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
"""Names become parts of file names."""

_ALWAYS_ALLOWED = ("name", "kind", "terms", "outcome", "event", "time", "report_times")
_CHOICES: Mapping[str, tuple[str, ...]] = {"site_effects": SITE_EFFECTS, "errors": ERRORS}


@dataclass(frozen=True, slots=True, kw_only=True)
class Analysis:
    """One analysis of a plan. Columns are named exactly as in the schema, and an empty name means none.

    A new field is an option that every kind refuses until its entry in `ANALYSIS_KINDS` lists it.

    Attributes:
        kind: a key of `ANALYSIS_KINDS`.
        terms: in the order of the coefficients; for descriptive statistics, plain columns or none.
        event: the values of `outcome` that count as the event; empty if the outcome is used as it is.
        time: the column with the follow-up time.
        entry: the column with the time at which a row enters the risk set (delayed entry).
        censor_at: the time at which all follow-up is censored.
        strata: categorical columns whose combinations have their own baseline.
        offset: added to the linear predictor with coefficient 1.
        weights: the column with case weights.
        propensity: the earlier logistic analysis that gives inverse probability weights.
        propensity_task: the finished task that gives them instead.
        subset: the conditions that a row must all meet.
        by: the categorical column for whose levels the analysis is repeated.
        report_times: when survival is reported; empty for an even grid.
        hazard_cuts: the ends of the intervals of a piecewise constant baseline hazard.
        site_effects: one of `SITE_EFFECTS`.
        errors: the kind of standard errors, one of `ERRORS`; clusters are persons.
        per_site: whether each site's own estimates are published.
        imputations: the number of imputed datasets; 0 for complete cases.
        complete_rows: columns in which a row must have a value, whether or not the analysis uses them otherwise.
    """

    name: str
    kind: str
    terms: tuple[Product, ...]
    outcome: str = ""
    event: tuple[Value, ...] = ()
    time: str = ""
    entry: str = ""
    censor_at: float | None = None
    strata: tuple[str, ...] = ()
    offset: Factor | None = None
    weights: str = ""
    propensity: str = ""
    propensity_task: str = ""
    subset: tuple[Condition, ...] = ()
    by: str = ""
    report_times: tuple[float, ...] = ()
    hazard_cuts: tuple[float, ...] = ()
    site_effects: str = "fixed"
    errors: str = "model"
    per_site: bool = False
    imputations: int = 0
    complete_rows: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_text(self.name, "name")
        if not ANALYSIS_NAME.fullmatch(self.name):
            raise PlanError("name: use 1 to 64 ASCII letters, digits, - and _, beginning with a letter or digit")
        check_text(self.kind, "analysis")
        _check_terms(self.terms)
        self._check_roles()
        self._check_options()

    def _check_roles(self) -> None:
        for key in ("outcome", "time", "entry", "weights", "propensity", "propensity_task", "by"):
            if getattr(self, key) != "":
                check_text(getattr(self, key), key)
        if self.event:
            check_values(self.event, MAX_LISTED)
        for name in self.strata:
            check_text(name, "strata")
        for name in self.complete_rows:
            check_text(name, "complete_rows")
        if len(set(self.complete_rows)) < len(self.complete_rows):
            raise PlanError("complete_rows: name each column once")
        if len(self.strata) > min(MAX_STRATA_COLUMNS, len(set(self.strata))):
            raise PlanError(f"strata: name at most {MAX_STRATA_COLUMNS} columns, each once")
        if len(self.subset) > MAX_CONDITIONS:
            raise PlanError(f"subset has {len(self.subset)} conditions: use at most {MAX_CONDITIONS}")
        if sum(map(bool, (self.weights, self.propensity, self.propensity_task))) > 1:
            raise PlanError("weights: give either a column or a propensity model")

    def _check_options(self) -> None:
        censoring = () if self.censor_at is None else (self.censor_at,)
        times = {"report_times": self.report_times, "hazard_cuts": self.hazard_cuts, "censor_at": censoring}
        for key, numbers in times.items():
            check_ascending(numbers, key)
            if len(numbers) > MAX_TIMES or min(numbers, default=1) <= 0:
                raise PlanError(f"{key}: give at most {MAX_TIMES} times, each above 0")
        for key, choices in _CHOICES.items():
            if getattr(self, key) not in choices:
                raise PlanError(f"{key}: choose from {', '.join(choices)}")
        if not isinstance(self.per_site, bool):
            raise PlanError("per_site: write true or false")
        if type(self.imputations) is not int or self.imputations == 1 or not 0 <= self.imputations <= MAX_IMPUTATIONS:
            raise PlanError(f"imputations: give a whole number from 2 to {MAX_IMPUTATIONS}, or 0 for complete cases")

    @property
    def options(self) -> frozenset[str]:
        """The options in use, such as "subset" or "errors=robust"."""
        used = {key: value for key, value in _changed_fields(self).items() if key not in _ALWAYS_ALLOWED}
        return frozenset(f"{key}={value}" if key in _CHOICES else key for key, value in used.items())

    @property
    def term_columns(self) -> tuple[str, ...]:
        """The columns of the terms, in order of first use."""
        return tuple(dict.fromkeys(factor.column for product in self.terms for factor in product))

    @property
    def columns(self) -> tuple[str, ...]:
        """Every column that the analysis reads."""
        roles = (self.outcome, self.time, self.entry, *self.strata, self.offset.column if self.offset else "")
        others = (self.weights, self.by, *(condition.column for condition in self.subset), *self.complete_rows)
        return tuple(dict.fromkeys(filter(None, (*self.term_columns, *roles, *others))))


@dataclass(frozen=True, slots=True)
class Plan:
    """The analyses of one task."""

    analyses: tuple[Analysis, ...]

    def __post_init__(self) -> None:
        if not 0 < len(self.analyses) <= MAX_ANALYSES:
            raise PlanError(f"the plan has {len(self.analyses)} analyses: give 1 to {MAX_ANALYSES}")
        earlier: list[str] = []
        for analysis in self.analyses:
            if analysis.name.lower() in map(str.lower, earlier):
                raise PlanError(f"two analyses are named {analysis.name}: give each its own name")
            if analysis.propensity and analysis.propensity not in earlier:
                raise PlanError(f"analysis {analysis.name}: weights: list the propensity model before this analysis")
            earlier.append(analysis.name)

    def to_bytes(self) -> bytes:
        """Canonical JSON: sorted keys, no spaces, every number but `imputations` a float, and no default values."""
        document = _document(self)
        return json.dumps(document, ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode()

    @staticmethod
    def from_bytes(data: bytes) -> "Plan":
        """Read canonical bytes, which may come from strangers; raises `PlanError`."""
        if len(data) > MAX_PLAN_BYTES:
            raise PlanError(f"the plan has {len(data)} bytes, at most {MAX_PLAN_BYTES} are possible: split it")
        try:
            plan = Plan(tuple(map(_read_analysis, json.loads(data)["analyses"])))
            if plan.to_bytes() == data:
                return plan
        except PlanError:
            raise
        except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
            pass
        raise PlanError("the plan is malformed, or from a newer release: publish it again, or upgrade bflnode")


def _check_terms(terms: tuple[Product, ...]) -> None:
    if len(terms) > MAX_PRODUCTS:
        raise PlanError(f"the analysis has {len(terms)} terms: give at most {MAX_PRODUCTS} in `formula` or `columns`")
    factors: dict[str, Factor] = {}
    for product in terms:
        if not 0 < len(product) == len(set(product)) <= MAX_FACTORS:
            raise PlanError(f"a term has {len(product)} factors: use 1 to {MAX_FACTORS} different ones")
        for factor in product:
            if (first := factors.setdefault(factor.label, factor)) != factor:
                raise PlanError(f"the formula has both {first.text} and {factor.text}: use one of them throughout")
    seen: set[frozenset[Factor]] = set()
    for product in terms:
        if frozenset(product) in seen:
            raise PlanError(f"the term {product_label(product)} occurs twice: remove one")
        seen.add(frozenset(product))
    if list(terms) != sorted(terms, key=len):
        raise PlanError("the terms are out of order: list main effects before interactions")


def _changed_fields(record: Any) -> dict[str, Any]:
    values = ((field, getattr(record, field.name)) for field in fields(record))
    return {field.name: value for field, value in values if field.default is MISSING or value != field.default}


def _document(value: object) -> object:
    if is_dataclass(value):
        return {key: _document(inner) for key, inner in _changed_fields(value).items()}
    return [_document(inner) for inner in value] if isinstance(value, tuple) else value


def _read_factor(document: Mapping[str, Any]) -> Factor:
    return Factor(**{**document, "numbers": tuple(document.get("numbers", ()))})


_READERS: Mapping[str, Callable[[Any], Any]] = {
    "terms": lambda terms: tuple(tuple(map(_read_factor, product)) for product in terms),
    "subset": lambda subset: tuple(Condition(**{**one, "values": tuple(one["values"])}) for one in subset),
    "offset": _read_factor,
    **dict.fromkeys(("event", "strata", "report_times", "hazard_cuts", "complete_rows"), tuple),
}


def _read_analysis(document: Mapping[str, Any]) -> Analysis:
    return Analysis(**{key: _READERS[key](value) if key in _READERS else value for key, value in document.items()})
