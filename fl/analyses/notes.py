"""The kinds of note that a result can have, each with its severity and its tables. Not part of consensus."""

from collections.abc import Iterable
from typing import Literal, TypedDict

Severity = Literal["caution", "remark"]
"""A caution qualifies a reported estimate, interval or test. A remark describes the analysis, or an absent figure."""


class Note(TypedDict):
    """A note of a result. Programs can rely on its `code`; its `text` may change.

    `tables` names the tables that it concerns, as their CSV files do, and is empty if it concerns all. `subjects` names
    the columns that it is about, with "" for the survival curve of all rows. In a plan's own note they are analyses.
    """

    code: str
    severity: Severity
    text: str
    tables: list[str]
    subjects: list[str]


_ALL = ()
_SITES = ("sites", "sites-heterogeneity")
_MODEL = ("summary", "estimates", "joint-tests", "hazards-tests", *_SITES)
_CURVES = ("survival", "median-survival")

NOTE_KINDS: dict[str, tuple[Severity, tuple[str, ...]]] = {
    # Rows and values
    "repeated-persons": ("caution", _ALL),
    "merged-values": ("caution", _ALL),
    "discarded-values": ("caution", _ALL),
    "suspected-codes": ("caution", _ALL),
    "uncounted-changes": ("caution", _ALL),
    "uncounted-merges": ("caution", _ALL),
    "sites-without-rows": ("caution", _ALL),
    "specification": ("remark", _ALL),
    "dropped-rows": ("remark", _ALL),
    # Regressions
    "not-clustered": ("caution", _ALL),
    "partly-clustered": ("caution", _ALL),
    "repeated-events": ("caution", _MODEL),
    "few-clusters": ("caution", _MODEL),
    "few-events": ("caution", _MODEL),
    "uninformative-sites": ("caution", _MODEL),
    "contradicting-sites": ("caution", _MODEL),
    "estimated-weights": ("caution", _MODEL),
    "no-site-variance": ("caution", _MODEL),
    "model-based-hazards-test": ("caution", ("hazards-tests",)),
    "one-arm-sites": ("caution", (*_MODEL, "balance")),
    "imbalance": ("caution", (*_MODEL, "balance")),
    "unknown-balance": ("caution", (*_MODEL, "balance")),
    "unknown-persons": ("remark", ("summary",)),
    "empty-levels": ("remark", ("estimates",)),
    "no-site-check": ("remark", ("estimates",)),
    "no-joint-test": ("remark", ("joint-tests",)),
    "no-hazards-test": ("remark", ("hazards-tests",)),
    # Multiple imputation
    "imputation-assumptions": ("caution", _MODEL),
    "few-imputations": ("caution", _MODEL),
    "imputation-convergence": ("caution", _MODEL),
    "nothing-imputed": ("remark", _MODEL),
    # Survival curves
    "version-1-curves": ("caution", _CURVES),
    "curve-gaps": ("remark", _CURVES),
    "no-curves": ("remark", _CURVES),
    "no-median": ("remark", ("median-survival",)),
    "no-log-rank": ("remark", ("log-rank",)),
    # Descriptions
    "withheld-groups": ("caution", ("table1", "log-rank")),
    "approximate-quartiles": ("caution", ("table1",)),
    "withheld-columns": ("remark", ("columns", "table1")),
    "suppressed-counts": ("remark", ("table1",)),
    "no-difference": ("remark", ("table1",)),
    "no-quartiles": ("remark", ("table1",)),
    # Sites, subgroups and plans
    "omitted-sites": ("caution", _SITES),
    "omitted-subgroup": ("caution", ("subgroups",)),
    "failed-subgroup": ("caution", ("subgroups",)),
    "failed-analyses": ("remark", _ALL),
    # Known faults of version 2
    "version-2-imputation": ("caution", _MODEL),
    "version-2-weights": ("caution", _MODEL),
    "version-2-hazards-test": ("caution", ("hazards-tests",)),
    "version-2-quartiles": ("caution", ("table1",)),
    # Evaluations
    "metrics-per-row": ("caution", _ALL),
    "new-split": ("caution", _ALL),
    "averaged-auc": ("caution", ("summary",)),
    "no-auc": ("remark", ("summary",)),
    # Differential privacy
    "noise": ("caution", _ALL),
    "count-within-noise": ("caution", _ALL),
    "clipped-values": ("caution", ("columns",)),
    "clipped-errors": ("caution", ("summary",)),
    "clipped-log-loss": ("caution", ("summary",)),
}


def note(code: str, text: str, subjects: Iterable[str] = ()) -> Note:
    """A note of one of `NOTE_KINDS`."""
    severity, tables = NOTE_KINDS[code]
    return Note(code=code, severity=severity, text=text, tables=list(tables), subjects=list(dict.fromkeys(subjects)))
