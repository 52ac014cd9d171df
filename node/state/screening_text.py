"""The verdict of screening in words, for queries, the node's health and its log."""

from collections.abc import Iterator

from bflnode.consensus.chain.screen_records import CONFUSED, COSINE_SCALE, MAX_NORM, NORM_SCALE, ScreenedUpdate
from bflnode.consensus.chain.task import LearningRound, SettledRound
from bflnode.consensus.rounds.label_check import label_report
from bflnode.consensus.rounds.screening import penalised_positions, verdicts_of


def screening_text(found: LearningRound | SettledRound, update: ScreenedUpdate) -> str:
    """What screening did to an update and why, as the end of a sentence about it; empty if it found nothing."""
    norm = "over " * (update.norm == MAX_NORM) + f"{update.norm / NORM_SCALE:.4g}"
    if update.is_oversized:
        cost = "a round point"
        if update.position not in penalised_positions(found):
            cost = "no round point, as fewer than two thirds of the updates were accepted"
        return (
            f"was rejected as oversized: its L2 norm is {norm}, and the other sites' updates allow "
            f"{update.maximum / NORM_SCALE:.4g}; it earns nothing, and costs {cost}"
        )
    parts = []
    if update.is_clipped:
        parts.append(f"was clipped from an L2 norm of {norm} to {update.limit / NORM_SCALE:.4g}, without a penalty")
    if objections := list(_objections(update)):
        outcome = "was left out unpaid, but costs no round point" if update.is_omitted else "was still aggregated"
        parts.append(f"{', and '.join(objections)}; it {outcome}")
    if update.has_outlying_statistics:
        direction = "larger" if update.variance_exponent > 0 else "smaller"
        parts.append(
            f"has BatchNorm variances at least {2 ** abs(update.variance_exponent):,} times {direction} than the other "
            "sites', so its inputs probably have another scale, such as 0 to 255 against 0 to 1; the task's model "
            "takes the median of these statistics, and will not suit such inputs"
        )
    return ", and ".join(parts)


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


def _objections(update: ScreenedUpdate) -> Iterator[str]:
    if update.fails_label_check:
        yield "failed the label check: the site reported that its labels contradict the other sites' joint model"
    if update.is_opposed:
        yield "disagrees with the others: it is opposed to their updates, or to the site's own earlier updates"
    elif update.disagrees:
        yield (
            f"disagrees with the others: its cosine similarity with close peers adds up to "
            f"{update.agreement_sum / COSINE_SCALE:.2f} over the rounds, against a typical "
            f"{update.expected_sum / COSINE_SCALE:.2f}"
        )
