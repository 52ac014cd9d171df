"""A client's part in model selection: it scores the duty's model, and passes the result through the gate."""

import logging
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from bflnode.consensus.chain.terms import NO_BLOB, selection_of
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.rounds.duties import MaskUpdate, Train
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.node.ingest.datasets import recipe_input
from bflnode.node.privacy.outputs.masking import MaskingClient
from bflnode.node.privacy.outputs.metric_reports import NoReportError, Reporter, ReportPlan
from bflnode.node.task_profile import Personalisation, profile_of
from bflnode.node.workers.handle import JobError
from bflnode.node.workers.jobs import ScoreJob

from .context import DutyContext, DutyHandler, read_local_data
from .failures import error_line
from .task_models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)


class Reporting(DutyHandler):
    """The reports of one account. Methods raise `CannotFulfilError` if the gate refuses."""

    def __init__(self, tools: DutyContext) -> None:
        super().__init__(tools)
        self._reporter = Reporter(self._gate, tools.chain_id, tools.key.account)
        self._masking = MaskingClient(self._gate, tools.chain_id, tools.key.account)
        self._lock = trio.Lock()  # a training that has outlived its attempt must not report a second time

    async def report(self, duty: Train) -> bytes:
        """The round's report; empty if there is none, or if it is held for `masked`. Training goes on without one."""
        if duty.scored == NO_BLOB:
            return b""
        async with self._lock:
            try:
                if not await self.stored(duty.slot):
                    await self._score(duty)
                self._tools.report_problems.pop(duty.slot.task, None)
            except (NoReportError, JobError) as error:
                _log.warning("learning round %d: this site reports no metric: %s", duty.slot.number, error)
                task = f"round {duty.slot.number} of task {duty.slot.task.hex()[:12]}"
                self._tools.report_problems[duty.slot.task] = f"no metric was reported in {task}: {error_line(error)}"
        return await self.stored(duty.slot)

    async def stored(self, slot: Slot) -> bytes:
        """The report that the gate has released in a round; empty if there is none."""
        return await trio.to_thread.run_sync(self._reporter.stored, slot)

    async def masked(self, duty: MaskUpdate) -> bytes:
        """The held report with its masks. Call this before the update is masked, which deletes the key."""
        if selection_of(duty.terms) is None:
            return b""
        context, task = self._task(duty.slot.task, duty.specification, duty.terms)
        async with self._lock:
            return await read_local_data(
                duty.specification, lambda: self._reporter.mask(context, task, duty, self._masking.secret(duty.slot))
            )

    async def _score(self, duty: Train) -> None:
        await self._tools.exchange.fetch(duty.scored, max_bytes=duty.specification.model_bytes)
        context, task = self._task(duty.slot.task, duty.specification, duty.terms)
        planned = await read_local_data(duty.specification, partial(self._reporter.plan, context, task, duty.slot))
        found = await self._tools.workers.run(await self._job(duty, planned))
        if found.obstacle:
            raise NoReportError(found.obstacle)
        context, task = self._task(duty.slot.task, duty.specification, duty.terms)
        submit = partial(self._reporter.submit, context, task, planned, found.samples, found.value)
        await read_local_data(duty.specification, submit)

    async def _job(self, duty: Train, planned: ReportPlan) -> ScoreJob:
        tools, specification, selection = self._tools, duty.specification, selection_of(duty.terms)
        assert selection is not None, "only such a task scores a model"
        model, profile = await fetch_task_model(tools, specification, duty.terms), profile_of(duty)
        job = ScoreJob(
            specification.architecture,
            str(await self._path(duty.scored)),
            str(planned.plan.path),
            selection.metric,
            is_newton=profile.personalisation is Personalisation.NEWTON_STEPS,
            is_private=planned.cost > 0,
            device=tools.device,
            manifest=manifest_bytes(model),
        )
        if not profile.needs_code_approval:
            return job
        recipe = await approved_recipe(tools, duty.slot.task, model, planned.plan.entry.dataset)
        assert recipe is not None, "the task's model has one"
        data = await read_local_data(specification, partial(recipe_input, Path(job.data_path)))
        recipe = replace(
            recipe,
            round=duty.slot.number - 1 if selection.trains else 1,
            timeout_s=specification.deadlines.commit_ms / 1000,
            rounds=specification.rounds,
        )
        return replace(job, data_path=str(data), recipe=recipe)
