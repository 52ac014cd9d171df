"""A dishonest account as its cheats see it: the parts of a real node, and what an honest one would do."""

from collections.abc import Awaitable, Callable

import numpy as np

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.transaction import Body, Slot
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.rounds.duties import Duty, Train, last_part
from bflnode.consensus.state.tables import TASKS
from bflnode.fl.data.class_counts import counts_tensor
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import Tensor, Tensors, parse, serialize
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round
from bflnode.node.duties.runner import DutyRunner


class Account:
    """A dishonest account: what its cheats see of its node, and what they do with it."""

    def __init__(self, participant: DutyRunner, honestly: Callable[[Duty], Awaitable[Body]]) -> None:
        self.honestly = honestly
        self.node = participant
        self.tools = participant._work._tools
        self.has_cheated: set[tuple[Hash, int]] = set()

    @property
    def id(self) -> AccountId:
        """Its public key."""
        return self.tools.key.account

    def task(self, task: Hash) -> Task:
        """The record of a task."""
        found = TASKS.get(self.node._chain.tree, task)
        assert found is not None
        return found

    def valued_rounds(self, task: Hash) -> tuple[SettledRound, ...]:
        """The learning rounds whose models are valued."""
        return self.node._valued_rounds(task)

    def model(self, blob: BlobId, duty: Train) -> Tensors:
        """A model from the node's own disk."""
        return parse(self.tools.blobs.get(blob), architecture(duty.specification.architecture).table)

    def before(self, duty: Train) -> Tensors | None:
        """What the account had received a learning round before; None in its first one."""
        part = last_part(self.node._chain.tree, self.task(duty.slot.task), self.id)
        return None if part is None else self.model(part.base, duty)

    def start(self, duty: Train) -> Tensors:
        """Where an honest client would begin to train."""
        received, before = self.model(duty.base, duty), self.before(duty)
        share = share_of_last_round(duty.specification.momentum_permille / PERMILLE, duty.slot.number)
        return received if before is None else looked_ahead(received, before, share)

    async def train(self, duty: Train) -> Tensors:
        """What an honest client would send."""
        await self.honestly(duty)
        trained = self.tools.journal.entry(duty.slot).model
        assert trained is not None
        return self.model(BlobId(bytes.fromhex(trained)), duty)

    async def commit(self, duty: Train, model: dict[str, Tensor] | BlobId) -> Body:
        """Commit to a model as if it had been trained here."""
        counts = counts_tensor((0,) * duty.specification.classes)
        blob = self.tools.blobs.put(serialize(model | counts)) if isinstance(model, dict) else model
        self.tools.journal.update(duty.slot, base=duty.base.hex(), model=blob.hex())
        self.has_cheated.add((duty.slot.task, duty.slot.number))
        return await self.honestly(duty)

    def chance(self, slot: Slot, *, is_shared: bool = False) -> np.random.Generator:
        """Random numbers of a learning round: the account's own, or those of all accounts of one owner."""
        owner = b"" if is_shared else self.id
        return np.random.default_rng(int.from_bytes(tagged_hash("cheat", owner, slot.to_bytes())))


Answer = Callable[[Account, Duty], Awaitable[Body]]
"""What a cheat does for a duty."""
