"""The choice of a newcomer, or of a site with new data: the group's model with the lowest loss on its training data.

This is the rule of IFCA (Ghosh et al. 2020). The losses stay at the site. The choice leaves it only in the COMMIT to an
update that the gate has released, whose ledger entry names the base. The choice has no noise, so in a task with an
epsilon the site trains from the model that the chain assigns.
"""

import logging
from dataclasses import replace
from functools import partial

import trio

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import Train
from bflnode.node.privacy.gate import ReleasePlan
from bflnode.node.privacy.ledger import Event
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.jobs import JointModel

from .context import DutyHandler, read_local_data
from .label_check import label_job
from .task_models import fetch_task_model

_log = logging.getLogger(__name__)


class BaseChoice(DutyHandler):
    """The choices of one account."""

    async def chosen(self, duty: Train) -> Train:
        """The duty with the base model that suits the site best; raises `CannotFulfilError` if the gate refuses."""
        profile = profile_of(duty)
        has_loss = duty.specification.classes > 1 or profile.trains_module  # an own loop reports none before training
        if not (duty.other_bases and has_loss and profile.chooses_group):
            return duty
        bases = (duty.base, *duty.other_bases)
        base = self._trained_before(duty, bases) or await self._best(duty, bases)
        if base == duty.base:
            return duty
        return replace(duty, base=base, scored=NO_BLOB if duty.scored == NO_BLOB else base, restarts_momentum=True)

    def _trained_before(self, duty: Train, bases: tuple[BlobId, ...]) -> BlobId | None:
        """After a restart or a void attempt, the site sends the update that it has."""
        used = {entry.base for entry in self._tools.journal.attempts(duty.slot) if entry.model}
        return next((base for base in bases if base.hex() in used), None)

    def _has_new_data(self, duty: Train, plan: ReleasePlan) -> bool:
        """Whether the site's last update of an earlier round is from another version of its dataset."""
        entries = reversed(self._gate.ledger.entries(duty.slot.task.hex()))
        last = next((one for one in entries if one.event is Event.MODEL and one.round < duty.slot.number), None)
        return last is not None and last.version != plan.entry.version

    async def _best(self, duty: Train, bases: tuple[BlobId, ...]) -> BlobId:
        tools, specification, number = self._tools, duty.specification, duty.slot.number
        context, task = self._task(duty.slot.task, specification, duty.terms)
        plan = await read_local_data(specification, partial(self._gate.plan_model, context, task, number))
        if not (duty.is_newcomer or await trio.to_thread.run_sync(self._has_new_data, duty, plan)):
            return duty.base
        model = await fetch_task_model(tools, specification, duty.terms)
        losses = []
        for base in bases:
            await tools.exchange.fetch(base, max_bytes=specification.model_bytes)
            job = await label_job(tools, duty, model, JointModel(str(await self._path(base)), ()), plan)
            loss = (await tools.workers.run(replace(job, measures_loss=True))).loss
            assert loss is not None, "the job measures it"
            losses.append(loss)
        best = bases[losses.index(min(losses))]
        _log.info(
            "learning round %d: of %d groups' models, %s suits this site best", number, len(bases), best.hex()[:12]
        )
        return best
