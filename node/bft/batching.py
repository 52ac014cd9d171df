"""Lets a proposer wait for more transactions, so that a phase of a round takes one block.

A proposer has its own transaction half a round trip before those of the other sites. A block made at once would not
end the phase, and the second block would cost one and a half round trips more. This is no consensus rule: waiting in
vain costs only time.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable

import trio

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import LearningRound, Phase
from bflnode.consensus.chain.transaction import Attest, Available, Commit, Reveal, Slot, Transaction
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import current_validators, running_rounds
from bflnode.consensus.state.tree import StateReader

from .mempool import Mempool

COMPANY_S = 0.005
"""The pause between two looks at the mempool, per validator: the more validators, the more another block costs."""

LONGEST_COMPANY = 0.25
"""The share of the proposal time-out that a proposer may spend on collecting transactions."""


async def collect_batch(state: StateReader, mempool: Mempool, *, is_urgent: bool) -> None:
    """Wait while transactions keep arriving and, unless the block is urgent, until they can end a phase.

    The caller limits the wait.
    """
    pause_s = len(current_validators(state)) * COMPANY_S
    rounds = () if is_urgent else tuple(running_rounds(state))
    count = mempool.count_acts()
    while True:
        await trio.sleep(pause_s)
        previous, count = count, mempool.count_acts()
        if count <= previous and not is_partial_batch(rounds, mempool.ready()):
            return


def is_partial_batch(rounds: Iterable[LearningRound], ready: Collection[Transaction]) -> bool:
    """Whether all of `ready` belong to phases that would still be open after a block with them.

    Args:
        rounds: the running rounds.
        ready: the waiting transactions that are valid on the current state.
    """
    senders: defaultdict[Slot, set[AccountId]] = defaultdict(set)
    for transaction in ready:
        if not isinstance(transaction.body, (Commit, Reveal, Available, Attest)):
            return False
        senders[transaction.body.slot].add(transaction.sender)
    affected = [current for current in rounds if current.slot in senders]
    return bool(affected) and not any(_may_end_phase(current, senders[current.slot]) for current in affected)


def _may_end_phase(current: LearningRound, senders: set[AccountId]) -> bool:
    others = [client for client in current.clients if client.is_candidate and client.account not in senders]
    if current.phase is Phase.COMMIT:
        return all(client.committed is not None for client in others)
    if current.phase is Phase.REVEAL:
        return all(client.revealed is not None for client in others)
    votes = current.availability if current.phase is Phase.AVAILABLE else current.attestations
    committee = ValidatorSet(current.committee)
    return committee.is_quorum(committee.weight_of(senders | {vote.account for vote in votes}))
