"""`SumTask`: the public facts from which every node builds the same engine. Light to import."""

from dataclasses import dataclass, field

from .analysis_registry import ANALYSIS_KINDS, AnalysisKind

MEAN = "mean"
NEWTON = "newton"
ANALYSES = tuple(ANALYSIS_KINDS)


@dataclass(frozen=True, slots=True, kw_only=True)
class SumTask:
    """A task whose vectors are summed. All of it comes from the requester.

    Attributes:
        method: `MEAN`, `NEWTON`, or one of `ANALYSES`.
        architecture_id: with `manifest`, the task's model; see `fl.models.task_model`.
        schema: canonical bytes; empty if the data is not a table.
        rounds: how many the task has at most.
        is_private: whether the task has an epsilon.
        has_site_effects: an analysis fits an intercept, or a baseline hazard, for each site.
        columns: positions of the schema's columns that an analysis uses; empty for all.
        server_step: the factor on the mean update.
        min_sites: the fewest sites whose rows a sum must contain to hide each of them.
        version: of an analysis' statistics. Version 2 corrects the survival curves, keeps the covariance matrix, and
            counts the values that the import changed.
        report_times: when survival is reported, ascending; empty for an even grid.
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

    @property
    def analysis(self) -> AnalysisKind:
        """The registry's entry for `method`, which must be one of `ANALYSES`."""
        return ANALYSIS_KINDS[self.method]
