"""Who leads agreement and who aggregates: CACC, BFLN's consensus from clustering and its packing queue.

Pure functions of state that choose among validators. They decide nothing about safety, which rests on two thirds of all
stake (`quorum`, `machine`): a bad choice here costs time.
"""

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.edition import EditionRules
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import LINE_LENGTH, LearningRound, Phase, Task
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.tables import (
    TASKS,
    current_queue,
    current_rules,
    current_validators,
    present_validators,
    running_rounds,
)
from bflnode.consensus.state.task_tables import TASK_QUEUES
from bflnode.consensus.state.tree import StateReader

GOLDEN_RATIO = 0x9E37_79B9_7F4A_7C15
"""The golden ratio's fractional part, times 2**64: the most evenly spread of all sequences of multiples."""

HEAD_STARTS = 10
"""Where no terms say it, a head start is this part of the time for AGGREGATE: twelve seconds of two minutes."""


def leader(
    queue: tuple[AccountId, ...],
    validators: ValidatorSet,
    acting: AccountId | None,
    *,
    height: int,
    round_: int,
    by_stake: bool = False,
) -> AccountId:
    """Who may propose in a round of agreement.

    While a learning round is in AGGREGATE its acting aggregator leads at round 0: the packer is the aggregator. Else
    even rounds go through the packing queue, odd ones through all validators, so that a queue of dead members costs one
    time-out per block and not one for each of them; with an empty queue all rounds go through the validators. These
    have turns by their stake: many validators of little stake can't keep the others waiting.

    Args:
        queue: the packing queue; members that are no validators are passed over.
        validators: of this height, at least one.
        acting: the aggregator that must act now, if any.
        height: the height to be decided.
        round_: the round of agreement at that height, from 0.
        by_stake: the queue's members have turns by stake too, not by position. For a queue that any validator can
            join: heads must not count there, and positions that shift in step with the height would skip some members.
    """
    if round_ == 0 and acting is not None and acting in validators:
        return acting
    bonded = tuple(account for account in queue if account in validators)
    if not bonded:
        return in_turn(validators, height + round_)
    if by_stake:
        queued = ValidatorSet(tuple(entry for entry in validators.validators if entry.account in bonded))
        return in_turn(validators if round_ % 2 else queued, height + round_)
    turn = height + round_ // 2
    return bonded[turn % len(bonded)] if round_ % 2 == 0 else in_turn(validators, turn)


def in_turn(validators: ValidatorSet, turn: int) -> AccountId:
    """Who has a turn among all validators: each in proportion to its stake, spread as evenly as can be.

    Turn t takes the stake at the fraction `t * phi` of the total, phi the golden ratio (Weyl's sequence, as in
    Fibonacci hashing): whoever has less than 38 % of the stake never has two turns in a row.
    CometBFT's priorities are fairer over short stretches, but are state that every block changes.
    """
    fraction = turn * GOLDEN_RATIO % 2**64
    return validators.owner_of(fraction * validators.total >> 64)


def current_leader(reader: StateReader, height: int, round_: int) -> AccountId:
    """Who may propose in a round of agreement on the block that follows a state.

    While only tasks with their own queues run, blocks are led by stake: else a few could lead them by a task. The
    exception is a founding task, whose queue leads even heights. Odd heights go by stake, so that it cannot censor.
    """
    validators = current_validators(reader)
    running = [(_task_of(reader, current), current) for current in running_rounds(reader)]
    for task, current in running:
        if task.uses_chain_queue:
            return _queue_leader(reader, task, current, current_queue(reader), turn=height, round_=round_)
    for task, current in running:
        if task.alternates_proposers:
            # Each half of the heights counts its own turns. Otherwise half of an even-sized queue would never lead.
            turn, is_odd = divmod(height, 2)
            if is_odd:
                return in_turn(validators, turn + round_)
            queue = TASK_QUEUES.get(reader, task.id)
            accounts = () if queue is None else queue.accounts
            return _queue_leader(reader, task, current, accounts, turn=turn, round_=round_)
    return leader(() if running else current_queue(reader), validators, None, height=height, round_=round_)


