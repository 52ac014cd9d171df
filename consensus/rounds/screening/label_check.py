"""The label check on the chain: which reports are valid, and which sites fail.

A site tests its labels against the other sites' joint model; see `fl.scoring.label_significance`. Its report is one
bit, "leave me out". Nobody can verify a report, so the rule stops accidents, not liars.
"""

from collections.abc import Sequence

from bflnode.consensus.chain.label_grades import MAX_GRADE, grade_of
from bflnode.consensus.chain.screen_records import CONFUSED, NO_REPORT
from bflnode.consensus.chain.task import LearningRound, Revealed
from bflnode.consensus.chain.transaction import CheckedReveal, Reveal
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId


def takes_label_reports(current: LearningRound | None) -> bool:
    """Whether a running round accepts label reports."""
    return current is not None and current.screen is not None and current.screen.checks_labels


def heeds_label_report(current: LearningRound | None, account: AccountId) -> bool:
    """Whether a site's label report could leave its update out of a running round."""
    if current is None or current.screen is None or (position := current.position_of(account)) is None:
        return False
    return takes_label_reports(current) and not current.screen.sites[position].is_only_warned


def checked_label_report(current: LearningRound, body: Reveal) -> int:
    """The label report of a REVEAL, or `NO_REPORT`; raises the `Rejection` UNSUPPORTED."""
    if not isinstance(body, CheckedReveal):
        return NO_REPORT
    if not takes_label_reports(current):
        raise Rejection(Reason.UNSUPPORTED, fault="the round does not check labels")
    if current.screen is not None and current.screen.is_second_version:
        if body.label_report != CONFUSED:
            raise Rejection(
                Reason.UNSUPPORTED, fault="the label report is not the single bit", report=body.label_report
            )
    elif not 0 <= grade_of(body.label_report) <= MAX_GRADE:
        raise Rejection(Reason.UNSUPPORTED, fault="the label report has no valid grade", report=body.label_report)
    return body.label_report


def label_report(revealed: Revealed | None) -> int:
    """A client's label report, or `NO_REPORT`."""
    return NO_REPORT if revealed is None else revealed.label_report


def failing_sites(reports: Sequence[int]) -> list[bool]:
    """The sites with a report fail, unless they are half of all: then the joint model is as likely to be wrong."""
    has_reported = [report != NO_REPORT for report in reports]
    return has_reported if 2 * sum(has_reported) < len(reports) else [False] * len(reports)
