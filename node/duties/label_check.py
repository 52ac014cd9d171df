"""A client's label check: it scores the other sites' joint model, and tells its operator of any finding.

At most one report per round passes the gate. The privacy ledger has its value, so a restarted node can reveal it.
"""

import logging
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import trio

from bflnode.consensus.chain.screen_records import NO_REPORT
from bflnode.consensus.chain.task import LearningRound
from bflnode.consensus.chain.terms import checks_labels
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.rounds.duties import Train
from bflnode.consensus.rounds.screening.label_check import heeds_label_report, takes_label_reports
from bflnode.consensus.state.tables import SETTLED, round_of, settled_key
from bflnode.fl.models.task_model import TaskModel, manifest_bytes
from bflnode.fl.scoring.label_check import LabelCheck, finding_text
from bflnode.node.findings.label_warnings import (
    DATASET_PREFIX,
    LATER_UNPAID_RISK,
    UNPAID_RISK,
    clear_warning,
    record_warning,
    remedy_text,
)
from bflnode.node.ingest.datasets import recipe_input, summary
from bflnode.node.privacy.datasets.confirmed_labels import are_labels_confirmed
from bflnode.node.privacy.gate import ReleasePlan
from bflnode.node.privacy.ledger import Event
from bflnode.node.support.exception_groups import unwrapped_errors
from bflnode.node.task_profile import task_profile
from bflnode.node.workers.aggregation.joint_model import JointSource, report_for
from bflnode.node.workers.handle import WorkerError
from bflnode.node.workers.jobs import JointModel, LabelJob
from bflnode.storage.errors import MissingError, QuotaError, StorageError

from .context import DutyContext, DutyHandler, read_local_data
from .task_models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)

TIME_SHARE = 0.5
"""The part of the time until the deadline that the check may take, while the finished update waits."""

MAX_DOWNLOAD_S = 5.0
"""How long the finished update, and so the round, waits for files that have not arrived during training."""

POLL_S = 0.2


