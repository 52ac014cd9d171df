"""The statistical analyses, by name. Imports neither NumPy nor torch.

Choices, validation, help texts, workers and reports read this table instead of comparing names. The numbers on the
chain and the edition flags are in `consensus.chain.sum_terms`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pkgutil import resolve_name
from types import MappingProxyType
from typing import Any, Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class AnalysisKind:
    """One analysis. Sites and validators act on the fields from `implementation` on, so released values never change.

    Attributes:
        label: a noun phrase for task summaries.
        title: the heading of a result. `{subject}` becomes " of OUTCOME", and `{intercept}` names the site effects.
        reporter: `module:function` in `fl.analyses`, which adds a finished state's results to the `Findings`.
        ratio: the name of an exponentiated coefficient; empty if there is none.
        events_label: the name of `Findings["events"]`.
        metrics: labels of the keys in `Findings["metrics"]` that only this analysis has.
        target: the type of target that a drafted schema needs; "counts" is numeric unless an event is named.
        rounds: the default round limit, which allows for a failed round. An analysis ends as soon as it has a result.
        implementation: `module:Class` in `fl.analyses`; see `engine.AnalysisSteps`.
        grouped_implementation: replaces it with `by`; if empty, the analysis is repeated for each level.
        family: `module:Class` of a regression's `regressions.families.Family`; empty for other analyses.
        min_rounds: the counting round, and the fewest further rounds that can give a result.
        follow_up: the use of the schema's follow-up time. An analysis that uses it reports survival curves.
        uses_complete_cases: rows with a missing value in a selected column are dropped.
        reports_levels: the result has each level's row count, of which small ones are suppressed.
        evaluates_model: it scores the task's model on the test rows, and needs no schema. Every other analysis reads
            selected columns of all rows.
        options: the `Analysis.options` of a plan that it implements; all others are refused.
        private_implementation: `module:Class` in `fl.analyses.private`; empty if the analysis takes no epsilon.
        private_rounds: the exact number of rounds with an epsilon.
        checks_sites: from version 4 on, it counts the sites whose outcome contradicts the pooled model.
    """

    label: str
    title: str
    reporter: str
    ratio: str = ""
    events_label: str = "events"
    metrics: Mapping[str, str] = field(default_factory=dict)
    target: Literal["numeric", "classes", "counts", "any"] = "any"
    rounds: int
    implementation: str
    grouped_implementation: str = ""
    family: str = ""
    min_rounds: int
    follow_up: Literal["required", "optional", "unused"] = "unused"
    uses_complete_cases: bool = False
    reports_levels: bool = False
    evaluates_model: bool = False
    options: frozenset[str] = frozenset()
    private_implementation: str = ""
    private_rounds: int = 0
    checks_sites: bool = False

    @property
    def is_regression(self) -> bool:
        """Whether it fits coefficients, with or without site effects."""
        return bool(self.family)

    @property
    def has_curves(self) -> bool:
        """Whether it reports survival curves if the schema has a follow-up time."""
        return self.follow_up != "unused"

    @property
    def settings(self) -> tuple[str, ...]:
        """The keys of a task file that apply to this analysis, but not to all."""
        return (
            "evaluate" if self.evaluates_model else "columns",
            *(["site_effects"] if self.is_regression else []),
            *(["report_times"] if self.has_curves else []),
        )


ITERATIVE_ROUNDS = 25
"""The default round limit of a fit by Newton's method, which usually takes 5 to 8."""

CHECKED_IMPUTATION = "imputation.checked:CheckedImputation"
"""Replaces `IMPUTED_IMPLEMENTATION` from version 3 on."""

QUARTILE_ROUNDS = 9
"""The most rounds of a Table 1. Six of them narrow its quartiles, each by a factor of about ten."""

IMPUTATION_SWEEPS = 15
"""The rounds that `imputations` adds. With 5, estimates on the pbc data were 0.23 standard errors from their limit."""

IMPUTED_IMPLEMENTATION = "imputation.regression:ImputedRegression"
"""Replaces a regression's `implementation` if it has `imputations`."""

