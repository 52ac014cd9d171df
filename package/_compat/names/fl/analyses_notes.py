"""The notes of 0.4.0, which were plain texts."""

from collections.abc import Iterator, Sequence

from bflnode.fl.sums.analyses.cautions import gap_notes
from bflnode.fl.sums.analyses.curves.kaplan_meier import SurvivalCurves
from bflnode.fl.sums.analyses.regressions.imputation_report import pooling_notes
from bflnode.fl.sums.analyses.results import Findings
from bflnode.fl.sums.analyses.state import State
from bflnode.fl.tables.schemas.columns import SchemaColumn


def curve_notes(state: State, survival: SurvivalCurves, columns: Sequence[SchemaColumn]) -> Iterator[str]:
    """The texts of `gap_notes`."""
    yield from (note["text"] for note in gap_notes(state, survival, columns))


def imputation_notes(found: Findings) -> Iterator[str]:
    """The texts of `pooling_notes`."""
    yield from (note["text"] for note in pooling_notes(found))
