"""The selection of cautions in 0.4.0. Tables and figures now carry their own."""

from bflnode.fl.sums.analyses.results import Findings
from bflnode.node.reports.cautions import cautions_for, notes_of
from bflnode.node.reports.older_notes import OLD_CURVES


def warnings(found: Findings, *, has_curves: bool = False) -> list[str]:
    """The cautions that must stay with an analysis' figures when they leave the full result."""
    cautions = cautions_for(notes_of(found), "estimates")
    return [*cautions, OLD_CURVES] if has_curves and found.get("version", 1) == 1 else cautions
