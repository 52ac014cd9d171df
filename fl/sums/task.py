"""`SumTask`: the public facts from which every node builds the same engine. Light to import."""

from dataclasses import dataclass, field, replace

from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS, AnalysisKind
from bflnode.fl.formulas.plan import Analysis
from bflnode.fl.formulas.terms import PlanError

MEAN = "mean"
NEWTON = "newton"
TREES = "trees"
CLASS_MEANS = "class_means"
ANALYSES = tuple(ANALYSIS_KINDS)

MEAN_KEEPING_VERSION = 2
"""From this version, private Newton and `gam` tasks calibrate a numeric target with bounds that suit a skewed one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SumTask:
    """A task whose vectors are summed. All of it comes from the requester.

    Attributes:
        method: `MEAN`, `NEWTON`, `TREES`, `CLASS_MEANS`, "gam", or one of `ANALYSES`.
        architecture_id: with `manifest`, the task's model; see `fl.models.task_model`.
        schema: canonical bytes; empty if the data is not a table.
        rounds: how many the task has at most.
        is_private: whether the task has an epsilon.
        has_site_effects: an analysis fits an intercept, or a baseline hazard, for each site.
        columns: positions of the schema's columns that an analysis uses; empty for all.
        server_step: the factor on the mean update.
        min_sites: the fewest sites whose rows a sum must contain to hide each of them.
        version: of an analysis' statistics. Version 2 corrects the survival curves, keeps the covariance matrix, and
            counts the values that the import changed. Version 3 corrects imputation, weights, quartiles and ties.
            Version 4 counts the sites that contradict a logistic regression. Boosted trees have their
            own versions, 1 and 2. So have Newton's method and "gam": see `MEAN_KEEPING_VERSION`.
        report_times: when survival is reported, ascending; empty for an even grid.
        plan: the canonical bytes of a `Plan`, whose first analysis has the kind `method`; empty without one.
        planned: the plan's analysis that this task stands for; None for a whole task. See `analyses`.
        learning_rate: the factor on the leaves of boosted trees.
    """

    method: str
    architecture_id: str
    manifest: bytes = field(default=b"", repr=False)
    schema: bytes = field(default=b"", repr=False)
    rounds: int = 1
    is_private: bool = False
    has_site_effects: bool = True
    columns: tuple[int, ...] = ()
    server_step: float = 1.0
    min_sites: int = 3
    version: int = 1
    report_times: tuple[float, ...] = ()
    plan: bytes = field(default=b"", repr=False)
    planned: Analysis | None = field(default=None, repr=False)
    learning_rate: float = 1.0

    @property
    def analysis(self) -> AnalysisKind:
        """The registry's entry for `method`, which must be one of `ANALYSES`."""
        return ANALYSIS_KINDS[self.method]

    @property
    def checks_sites(self) -> bool:
        """Whether the analysis' kind and version count the sites whose outcome contradicts the pooled model."""
        return self.version >= 4 and self.analysis.checks_sites

    @property
    def name(self) -> str:
        """The name of a plan's analysis, or else the method."""
        return self.method if self.planned is None else self.planned.name

    def analyses(self) -> tuple["SumTask", ...]:
        """A task for each analysis of the plan, in its order; without a plan, only this task.

        Raises:
            PlanError: the plan is malformed, does not suit the schema, or uses an option that is not implemented.
            SchemaError: the schema is malformed.
        """
        if self.planned is not None or not self.plan:
            return (self,)
        from bflnode.fl.formulas.plans.checks import checked_plan

        analyses = checked_plan(self.plan, self.schema).analyses
        if self.version == 1 or self.method != analyses[0].kind:
            raise PlanError("the task's method or version contradicts its plan: publish it again")
        return tuple(map(self.for_analysis, analyses))

    def for_analysis(self, analysis: Analysis) -> "SumTask":
        """The task for one validated analysis, or for a variant of it, such as one with a narrower subset."""
        has_site_effects, times = analysis.site_effects != "none", analysis.report_times
        return replace(
            self,
            method=analysis.kind,
            has_site_effects=has_site_effects,
            columns=(),
            report_times=times,
            planned=analysis,
        )
