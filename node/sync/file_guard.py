"""Applies `chain.file_uses` to a running node: which peer is sent a file, and whose file a validator vouches for."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

import trio

from bflnode.consensus.codec.blob import MAX_MANIFEST_BYTES, BlobManifest
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.state.membership import is_removed
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.file_uses import FileUse, all_uses, is_foreign, may_have, recent_uses
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import MANIFESTS, ManifestRequest
from bflnode.node.p2p.network import Network, TransportError
from bflnode.node.p2p.peers import Peers

MAX_VERDICTS = 4096
"""Verdicts that are remembered: 16 files for each of 256 sites. All chunks of a download share one."""

POSSESSION_TIMEOUT_S = 2.0
"""How long a validator waits for an author's manifest, before it searches the chain instead."""


class FileGuard:
    """Decides by the latest state. Validators get every file, also one that the chain does not name yet."""

    def __init__(self, chain: Chain, network: Network, peers: Peers) -> None:
        self._chain = chain
        self._network = network
        self._peers = peers
        self._verdicts: dict[tuple[AccountId, BlobId], tuple[int, bool]] = {}
        # Separate threads, so that peers that ask for old files cannot delay a validator's vote.
        self._serving, self._validating = trio.CapacityLimiter(1), trio.CapacityLimiter(1)

    def is_validator(self, account: AccountId) -> bool:
        """Whether an account may have every file."""
        return account in current_validators(self._chain.tree)

    async def may_send(self, account: AccountId, blob: BlobId) -> bool:
        """Whether an account may have a file. A refusal holds only for this block: the node may lag behind the peer."""
        if self.is_validator(account):
            return True
        chain, height = self._chain, self._chain.height
        known_at, verdict = self._verdicts.get((account, blob), (-1, False))
        if known_at == height or (verdict and not is_removed(chain.tree, account)):
            return verdict

        def decide(history: StateReader, uses: Iterator[FileUse]) -> bool:
            return may_have(history, account, uses, self._peers.own_account)

        history = chain.store.history(chain.tree)
        verdict = decide(history, recent_uses(history, blob)) or await self._search(blob, decide, self._serving)
        self._verdicts[account, blob] = height, verdict
        if len(self._verdicts) > MAX_VERDICTS:
            del self._verdicts[next(iter(self._verdicts))]
        return verdict

    async def may_use(self, author: AccountId, blob: BlobId, task: Hash) -> bool:
        """Whether a validator may confirm a file that an account has named in a task.

        Validators fetch a file from whoever has it. Without this check, a member could name another task's update as
        its own update or initial model, and read it from its task's result.
        """
        if self.is_validator(author) or await self._has_file(author, blob):
            return True
        return not await self._search(
            blob, lambda history, uses: is_foreign(history, author, task, uses), self._validating
        )

    async def _has_file(self, author: AccountId, blob: BlobId) -> bool:
        """The manifest proves it: the chain has only its hash, and nodes guard it like the file."""
        if (peer := self._peers.of_account(author)) is None:
            return False
        request = partial(self._network.request, timeout_s=POSSESSION_TIMEOUT_S, max_response_bytes=MAX_MANIFEST_BYTES)
        with suppress(TransportError, Rejection):
            response = await request(peer.id, MANIFESTS, ManifestRequest(blob).to_bytes())
            return BlobManifest.from_bytes(response, max_bytes=MAX_MANIFEST_BYTES).id == blob
        return False

    async def _search(
        self, blob: BlobId, decide: Callable[[StateReader, Iterator[FileUse]], bool], threads: trio.CapacityLimiter
    ) -> bool:
        """Decide from all uses of a file; False before the first block, when `recent_uses` has them all."""
        store = self._chain.store

        def search() -> bool:
            with store.freeze() as state:
                history = store.history(state)
                return decide(history, all_uses(history, (state, store.archives), blob))

        return self._chain.height > 0 and await trio.to_thread.run_sync(search, limiter=threads)