class LabelChecking(DutyHandler):
    """The label checks of one account. Methods raise `CannotFulfilError` if the gate refuses."""

    def __init__(self, tools: DutyContext) -> None:
        super().__init__(tools)
        self._locks: dict[bytes, trio.Lock] = defaultdict(trio.Lock)  # a training may outlive its attempt

    @asynccontextmanager
    async def prefetching(self, duty: Train) -> AsyncIterator[None]:
        """Download the check's files during training, when the link is idle."""
        source = self._source(duty)
        if source is None or all(blob == duty.base or self._tools.blobs.has(blob) for blob in source.files()):
            yield
            return
        with unwrapped_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._prefetch, duty, source)
                yield
                nursery.cancel_scope.cancel()

    async def _prefetch(self, duty: Train, source: JointSource) -> None:
        while not self._tools.blobs.has(duty.base):  # noqa: ASYNC110 - training fetches it, and needs the whole link
            await trio.sleep(POLL_S)
        with suppress(StorageError, Rejection):  # the check tries again, and reports the error
            await self._download(duty, source)

    async def _download(self, duty: Train, source: JointSource) -> None:
        """Only the global model is usually missing, and only if there are several clusters."""
        for blob in source.files():
            await self._tools.exchange.attempt(blob, max_bytes=duty.specification.model_bytes)

    async def check(self, duty: Train) -> None:
        """Check the labels if the task and the round allow it. The update is sent even if that fails."""
        if (source := self._source(duty)) is None:
            return
        async with self._locks[duty.slot.task]:
            try:
                if await self._released(duty.slot) is None:
                    with trio.fail_after(TIME_SHARE * self._remaining_s(duty.slot)):
                        await self._check(duty, source)
            except trio.TooSlowError:
                _log.warning("learning round %d: the label check is skipped, to meet the deadline", duty.slot.number)
            except (WorkerError, MissingError, QuotaError, Rejection) as error:
                _log.warning("learning round %d: the label check is skipped: %s", duty.slot.number, error)

    async def report(self, slot: Slot) -> int:
        """The report for the REVEAL of an attempt, or `NO_REPORT`."""
        released = await self._released(slot) if self._is_report_wanted(slot) else None
        return NO_REPORT if released is None else released

    async def _released(self, slot: Slot) -> int | None:
        entries = await trio.to_thread.run_sync(self._gate.ledger.entries, slot.task.hex())
        notes = (one.note for one in entries if (one.event, one.round) == (Event.LABEL_CHECK, slot.number))
        return next(map(int, notes), None)

    def _is_report_wanted(self, slot: Slot) -> bool:
        """A site whose report would have no effect, as in a round of two sites, only warns its operator."""
        return heeds_label_report(self._round(slot), self._tools.key.account)

    def _round(self, slot: Slot) -> LearningRound | None:
        return round_of(self._tools.state(), slot.task)

    def _remaining_s(self, slot: Slot) -> float:
        """By the round's own clock, which stands still while the chain does."""
        current = self._round(slot)
        return 0.0 if current is None else max(0, current.deadline_ms - current.clock_ms) / 1000

    def _source(self, duty: Train) -> JointSource | None:
        if not checks_labels(duty.specification, duty.terms):
            return None
        settled = SETTLED.get(self._tools.state(), settled_key(duty.slot.task, duty.slot.number - 1))
        if settled is None:
            return None
        source = JointSource(duty.specification, duty.terms, settled, self._tools.key.account)
        return source if source.is_usable else None

    async def _check(self, duty: Train, source: JointSource) -> None:
        specification = duty.specification
        context, task = self._task(duty.slot.task, specification, duty.terms)
        plan = await read_local_data(specification, partial(self._gate.plan_model, context, task, duty.slot.number))
        version = await read_local_data(specification, partial(self._gate.store.recipe_version, plan.entry.dataset))
        if await trio.to_thread.run_sync(are_labels_confirmed, self._gate.store, plan.entry.dataset, version):
            _log.info("learning round %d: the operator has confirmed the labels", duty.slot.number)
            return
        joint = await self._fetch(duty, source)
        if joint is None:
            reason = "the global model did not arrive during training, and the round would have to wait for it"
            _log.warning("learning round %d: the label check is skipped: %s", duty.slot.number, reason)
            return
        model = await fetch_task_model(self._tools, specification, duty.terms)
        found = await self._tools.workers.run(await label_job(self._tools, duty, model, joint, plan))
        if found.auc is None:
            _log.info("learning round %d: too few samples of shared classes for the label check", duty.slot.number)
            return
        if found.fails and (peers := source.in_cluster(duty.base)) and (joint := await self._fetch(duty, peers)):
            found = found.after(await self._tools.workers.run(await label_job(self._tools, duty, model, joint, plan)))
        await read_local_data(specification, partial(self._tell_operator, duty, model, plan, version, found))
        if self._is_report_wanted(duty.slot):
            report = report_for(found)  # a pass is recorded too: the missing report discloses it
            entry = replace(plan.entry, event=Event.LABEL_CHECK, cost=None, note=str(report))
            context, task = self._task(duty.slot.task, specification, duty.terms)
            await read_local_data(specification, partial(self._gate.release, context, task, entry))

    async def _fetch(self, duty: Train, source: JointSource) -> JointModel | None:
        with trio.move_on_after(MAX_DOWNLOAD_S) as limit:
            await self._download(duty, source)
        if limit.cancelled_caught:
            return None
        return await trio.to_thread.run_sync(source.model, lambda blob: str(self._tools.blobs.path(blob)))

    def _tell_operator(self, duty: Train, model: TaskModel, plan: ReleasePlan, version: str, found: LabelCheck) -> None:
        plan.require_unchanged()
        if not found.fails:
            clear_warning(self._gate.store.home, duty.slot.task)
            return
        module, forecast = model.manifest.module, ""
        names = module.class_names if module else ()
        if not (names or (module and module.loads_data)):
            names = summary(plan.path).class_names
        text = DATASET_PREFIX.format(plan.entry.dataset) + finding_text(found, names)
        if self._is_report_wanted(duty.slot):
            forecast = UNPAID_RISK
        elif takes_label_reports(self._round(duty.slot)):
            forecast = LATER_UNPAID_RISK
        home, dataset, slot = self._gate.store.home, plan.entry.dataset, duty.slot
        if record_warning(home, slot, version, text, dataset=dataset, forecast=forecast):
            remedy = remedy_text(dataset, slot.task, self._gate.store)
            text += forecast
            _log.warning("learning round %d of task %r: %s: %s", slot.number, duty.specification.name, text, remedy)


async def label_job(
    tools: DutyContext, duty: Train, model: TaskModel, joint: JointModel, plan: ReleasePlan
) -> LabelJob:
    """The job that applies a model to the labelled training data of a plan."""
    specification = duty.specification
    job = LabelJob(specification.architecture, joint, str(plan.path), tools.device, manifest_bytes(model))
    if not task_profile(specification, duty.terms).needs_code_approval:
        return job
    recipe = await approved_recipe(tools, duty.slot.task, model, plan.entry.dataset)
    assert recipe is not None, "code to approve is a recipe"
    data = await read_local_data(specification, partial(recipe_input, plan.path))
    timeout_s = specification.deadlines.commit_ms / 1000
    recipe = replace(recipe, round=duty.slot.number, timeout_s=timeout_s, rounds=specification.rounds)
    return replace(job, data_path=str(data), recipe=recipe)
