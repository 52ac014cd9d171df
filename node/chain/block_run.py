"""A run: consecutive old blocks that are checked one by one in memory, and then stored with one synced write.

Block sync and `chain import` use runs. Each block gets the same checks as a live one.
"""

from bflnode.consensus.chain.block import Block, BlockCommit, Header
from bflnode.consensus.chain.finality import verify_final
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.ledger import validate_block
from bflnode.consensus.state.tables import EDITION, current_validators
from bflnode.consensus.state.tree import StateTree
from bflnode.storage.chain_store import ExecutedBlock

MAX_RUN_BLOCKS = 32
"""As many as one response of a peer holds."""

MAX_RUN_BYTES = 1024 * 1024
"""A run ends once its blocks and state changes are this large: they wait in memory, partly decoded."""


class BlockRun:
    """Collects checked blocks until its owner takes them to be stored.

    Attributes:
        is_complete: whether the blocks must be stored before another one is added. Besides the limits, a change of the
            validators or of the edition ends a run, so that all blocks of a run have the same voters and rules.
    """

    def __init__(self, genesis: Genesis, tree: StateTree, parent: Header | None) -> None:
        """Start after the block `parent`. `tree` is the state after it, and is changed by each added block."""
        self.is_complete = False
        self._genesis = genesis
        self._tree = tree
        self._parent = parent
        self._blocks: list[ExecutedBlock] = []
        self._size_bytes = 0

    def add(self, block: Block, commit: BlockCommit) -> None:
        """Verify the next block's commit, and execute the block.

        Raises:
            Rejection: the block is not final, or is invalid. Nothing has changed.
        """
        verify_final(self._genesis.chain_id, current_validators(self._tree), block.header, commit)
        changes = validate_block(self._genesis, self._tree, self._parent, block).changes
        self.add_executed(ExecutedBlock(block, commit, changes))

    def add_executed(self, executed: ExecutedBlock) -> None:
        """Add a block that the caller has checked."""
        header, changes = executed.block.header, executed.changes
        self._tree.apply(changes)
        self._parent = header
        self._blocks.append(executed)
        self._size_bytes += len(executed.block.encoded) + sum(len(value) for value in changes.values() if value)
        self.is_complete = (
            len(self._blocks) >= MAX_RUN_BLOCKS
            or self._size_bytes >= MAX_RUN_BYTES
            or header.next_validators_hash != header.validators_hash
            or EDITION.key in changes
        )

    def take(self) -> list[ExecutedBlock]:
        """The blocks that were added since the last call. Further blocks begin a new run."""
        blocks, self._blocks, self._size_bytes, self.is_complete = self._blocks, [], 0, False
        return blocks