def _queue_leader(
    reader: StateReader, task: Task, current: LearningRound, queue: tuple[AccountId, ...], *, turn: int, round_: int
) -> AccountId:
    """The leader while a task runs whose packing queue proposes blocks."""
    validators, acting = current_validators(reader), _leading_aggregator(reader, task, current)
    return leader(queue, validators, acting, height=turn, round_=round_, by_stake=task.queues_all_validators)


def _leading_aggregator(reader: StateReader, task: Task, current: LearningRound) -> AccountId | None:
    """The last of the aggregators that may act: the earlier ones have had their chance.

    None if it is missing from the last commit, because it is probably offline and would cost a time-out.
    """
    if current.phase is not Phase.AGGREGATE:
        return None
    rules = current_rules(reader)
    acting = acting_aggregators(rules, task, current)[-1]
    return None if rules.gives_head_starts and acting not in present_validators(reader) else acting


def _task_of(reader: StateReader, current: LearningRound) -> Task:
    task = TASKS.get(reader, current.slot.task)
    assert task is not None, "a learning round has a task"
    return task


def head_start_ms(rules: EditionRules, task: Task) -> int | None:
    """How long after the aggregator before it each further one may hand in its result.

    None where only the acting one may: before `EditionRules.gives_head_starts`, and where each has to promise its own
    probe.
    """
    if task.specification.probe_mode is not ProbeMode.PUBLIC:
        return None
    if task.terms is not None:
        return task.terms.head_start_ms
    return task.specification.deadlines.aggregate_ms // HEAD_STARTS if rules.gives_head_starts else None


def acting_aggregators(rules: EditionRules, task: Task, current: LearningRound) -> tuple[AccountId, ...]:
    """Who may hand in an aggregation by the round's clock."""
    start_ms = head_start_ms(rules, task)
    if start_ms is None:
        return (current.aggregator,)
    elapsed_ms = current.clock_ms - current.opened_ms
    return tuple(account for place, account in enumerate(current.places) if place * start_ms <= elapsed_ms)


def draw_aggregators(
    queue: tuple[AccountId, ...],
    validators: ValidatorSet,
    beacon: Hash,
    slot: Slot,
    earlier: tuple[Validator, ...] | None = None,
    *,
    length: int = LINE_LENGTH,
) -> tuple[AccountId, ...]:
    """Draw an attempt's failover order: the acting aggregator, then its replacements.

    The packing queue (BFLN, section 4.3) comes first. A stake-weighted draw fills the remaining places. Each attempt
    has its own draw, so that a retry does not depend on the same offline validators.

    Args:
        queue: the packing queue; members that are not validators are skipped.
        validators: the eligible validators.
        beacon: the current random beacon, which seeds the draw.
        slot: the attempt's slot.
        earlier: the previous attempt's committee. Its members are drawn first, with the stakes that they had then, so
            nobody can adjust a stake after seeing the beacon. None selects the first edition's rule: current stakes,
            and the hash modulo the total stake, where a change of one micro-token changes the whole order.
        length: the maximum number of aggregators.
    """
    line = list(dict.fromkeys(account for account in queue if account in validators))[:length]
    known = [validator for validator in earlier or () if validator.account in validators]
    while len(line) < min(length, len(validators)):
        others = [validator for validator in known if validator.account not in line]
        left = ValidatorSet(tuple(others or (entry for entry in validators.validators if entry.account not in line)))
        digest = int.from_bytes(tagged_hash("line", beacon, slot.to_bytes(), len(line).to_bytes(1, "big")), "big")
        line.append(left.owner_of(digest % left.total if earlier is None else digest * left.total >> 256))
    return tuple(line)
