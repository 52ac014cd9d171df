"""The running node's chain: the block store on disk and the state in memory, which advance together.

Consensus, the mempool, duties and RPC all read the current state here. Blocks enter only through `append`, after
`validate`. A task that needs a new block waits for `changed`, and may then find several.
"""

from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from copy import copy

import trio

from bflnode.consensus import ledger
from bflnode.consensus.chain.block import Block, BlockCommit, Header
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.transaction import Transaction
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tree import StateTree
from bflnode.consensus.state.workspace import BlockContext
from bflnode.storage.chain_store import ChainStore, ExecutedBlock

from .block_run import BlockRun

MAX_VALIDATED = 8
"""Executions kept between validating a block and appending it: one a round of agreement is usual."""

MAX_RUN_S = 0.5
"""A run ends after this long, so that a node with costly blocks still shows progress and answers its peers' votes."""


class Chain:
    """Store and state of one chain.

    Attributes:
        genesis: the start of the chain.
        store: blocks on disk.
        tree: the state after the last block.
        tip_header: header of the last block; None before the first.
        tip_commit: the commit that makes the last block final, with all precommits for it that are known.
        changed: set and replaced with every block, or run of old blocks.
        in_step: held while the disk is ahead of `tree`: whoever reads both waits for it.
    """

    def __init__(self, store: ChainStore) -> None:
        self.genesis: Genesis = store.genesis
        self.store = store
        self.tree: StateTree = store.load_state()
        self.changed = trio.Event()
        self.in_step = trio.Lock()
        self._validated: OrderedDict[bytes, ledger.Execution] = OrderedDict()
        height = store.tip().height
        self.tip_header: Header | None = store.header(height) if height else None
        self.tip_commit: BlockCommit = store.commit(height)

    @property
    def height(self) -> int:
        """Height of the last block whose state is `tree`; 0 before the first. The disk may be ahead."""
        return 0 if self.tip_header is None else self.tip_header.height

    @property
    def tip_time_ms(self) -> int:
        """Header time of the last block, or the genesis's."""
        return self.genesis.time_ms if self.tip_header is None else self.tip_header.time_ms

    def validate(self, block: Block) -> ledger.Execution:
        """Execute a block on top of the chain.

        Raises:
            Rejection: the block is invalid here.
        """
        execution = self._validated.get(block.encoded)
        if execution is None:
            execution = ledger.validate_block(self.genesis, self.tree, self.tip_header, block)
            self._remember(block, execution)
        return execution

    def build(self, proposer: AccountId, *, round_: int, time_ms: int, candidates: Iterable[Transaction]) -> Block:
        """Make the next block out of waiting transactions; its time is after the parent's whatever the clock says."""
        context = BlockContext(self.height + 1, round_, max(time_ms, self.tip_time_ms + 1), proposer)
        block, execution = ledger.build_block(
            self.genesis, self.tree, self.tip_header, context, last_commit=self.tip_commit, candidates=candidates
        )
        self._remember(block, execution)
        return block

    async def append(
        self, block: Block, commit: BlockCommit, later: Iterable[tuple[Block, BlockCommit]] | None = None
    ) -> list[ExecutedBlock]:
        """Append a block durably, and wake who waits for it.

        Args:
            block: the next block.
            commit: the verified commit that makes it final.
            later: unchecked successors with their commits, to be appended in the same write. The run ends before the
                first one that is invalid: offering that one as `block` gives the reason.

        Returns:
            The blocks that were appended.

        Raises:
            Rejection: `block` is invalid here.
            StorageError: the disk is at fault; the chain stays as it was.
        """
        first = ExecutedBlock(block, commit, self.validate(block).changes)
        run = [first] if later is None else await self._check_run(first, later)
        with trio.CancelScope(shield=True):
            async with self.in_step:
                await trio.to_thread.run_sync(self.store.extend, run)
                self.tree.apply({key: value for executed in run for key, value in executed.changes.items()})
                self.tip_header, self.tip_commit = run[-1].block.header, run[-1].commit
        self._validated.clear()
        self.changed.set()
        self.changed = trio.Event()
        return run

    async def _check_run(self, first: ExecutedBlock, later: Iterable[tuple[Block, BlockCommit]]) -> list[ExecutedBlock]:
        """Check blocks on a copy of the state: other tasks run meanwhile, and must not see a block before the disk."""
        run, deadline_s = BlockRun(self.genesis, copy(self.tree), self.tip_header), trio.current_time() + MAX_RUN_S
        run.add_executed(first)
        with suppress(Rejection):
            for block, commit in later:
                if run.is_complete or trio.current_time() > deadline_s:
                    break
                run.add(block, commit)
                await trio.lowlevel.checkpoint()
        return run.take()

    def extend_commit(self, commit: BlockCommit) -> None:
        """Take a commit of the last block with more precommits, for the next block to carry."""
        known = self.tip_commit
        assert (commit.height, commit.round, commit.block_id) == (known.height, known.round, known.block_id)
        self.tip_commit = commit

    def check(self, transaction: Transaction, time_ms: int) -> None:
        """Judge a transaction on the current state; raises Rejection (Premature where it may become valid)."""
        ledger.check(self.genesis, self.tree, transaction, time_ms, self.height + 1)

    def next_deadline_ms(self) -> int | None:
        """The header time at which the state changes without a transaction."""
        return ledger.next_deadline_ms(self.genesis, self.tree)

    def _remember(self, block: Block, execution: ledger.Execution) -> None:
        """By all of its bytes: its id is its header's, and says nothing of a body that doesn't belong to it."""
        self._validated[block.encoded] = execution
        while len(self._validated) > MAX_VALIDATED:
            self._validated.popitem(last=False)
