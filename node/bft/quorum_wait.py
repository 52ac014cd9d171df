"""Waiting for validators: at the start for enough to decide, later only a moment for a leader that is gone.

Rounds before enough are there can only time out, and send everybody's votes for nil to everybody, just while all are
busy with greeting each other. A node that others are ahead of doesn't wait.
"""

from collections.abc import Callable, Collection, Mapping

import trio

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.tendermint.messages import CertificateDue, Step, TimeoutElapsed
from bflnode.node.p2p.network import PeerId

PATIENCE_S = 5.0
"""How long the next validator may take to come, while those that are there can't decide."""

PATIENCE_FOR_ONE_S = 0.03
"""The same for each validator there is, once those that are connected can decide: who comes later has to catch up, and
many nodes that greet each other on one machine are too busy to decide."""

CLAIM_PATIENCE_S = 60.0
"""How long a peer that claims later blocks may take to send the first: several block requests time out in this time."""

LOOK_S = 0.1

SHARE_FOR_GONE = 0.1
"""Share of its time-out that a leader gets that is gone. If it is there, but not connected with this node, the others
have its proposal by then."""


def is_in_vain(
    timeout: TimeoutElapsed | CertificateDue,
    leader: AccountId,
    connected: Collection[AccountId],
    validators: ValidatorSet,
) -> bool:
    """Whether a time-out is for the proposal of a leader that is gone: not connected, though enough are to decide.

    Where few are connected with each other proposals come by way of others, which takes its time.

    Args:
        timeout: that runs.
        leader: of its round.
        connected: the own account, and those of peers.
        validators: of its height.
    """
    is_for_proposal = isinstance(timeout, TimeoutElapsed) and timeout.step is Step.PROPOSE
    return is_for_proposal and leader not in connected and validators.is_quorum(validators.weight_of(connected))


class QuorumWait:
    """Delays the first consensus round after a start, until enough validators are connected or the wait times out."""

    def __init__(self) -> None:
        self._over = trio.Event()

    @property
    def is_over(self) -> bool:
        """Whether the first round may begin."""
        return self._over.is_set()

    def end(self) -> None:
        """Wait no longer: others have decided already."""
        self._over.set()

    async def ask_peers(self, has_peer: Callable[[], bool], is_behind: Callable[[], bool]) -> None:
        """Wait for a first peer, and then for its blocks if it claims later ones.

        A block that this key has signed and its WAL lacks silences the key, but only if it arrives before the node
        finalises its own. Both waits are limited, since peers may be down and a claim may be false.
        """
        for patience_s, is_done in ((PATIENCE_S, has_peer), (CLAIM_PATIENCE_S, lambda: not is_behind())):
            until_s = trio.current_time() + patience_s
            while not (self.is_over or is_done()) and trio.current_time() < until_s:
                with trio.move_on_after(LOOK_S):
                    await self._over.wait()

    async def wait(
        self, account: AccountId, validators: ValidatorSet, peers: Callable[[], Mapping[PeerId, AccountId]]
    ) -> None:
        """Wait until all validators are connected, or no more of them come.

        Args:
            account: the own one; who is no validator has nobody to wait for.
            validators: of the next block.
            peers: those that are connected, with their accounts.
        """
        most, until_s = 0, trio.current_time() + PATIENCE_S
        while account in validators and not self.is_over and trio.current_time() < until_s:
            weight = validators.weight_of((account, *peers().values()))
            if weight > most:
                patience_s = len(validators) * PATIENCE_FOR_ONE_S if validators.is_quorum(weight) else PATIENCE_S
                most, until_s = weight, trio.current_time() + patience_s
            if weight == validators.total:
                break
            with trio.move_on_after(LOOK_S):
                await self._over.wait()
        self._over.set()
