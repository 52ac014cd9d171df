"""Statistical analyses from exact sums, whose results equal those on the pooled rows. Light to import."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from bflnode.fl.sums.task import SumTask

    from .engine import AnalysisEngine
    from .staged.engine import StagedEngine


def analysis_engine(task: "SumTask") -> "AnalysisEngine | StagedEngine":
    """The engine of an analysis.

    Raises:
        UnsupportedTaskError: the analysis does not suit the task's schema or settings.
        SchemaError: the schema is malformed.
    """
    from .engine import AnalysisEngine
    from .staged.engine import StagedEngine

    return AnalysisEngine(task) if task.version == 1 else StagedEngine(task)