IMPUTATION_OPTIONS = frozenset({"imputations", "subset", "by", "censor_at", "site_effects=none", "errors=robust"})
"""The options that the imputation model accounts for. Leaving another out of that model would bias the estimates."""

_REGRESSION_OPTIONS = frozenset(
    {"subset", "by", "per_site", "offset", "weights", "propensity", "imputations", "complete_rows"}
    | {"site_effects=none", "errors=robust", "errors=clustered"}
)
_GLM_OPTIONS = _REGRESSION_OPTIONS | {"site_effects=random"}

ANALYSIS_KINDS: Mapping[str, AnalysisKind] = MappingProxyType(
    {
        "describe": AnalysisKind(
            label="descriptive statistics",
            title="Descriptive statistics",
            reporter="report:add_description",
            rounds=4,
            implementation="description:Description",
            grouped_implementation="comparisons.table_one:TableOne",
            min_rounds=3,
            follow_up="optional",
            reports_levels=True,
            options=frozenset({"subset", "by", "censor_at", "complete_rows"}),
            private_implementation="description:PrivateDescription",
            private_rounds=1,
        ),
        "linear": AnalysisKind(
            label="linear regression",
            title="Linear regression{subject}, with {intercept}",
            reporter="report:add_regression",
            target="numeric",
            rounds=3,
            implementation="regression:Regression",
            family="regressions.families:LinearFamily",
            min_rounds=2,
            uses_complete_cases=True,
            options=_GLM_OPTIONS,
        ),
        "logistic": AnalysisKind(
            label="logistic regression",
            title="Logistic regression{subject}, with {intercept}",
            reporter="report:add_regression",
            ratio="odds ratio",
            target="classes",
            rounds=ITERATIVE_ROUNDS,
            implementation="regression:Regression",
            family="regressions.families:LogisticFamily",
            min_rounds=3,
            uses_complete_cases=True,
            options=_GLM_OPTIONS,
            checks_sites=True,
        ),
        "cox": AnalysisKind(
            label="Cox regression",
            title="Cox regression{subject}, stratified by site, with Efron's method for ties",
            reporter="report:add_regression",
            ratio="hazard ratio",
            rounds=ITERATIVE_ROUNDS,
            implementation="regression:Regression",
            family="regressions.families:CoxFamily",
            min_rounds=3,
            follow_up="required",
            uses_complete_cases=True,
            options=_REGRESSION_OPTIONS | {"censor_at", "entry", "strata", "hazard_cuts"},
        ),
        "evaluate": AnalysisKind(
            label="evaluation of a model on the sites' test data",
            title="Evaluation of predictions{subject} on the sites' test data",
            reporter="report:add_evaluation",
            rounds=4,
            implementation="evaluation:ModelEvaluation",
            min_rounds=3,
            evaluates_model=True,
            private_implementation="evaluation:PrivateEvaluation",
            private_rounds=2,
        ),
        "poisson": AnalysisKind(
            label="Poisson regression",
            title="Poisson regression{subject}, with {intercept}",
            reporter="report:add_regression",
            ratio="rate ratio",
            events_label="rows with events",
            target="counts",
            rounds=ITERATIVE_ROUNDS,
            implementation="regression:Regression",
            family="regressions.families:PoissonFamily",
            min_rounds=3,
            uses_complete_cases=True,
            options=_GLM_OPTIONS,
        ),
    }
)
"""A name is the member of the consensus enum `Method` in lower case."""


PRIVATE_ANALYSES = tuple(name for name, kind in ANALYSIS_KINDS.items() if kind.private_implementation)
"""The analyses that take an epsilon."""


def analyses_with(setting: str) -> tuple[str, ...]:
    """The analyses that take one of the `AnalysisKind.settings`."""
    return tuple(name for name, kind in ANALYSIS_KINDS.items() if setting in kind.settings)


def load(reference: str) -> Any:
    """Import the class or function that a field of an `AnalysisKind` names."""
    return resolve_name(f"bflnode.fl.analyses.{reference}")
