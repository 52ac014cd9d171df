"""Update screening in an experiment, with the measurements and verdicts that validators use."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from bflnode.consensus.chain.screen_records import ScreenContext
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.rounds.screening import judge
from bflnode.fl.aggregate.screen import FullMeasurements, Measurements, clipped_model, measure_fully
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.momentum import looked_ahead

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Sent


def screen_updates(
    context: ScreenContext,
    updates: "Sequence[Sent]",
    *,
    read_model: Callable[[str], Tensors],
    look_ahead: float,
    statistics: Collection[str] | None,
) -> "tuple[tuple[Sent, ...], Measurements | FullMeasurements]":
    """The accepted updates after clipping, and the measurements of all.

    Args:
        context: the ledger's facts about the clients of `updates`, in the same order.
        updates: the available updates.
        read_model: gives the stored model with a hexadecimal id.
        look_ahead: the part of the last round's change that clients added before training.
        statistics: the names of tensors that are not learned.
    """
    starts = [
        update.received
        if site.previous_base == NO_BLOB
        else looked_ahead(update.received, read_model(site.previous_base.hex()), look_ahead, statistics)
        for update, site in zip(updates, context.sites, strict=True)
    ]
    measured = measure_fully([update.tensors for update in updates], starts, statistics)
    accepted = tuple(
        replace(update, tensors=clipped_model(update.tensors, start, verdict.factor))
        for update, start, verdict in zip(updates, starts, judge(context, *measured), strict=True)
        if verdict.is_accepted
    )
    return accepted, _claimed(context, measured)


def _claimed(context: ScreenContext, measured: FullMeasurements) -> Measurements | FullMeasurements:
    """The measurements that the round's SCREENED_AGGREGATE carries."""
    if not context.screens_mistakes:
        return Measurements(measured.norms, measured.agreements)
    return measured._replace(
        variance_exponents=measured.variance_exponents if context.uses_median_statistics else (),
        sketches=measured.sketches if context.uses_sketches else (),
    )
