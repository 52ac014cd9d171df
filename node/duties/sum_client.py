"""A client's duties in a task on sums: it computes its vector, protects it, and sends it.

Without masks the noisy vector takes a model's path through COMMIT and REVEAL. With masks see `privacy.masking`.
"""

import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import SettledClient
from bflnode.consensus.chain.terms import is_masked, sums_of, update_bytes
from bflnode.consensus.chain.transaction import Commit, MaskedCommit, Reveal, Slot, model_commitment
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import MaskUpdate, ReleaseUpdate, Train
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.ring import OutOfRangeError
from bflnode.fl.sums.site_vector import parse_statistic
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.gate import Plan
from bflnode.node.privacy.held import ensure_folder, own_model_path
from bflnode.node.privacy.masking import DropoutError, MaskingClient
from bflnode.node.workers.worker_protocol import StatisticJob

from .client import MEASURED, ClientWork
from .context import Tools
from .errors import CannotFulfilError
from .models import fetch_sum_round

_log = logging.getLogger(__name__)

Result = TypeVar("Result")


class SumClientWork(ClientWork):
    """A client that also takes part in tasks on sums."""

    def __init__(self, tools: Tools) -> None:
        super().__init__(tools)
        self._masking = MaskingClient(self._gate, tools.chain_id, tools.key.account)
        self._held_lock = trio.Lock()  # a cancelled duty's thread runs to its end

    async def train(self, duty: Train, last: SettledClient | None) -> Commit:
        """Under masks: compute the update unless it is held already, and commit to a fresh key."""
        if not is_masked(duty.terms):
            return await super().train(duty, last)
        tools, slot = self._tools, duty.slot
        await self.data_of(duty)
        context, task = self._task(slot.task, duty.specification, duty.terms)
        if await self._step(task, partial(self._masking.has_update, context, task, slot.number)):
            self._copy_measurements(slot)
        else:
            plan, path = await self._statistic(duty, last)
            context, task = self._task(slot.task, duty.specification, duty.terms)
            await self._step(task, partial(self._masking.hold, context, task, plan.entry, path))
            tools.journal.update(slot, exposure=plan.entry.cost)
        key, salt = await self._step(task, partial(self._masking.key, slot)), await self.derive_salt("commit", slot)
        return MaskedCommit(slot, model_commitment(tools.chain_id, slot, tools.key.account, BlobId(key), salt), key)

    async def mask(self, duty: MaskUpdate) -> Reveal:
        """Mask the held update, and reveal its id without serving it."""
        context, task = self._task(duty.slot.task, duty.specification, duty.terms)
        update = await self._step(task, partial(self._masking.mask, context, task, duty))
        salt = await self.derive_salt("commit", duty.slot)
        return Reveal(duty.slot, update, update_bytes(duty.specification, duty.terms), salt)

    async def release(self, duty: ReleaseUpdate) -> None:
        """Serve the masked update."""
        context, task = self._task(duty.task, duty.specification, duty.terms)
        blobs = self._tools.blobs
        update = await self._step(task, lambda: blobs.put_file(self._masking.release(context, task, duty)))
        await self._tools.exchange.announce(update)

    async def discard_finished(self) -> None:
        """Delete the held files and the scratch files of rounds that are over."""
        await trio.to_thread.run_sync(self._tools.discard_scratch, self._tools.context())
        if self._masking.held.folder.is_dir():
            async with self._held_lock:
                await trio.to_thread.run_sync(self._masking.held.discard_finished, self._tools.context())

    async def _train_anew(self, duty: Train, last: SettledClient | None) -> BlobId:
        if sums_of(duty.terms) is None:
            return await super()._train_anew(duty, last)
        (plan, path), held = await self._statistic(duty, last), self._masking.held
        _, task = self._task(duty.slot.task, duty.specification, duty.terms)
        output = self._tools.scratch_file("vector", duty.slot)

        def add_noise() -> None:
            variance, secret = (0.0, b"") if plan.noise is None else (plan.noise.size**2, plan.noise.secret)
            held.write(output, noisy_words(parse_statistic(held.read(path)), variance, secret).tobytes())
            held.delete(path)

        await self._step(task, add_noise)
        vector = await self._release(task, plan, output)
        self._tools.journal.update(duty.slot, model=vector.hex(), exposure=plan.entry.cost)
        return vector

    async def _statistic(self, duty: Train, last: SettledClient | None) -> tuple[Plan, Path]:
        """Compute the round's vector into a held file."""
        tools, slot, sums = self._tools, duty.slot, sums_of(duty.terms)
        assert sums is not None, "the task sums vectors"
        current = await fetch_sum_round(tools, duty, duty.base)
        output = self._masking.held.path(slot.task, slot.number, "statistic")
        if sums.method is Method.MEAN:
            trained = own_model_path(self._gate.store.home, slot.task)
            ensure_folder(trained.parent)
            plan, measured = await self._run_training(duty, last, trained)
            await tools.trainer.run(StatisticJob(current, str(trained), str(output)))
        else:
            plan = await self._plan(duty)
            result = await tools.trainer.run(StatisticJob(current, str(plan.path), str(output)))
            measured = {"training_s": result.seconds}
            _log.info("learning round %d: computed the site's sums in %.1f s", slot.number, result.seconds)
        await self._look_at_data(duty.specification, plan.require_unchanged)
        tools.journal.update(slot, base=duty.base.hex(), **measured)
        return plan, output

    def _copy_measurements(self, slot: Slot) -> None:
        """Give a repeated attempt the measurements of the attempt that computed the update."""
        journal = self._tools.journal
        entries = (journal.entry(Slot(slot.task, slot.number, attempt)) for attempt in range(slot.attempt, -1, -1))
        if found := next((entry for entry in entries if entry.base), None):
            journal.update(slot, base=found.base, **{name: getattr(found, name) for name in MEASURED})

    async def _step(self, task: TaskView, step: Callable[[], Result]) -> Result:
        """Work on held files in a thread."""
        try:
            async with self._held_lock:
                return await self._look_at_data(task.specification, step)
        except (DropoutError, OutOfRangeError) as error:
            raise CannotFulfilError(str(error)) from error
