"""Retired names of `bflnode.consensus.validators.leaders`."""

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.store.tables import (
    TASKS,
    current_beacon,
    current_queue,
    current_round,
    current_rules,
    current_validators,
    round_of,
    task_beacon,
)
from bflnode.consensus.store.tree import StateReader
from bflnode.consensus.validators.leaders import aggregator_line


def aggregators(reader: StateReader, slot: Slot) -> tuple[AccountId, ...]:
    """The line of aggregators of a learning round: the recorded one while it runs, else what it would be now."""
    current, task = round_of(reader, slot.task) or current_round(reader), TASKS.get(reader, slot.task)
    if current is not None and current.slot == slot:
        return tuple(member.account for member in current.line)
    earlier = () if current is None else current.committee
    return aggregator_line(
        current_queue(reader),
        current_validators(reader),
        current_beacon(reader) if task is None else task_beacon(reader, task),
        slot,
        earlier if current_rules(reader).draws_line_by_scale else None,
    )
