"""The label check on the chain: the sites' one-byte reports, and the rule that decides which sites fail.

A site measures how the other sites' joint model ranks its classes; see `fl.scoring.label_check`. Nobody can verify a
report, so the rule stops accidents, not liars.
"""

from collections.abc import Sequence
from statistics import median_low

from bflnode.consensus.chain.task import LearningRound, Revealed
from bflnode.consensus.chain.transaction import CheckedReveal, Reveal
from bflnode.consensus.codec.rejection import Reason, Rejection

NO_REPORT = 0

MAX_GRADE = 10
"""A grade is the lead of an AUC over 0.5, in steps of 0.05."""

CONFUSED = 0x10
"""The bit of a report that says that two classes are ranked backwards. The lower bits are the grade plus 1."""

MIN_REPORTS = 3
"""The fewest reports whose median grade a mistaken site cannot set."""

LEARNED_GRADE = 3
"""Below this median grade, the model has learned too little to judge anybody's labels."""

CLEAR_GRADE = 4
"""Below this median grade, a small honest site may have the grade 0 by chance, so only confused classes count."""

GRADE_DIVISOR = 4
"""A site fails below this fraction of the median grade. Shuffled labels have a grade close to 0."""


def encode_report(auc: float, *, is_confused: bool) -> int:
    """A site's report. It has one of 22 values, and names no class."""
    grade = min(MAX_GRADE, max(0, round(2 * MAX_GRADE * (auc - 0.5))))
    return grade + 1 + CONFUSED * is_confused


def grade_of(report: int) -> int:
    """The grade in a report; outside 0 to `MAX_GRADE` if the byte is no report."""
    return (report & ~CONFUSED) - 1


def takes_label_reports(current: LearningRound | None) -> bool:
    """Whether a running round accepts label reports."""
    return current is not None and current.screen is not None and current.screen.checks_labels


def checked_label_report(current: LearningRound, body: Reveal) -> int:
    """The label report of a REVEAL, or `NO_REPORT`; raises the `Rejection` UNSUPPORTED."""
    if not isinstance(body, CheckedReveal):
        return NO_REPORT
    if not takes_label_reports(current):
        raise Rejection(Reason.UNSUPPORTED, fault="the round does not check labels")
    if not 0 <= grade_of(body.label_report) <= MAX_GRADE:
        raise Rejection(Reason.UNSUPPORTED, fault="the label report has no valid grade", report=body.label_report)
    return body.label_report


def label_report(revealed: Revealed | None) -> int:
    """A client's label report, or `NO_REPORT`."""
    return NO_REPORT if revealed is None else revealed.label_report


def failing(reports: Sequence[int]) -> list[bool]:
    """Whether each of a round's sites fails the check. A site without a report passes."""
    grades = [grade_of(report) for report in reports if report != NO_REPORT]
    if len(grades) < MIN_REPORTS:
        return _failing_among_few(reports)
    if (typical := median_low(grades)) < LEARNED_GRADE:
        return [False] * len(reports)
    expected = typical if typical >= CLEAR_GRADE else 0
    failures = [
        report != NO_REPORT and (bool(report & CONFUSED) or GRADE_DIVISOR * grade_of(report) < expected)
        for report in reports
    ]
    return [False] * len(reports) if _is_subpopulation(sum(failures), len(grades)) else failures


def _failing_among_few(reports: Sequence[int]) -> list[bool]:
    """A confused site fails if another clearly passes: the silent sites in both joint models are the majority."""
    has_clear_pass = any(not report & CONFUSED and grade_of(report) >= CLEAR_GRADE for report in reports)
    return [has_clear_pass and bool(report & CONFUSED) for report in reports]


def _is_subpopulation(failures: int, reports: int) -> bool:
    """Whether too many fail for an accident. Without them the model would never learn their data, nor they pass."""
    return (failures >= 2 and 3 * failures > reports) or (failures >= 3 and 4 * failures >= reports)
