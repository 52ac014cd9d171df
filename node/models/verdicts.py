"""Finds a site's verdict on a task: the one stored with its final scores, or until then that of its latest round.

Records without losses per sample go through the same `compare_with_alone`, which then decides only what they allow.
"""

from collections.abc import Sequence
from dataclasses import asdict
from typing import cast

from bflnode.fl.scoring.site_scores import SiteScores
from bflnode.fl.scoring.verdict import Measured, Verdict, compare_with_alone
from bflnode.node.api import site_model_types
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED, AgainstAlone, PreviousScore
from bflnode.node.journal import RoundEntry


def final_verdict(scores: SiteScores, default: str, *, is_table: bool) -> site_model_types.Verdict | None:
    """The stored verdict, or else one from the stored metrics of an earlier release. None without a baseline.

    Args:
        scores: the site's final scores.
        default: the kind of federated model that counts if the local-only model is the best one.
        is_table: whether the task learns from tables.
    """
    rows = {row.kind: row for row in reversed(scores.models)}  # the site's class rates win
    kind = default if scores.best in ("", LOCAL_ONLY) else scores.best
    found = scores.verdict
    if found is None and kind in rows and LOCAL_ONLY in rows:
        is_classifier = rows[LOCAL_ONLY].class_rates is not None
        federated, alone = (
            Measured(dict(rows[one].metrics), rows[one].samples * is_classifier) for one in (kind, LOCAL_ONLY)
        )
        found = compare_with_alone(federated, alone, model=kind, round_number=rows[kind].round, is_table=is_table)
    return None if found is None else _to_json(found, found.round, is_final=True)


def previous_score(scores: SiteScores) -> PreviousScore | None:
    """The stored comparison with the last comparable task; None if there is no such task."""
    if scores.previous_task is None:
        return None
    found, served = scores.previous_verdict, scores.previous_served_verdict
    return {
        "task_number": scores.previous_task,
        "verdict": None if found is None else _to_json(found, found.round, is_final=True),
        "served_verdict": None if served is None else _to_json(served, served.round, is_final=True),
        "reason": "" if found else scores.previous_obstacle or "the models have no loss or accuracy in common",
    }


def running_verdict(entries: Sequence[RoundEntry], *, is_table: bool) -> site_model_types.Verdict | None:
    """The verdict of the latest round in which both models were measured, given one task's entries in order."""
    for entry in reversed(entries):
        paired = None if entry.comparison is None else entry.comparison.verdict
        if found := paired or _of_totals(entry, is_table=is_table):
            return _to_json(found, entry.number, is_final=False)
    return None


def against_alone(verdict: site_model_types.Verdict) -> AgainstAlone:
    """The same verdict in the keys of release 0.7."""
    is_tested = verdict["margin"] is not None and verdict["obstacle"] != "few samples"
    return AgainstAlone(
        model=verdict["model"],
        metric=verdict["metric"],
        federated=verdict["federated"],
        alone=verdict["alone"],
        is_peak=False,
        has_gain=verdict["outcome"] == "better",
        is_significant=verdict["outcome"] != "cannot tell" if is_tested else None,
    )


def _of_totals(entry: RoundEntry, *, is_table: bool) -> Verdict | None:
    samples = 0 if entry.post is None else entry.post.samples
    federated, alone = (Measured(entry.metrics.get(stage, {}), samples) for stage in ("post", "control"))
    return compare_with_alone(federated, alone, model=PERSONALISED, round_number=entry.number, is_table=is_table)


def _to_json(verdict: Verdict, number: int | None, *, is_final: bool) -> site_model_types.Verdict:
    return cast(site_model_types.Verdict, asdict(verdict) | {"round": number, "is_final": is_final})
