"""Update screening in an experiment, with the measurements and verdicts that validators use."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from bflnode.consensus.chain.screen_records import ScreenContext
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.rounds.screening import judge
from bflnode.fl.aggregate.batch_statistics import variance_exponents
from bflnode.fl.aggregate.screen import Measurements, clipped_model, measure_updates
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
) -> "tuple[tuple[Sent, ...], Measurements]":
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
    measured = measure_updates([update.tensors for update in updates], starts, statistics)
    accepted = tuple(
        replace(update, tensors=clipped_model(update.tensors, start, verdict.factor))
        for update, start, verdict in zip(updates, starts, judge(context, *measured), strict=True)
        if verdict.is_accepted
    )
    return accepted, measured


def claimed_exponents(
    context: ScreenContext | None, updates: "Sequence[Sent]", statistics: Collection[str] | None
) -> tuple[int, ...]:
    """The `variance_exponents` of a round's SCREENED_AGGREGATE."""
    if context is None or not context.uses_median_statistics:
        return ()
    exponents = variance_exponents([one.tensors for one in updates], [one.received for one in updates], statistics)
    return exponents if any(exponents) else ()
