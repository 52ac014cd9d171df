"""The label reports of tasks from edition 7: grades, strikes and the subpopulation rule.

Those tasks finish, and are re-executed, under these rules. Later tasks follow `rounds.screening.label_check`.
"""

from collections.abc import Sequence
from statistics import median_high, median_low
from typing import NamedTuple

from .screen_records import CONFUSED, NO_REPORT

MAX_GRADE = 10
"""A grade is the lead of an AUC over 0.5, in steps of 0.05."""

MIN_REPORTS = 3
"""The fewest reports whose median grade a mistaken site cannot set."""

LEARNED_GRADE = 3
"""Below this median grade, the model has learned too little to judge anybody's labels."""

CLEAR_GRADE = 4
"""Below this median grade, a small honest site may have the grade 0 by chance, so only confused classes count."""

RELIABLE_GRADE = 6
"""Below this median grade, the model can rank correct classes backwards, or miss a swap, for a round or two."""

FAILING_STRIKES, MAX_STRIKES = 2, 3
"""With such a model, a site fails at its second suspect report, and keeps failing for up to two clean ones."""

GRADE_DIVISOR = 4
"""A site is suspect below this fraction of the median grade. Shuffled labels have a grade close to 0."""


def grade_of(report: int) -> int:
    """The grade in a report, which is the grade plus 1 and the bit `CONFUSED`; out of range for another byte."""
    return (report & ~CONFUSED) - 1


class LabelVerdict(NamedTuple):
    """Whether a site fails in this round, and the strikes that it carries into the next."""

    fails: bool
    strikes: int


def label_verdicts(reports: Sequence[int], strikes: Sequence[int]) -> list[LabelVerdict]:
    """The verdicts of a round, from each site's report and earlier strikes. A site without a report passes."""
    suspects, typical = _suspects(reports)
    is_reliable, verdicts = typical >= RELIABLE_GRADE, []
    for report, is_suspect, earlier in zip(reports, suspects, strikes, strict=True):
        if is_suspect:
            total = min(MAX_STRIKES, earlier + (FAILING_STRIKES if is_reliable or grade_of(report) == 0 else 1))
            verdicts.append(LabelVerdict(total >= FAILING_STRIKES, total))
        elif is_reliable or report == NO_REPORT:
            verdicts.append(LabelVerdict(fails=False, strikes=0))
        else:
            verdicts.append(LabelVerdict(earlier >= FAILING_STRIKES, max(0, earlier - 1)))
    return verdicts


def _suspects(reports: Sequence[int]) -> tuple[list[bool], int]:
    """Whether each report suggests wrong labels, and the typical grade, which is 0 if the round gives no evidence."""
    grades = [grade_of(report) for report in reports if report != NO_REPORT]
    if len(grades) < MIN_REPORTS:  # one clear pass suffices: the silent sites in both joint models are the majority
        typical = max((grade_of(report) for report in reports if not report & CONFUSED), default=0)
        needed, expected = CLEAR_GRADE, 0
    else:
        typical = median_low(grades)
        needed, expected = LEARNED_GRADE, typical if median_high(grades) >= CLEAR_GRADE else 0
    suspects = [
        report != NO_REPORT and (bool(report & CONFUSED) or GRADE_DIVISOR * grade_of(report) < expected)
        for report in reports
    ]
    if typical < needed or _is_subpopulation(sum(suspects), len(grades)):
        return [False] * len(reports), 0
    return suspects, typical


def _is_subpopulation(failures: int, reports: int) -> bool:
    """Whether too many fail for an accident. Without them the model would never learn their data, nor they pass."""
    return (failures >= 2 and 3 * failures > reports) or (failures >= 3 and 4 * failures >= reports)
