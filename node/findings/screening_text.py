"""The verdict of screening on one update, and the effect of a site's label report, in words."""

from bflnode.consensus.chain.screen_records import CONFUSED, ScreenedUpdate
from bflnode.consensus.chain.task import LearningRound, SettledRound
from bflnode.consensus.rounds.screening.label_check import label_report
from bflnode.consensus.rounds.screening.verdicts import verdicts_of


def label_report_text(found: LearningRound | SettledRound, position: int) -> str:
    """A client's report that its labels look wrong, and its effect on the round; empty without such a report."""
    update = verdicts_of(found).get(position)
    if not (_reports_wrong_labels(found, position) or (update is not None and update.fails_label_check)):
        return ""
    return f"labels contradict the other sites' joint model; {_label_report_effect(found, update)}"


def _reports_wrong_labels(found: LearningRound | SettledRound, position: int) -> bool:
    """In edition 7, a site whose labels look right also reports, with a grade alone."""
    return bool(label_report(found.clients[position].revealed) & CONFUSED)


def _label_report_effect(found: LearningRound | SettledRound, update: ScreenedUpdate | None) -> str:
    if update is None:
        if found.aggregation is None and isinstance(found, LearningRound):
            return "its effect is decided with the aggregation"
        return "ignored, because the update was not screened"
    if update.fails_label_check:
        if update.is_accepted:
            return "ignored, because more than half of the updates must remain"
        return "the update was left out"
    if update.has_outlying_statistics:
        return "ignored, because the joint model does not suit a site with outlying BatchNorm statistics"
    if found.screen is None or not found.screen.is_second_version:
        return "ignored under edition 7's rules, because the joint model was weak or too many sites looked wrong"
    updates = verdicts_of(found)
    count = sum(_reports_wrong_labels(found, at) and not one.has_outlying_statistics for at, one in updates.items())
    return (
        f"ignored, because {count} of {len(updates)} sites sent a report: with half or more, the joint model is as "
        "likely to be wrong"
    )
