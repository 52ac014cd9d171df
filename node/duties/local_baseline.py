"""What this node measures beside the protocol: a model trained on its own data alone, and accuracy on the global test.

Training alone is the control: what a client would have without the network. It goes on for as many rounds as the node
has trained in, after the COMMIT is sent, in a trainer process of its own with low priority: a duty that waited for it
would make all others wait.
"""

import logging
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import DatasetError
from bflnode.node.data.datasets import summary
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.task_profile import task_profile
from bflnode.node.workers.trainer import Trainer
from bflnode.node.workers.worker_protocol import EvaluateJob, Noise

from .client import training_job
from .context import Tools
from .failures import error_line, is_disk_failure

_log = logging.getLogger(__name__)

MAX_WAITING = 4
"""Rounds that wait to be measured; a slow machine leaves some out."""


@dataclass(frozen=True, slots=True)
class Trained:
    """A learning round that this node has trained in."""

    slot: Slot
    base: BlobId
    specification: TaskSpecification
    shard: Path | None = None
    """What it trained on; the node's first data set where that isn't said."""
    is_private: bool = False
    """Whether it trained with noise: the control, which nobody else sees, then trains in the same way without."""
    terms: Terms | None = None


class Controls:
    """Trains the control model and evaluates received models, one round at a time.

    Attributes:
        problem: why the last round was not measured, for the owner only; otherwise empty.
    """

    def __init__(self, tools: Tools, trainer: Trainer, test_set: Path | None) -> None:
        self._tools = tools
        self._trainer = trainer
        self._test_set = test_set
        self.problem = ""
        self._send, self._receive = trio.open_memory_channel[Trained](MAX_WAITING)

    def note(self, trained: Trained) -> None:
        """A COMMIT has been sent: measure that round when there is time."""
        if not task_profile(trained.specification, trained.terms).trains_baseline:
            return
        try:
            self._send.send_nowait(trained)
        except trio.WouldBlock:
            _log.info("learning round %d is not evaluated: the trainer is behind", trained.slot.number)

    async def run(self) -> None:
        """Measure rounds until cancelled."""
        async for trained in self._receive:
            entry = self._tools.journal.entry(trained.slot)
            if entry.control_accuracy is not None:
                continue
            try:
                await self._measure(trained)
                self.problem = ""
            except Exception as error:
                if is_disk_failure(error):
                    raise
                self.problem = f"the local-only baseline of round {trained.slot.number}: {error_line(error)}"
                _log.warning("learning round %d is not evaluated: %s", trained.slot.number, error)

    async def _measure(self, trained: Trained) -> None:
        tools, slot, specification = self._tools, trained.slot, trained.specification
        if self._test_set is not None and await trio.to_thread.run_sync(_fits, self._test_set, trained):
            base = await trio.to_thread.run_sync(tools.blobs.path, trained.base)
            evaluate = EvaluateJob(specification.architecture, str(base), str(self._test_set))
            tools.journal.update(slot, global_accuracy=(await self._trainer.run(evaluate)).accuracy)
        control = tools.journal.directory / f"control-{slot.task.hex()[:16]}.safetensors"
        start, home = control, tools.open_gate().store.home
        listed = await trio.to_thread.run_sync(load_withdrawals, home)
        if not control.exists():
            await tools.exchange.fetch(specification.initial_model, max_bytes=specification.model_bytes)
            start = await trio.to_thread.run_sync(tools.blobs.path, specification.initial_model)
        train = training_job(specification, tools, base=start, output=control, slot=slot, data=trained.shard)
        if trained.is_private:
            train = replace(train, noise=Noise(0.0, b""))
        trained_alone = await self._trainer.run(train)
        if (await trio.to_thread.run_sync(load_withdrawals, home)).people != listed.people:
            control.unlink(missing_ok=True)  # a withdrawal has deleted the baseline that this job continued
        tools.journal.update(slot, control_accuracy=trained_alone.post_accuracy, control=trained_alone.post)


def _fits(test_set: Path, trained: Trained) -> bool:
    """Whether the test set is of a task's data: a network may have tasks about several things."""
    try:
        is_named = manifest_id(trained.terms) == NO_BLOB
        return not summary(test_set).misfit(trained.specification, trained.terms, is_named=is_named)
    except DatasetError as error:
        _log.warning("the global test set cannot be used: %s", error)
        return False
