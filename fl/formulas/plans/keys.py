"""The keys that describe an analysis in a task file. Light to import."""

PLAN_KEYS = (
    "formula",
    "outcome",
    "event",
    "time",
    "entry",
    "censor_at",
    "subset",
    "strata",
    "offset",
    "weights",
    "by",
    "hazard_cuts",
    "errors",
    "per_site",
    "imputations",
    "complete_rows",
)
"""The keys that only a plan can carry."""

SHARED_KEYS = ("analysis", "columns", "site_effects", "report_times")
"""The keys that also serve a single analysis without a plan."""

ANALYSIS_KEYS = ("name", *SHARED_KEYS, *PLAN_KEYS)
"""The keys of an `[[analyses]]` table."""
