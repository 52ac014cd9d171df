"""The graded label reports that nodes sent in tasks of edition 7."""

from bflnode.consensus.chain.label_grades import MAX_GRADE
from bflnode.consensus.chain.screen_records import CONFUSED


def encode_report(auc: float, *, is_confused: bool) -> int:
    """A site's report. It has one of 22 values: the grade plus 1, and the bit `CONFUSED`."""
    grade = min(MAX_GRADE, max(0, round(2 * MAX_GRADE * (auc - 0.5))))
    return grade + 1 + CONFUSED * is_confused
