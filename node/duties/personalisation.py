"""Makes a site's personalised model after its commitment, while it waits for the aggregation.

    duties       train -> `note` -> gate -> label check -> COMMIT -> REVEAL -> ... -> `finish` -> train
    background                                             personalise, score, hash and store

The update does not depend on the personalised model, so no other node waits for it. A task has at most one pending
round, because the next round's training first finishes it: that round continues its moving average.

A failure postpones the round, and nobody waits for it until the next try. It is given up only for a later round, a
withdrawal, or a dataset that the owner has replaced or removed.
"""

import logging
import math
from collections import defaultdict
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from bflnode.consensus.chain.task import MAX_ATTEMPTS, TaskStatus
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.node.api.site_model_types import PERSONALISED
from bflnode.node.config.home import HomeError
from bflnode.node.ingest.datasets import recipe_input
from bflnode.node.models.pending_personalisation import (
    PendingFile,
    PendingPersonalisation,
    discard_pending,
    load_pending,
    pending_file,
    postpone_pending,
    store_pending,
    tasks_with_pending_files,
)
from bflnode.node.models.personal_models import discard_averages, keep_personal_model
from bflnode.node.models.postponement import resume
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.used_data import is_awaited, require_present
from bflnode.node.privacy.datasets.withdrawal_checks import check_withdrawals
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.gate import ReleasePlan
from bflnode.node.task_profile import site_training
from bflnode.node.workers.handle import JOB_TASK
from bflnode.node.workers.job_files import remove_results, repeat_result
from bflnode.node.workers.jobs import EvaluateResult, LookAhead, PersonalFiles, PersonalJob, TrainJob, TrainResult
from bflnode.storage.errors import StorageError

from .context import DutyContext, DutyHandler, read_local_data
from .errors import CannotFulfilError
from .failure_policy import Action, SiteJob, choose_action, with_retries
from .failures import Retries, is_disk_failure
from .task_models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)

POLL_S = 0.02

WATCH_S = 1.0
"""Between two looks at the rounds that could not be finished."""

MANIFEST_PATIENCE_S = 20.0
"""How long a restored home asks its peers for a task's manifest. Other tasks' rounds wait meanwhile."""


class Personaliser(DutyHandler):
    """Finishes the pending rounds of one site."""

    def __init__(self, tools: DutyContext) -> None:
        super().__init__(tools)
        self._retries = Retries()
        self._store = self._gate.store
        self._locks: dict[Hash, trio.Lock] = defaultdict(trio.Lock)
        self._woken = trio.Event()
        self._rounds: dict[Hash, int] = {}
        """The pending round of each task, also from before a restart."""
        with suppress(StorageError):  # `run` reads the same files, and reports a failing disk
            for task in tasks_with_pending_files(self._store.home):
                if (pending := load_pending(self._store.home, task)) is not None:
                    self._rounds[task] = pending.number

    @property
    def problem(self) -> str:
        """Why rounds are postponed, for the owner only; otherwise empty."""
        return "; ".join(self._retries.problems)

    async def note(self, task: TaskView, slot: Slot, plan: ReleasePlan, job: TrainJob, result: TrainResult) -> None:
        """Make a finished training job's round pending. If that is refused, delete all that the job has written.

        Raises:
            CannotFulfilError: people were withdrawn during training.
        """
        files, ahead = job.personal, job.ahead
        assert files is not None, "the task keeps a personalised model"
        pending = PendingPersonalisation(
            slot.number,
            slot.attempt,
            plan.entry.dataset,
            plan.entry.version,
            needs_job=result.needs_personal_job,
            seed=job.seed,
            momentum=None if ahead is None else ahead.share,
            previous_name=Path(files.previous_path).name,
            age=files.age,
            keeps_average=result.needs_personal_job and bool(files.average_path),
            generators=result.generators,
        )
        paths: dict[PendingFile, str] = {"trained": files.model_path}
        if pending.needs_job:
            paths |= {"base": job.base_path, "earlier": ahead.path if ahead else "", "previous": files.previous_path}

        def store() -> None:
            try:
                store_pending(self._store, task.id, pending, {name: Path(path) for name, path in paths.items() if path})
            except BaseException:
                remove_results([Path(job.output_path)])
                raise
            finally:
                remove_results([Path(files.model_path)])

        with trio.CancelScope(shield=True):
            async with self._locks[task.id]:
                await read_local_data(task.specification, store)
                self._rounds[task.id] = slot.number
                self._retries.clear(task.id)

    def wake(self) -> None:
        """Let `run` look for pending rounds. Call this once the commitment needs no worker any more."""
        self._woken.set()

    def is_behind(self) -> bool:
        """Whether a round that has ended is still pending, and has not failed."""
        rounds = ((key, number) for key, number in self._rounds.items() if key not in self._retries)
        tasks = ((self._tools.context().task(key.hex()), number) for key, number in rounds)
        return any(task and (task.status is not TaskStatus.RUNNING or number < task.round) for task, number in tasks)

    async def caught_up(self) -> None:
        """Wait while `is_behind`."""
        while self.is_behind():  # noqa: ASYNC110 - it follows both the chain and the jobs
            await trio.sleep(POLL_S)

    async def run(self) -> None:
        """Finish pending rounds, first those from before a restart, until cancelled."""
        while True:
            self._woken = trio.Event()
            stored = await trio.to_thread.run_sync(tasks_with_pending_files, self._store.home)
            tasks = sorted({*stored, *self._rounds})
            while True:
                for task in filter(self._is_due, tasks):
                    JOB_TASK.set(task)
                    await self.finish(task)
                rounds = {task: self._rounds[task] for task in tasks if task in self._rounds}
                with trio.move_on_after(WATCH_S if rounds else math.inf):
                    await self._woken.wait()
                    break
                tasks = [task for task in rounds if self._rounds.get(task) == rounds[task]]  # a new one awaits `wake`

    def _is_due(self, task: Hash) -> bool:
        return self._retries.is_due(task) or load_pending(self._store.home, task) is None

    async def finish(self, task: Hash) -> None:
        """Personalise a task's pending round, if it has one. Only a failing disk raises; other errors postpone it."""
        home = self._store.home
        async with self._locks[task]:
            if (pending := await trio.to_thread.run_sync(load_pending, home, task)) is not None:
                if (view := self._tools.context().task(task.hex())) is None:
                    return  # the chain is being fetched again
                self._rounds[task] = pending.number
                if not await self._try_round(view, pending):
                    return
                # The task may have ended meanwhile.
                await trio.to_thread.run_sync(discard_averages, home, self._tools.context())
            await trio.to_thread.run_sync(discard_pending, home, task)
            self._rounds.pop(task, None)
            self._retries.clear(task)

    async def _try_round(self, task: TaskView, pending: PendingPersonalisation) -> bool:
        """False if the round is postponed."""
        try:
            await self._personalise(task, pending)
        except Exception as error:
            if await trio.to_thread.run_sync(self._has_lost_data, task, pending):  # a withdrawal deletes its files
                _log.warning("learning round %d is not personalised: its dataset has changed", pending.number)
                return True
            if is_disk_failure(error):
                raise
            work = f"the personalised model of round {pending.number}"
            action = choose_action(SiteJob.PERSONALISATION, error)
            if self._retries.postpone(task.id, work, error, backs_off=action is not Action.POLL):
                _log.warning("%s is postponed: %s", work, error)
            await trio.to_thread.run_sync(postpone_pending, self._store, task.id)
            return False
        return True

    def _has_lost_data(self, task: TaskView, pending: PendingPersonalisation) -> bool:
        """Whether people have withdrawn from the round's data, or the owner has replaced or removed the dataset."""
        store = self._store
        if load_pending(store.home, task.id) is None:
            return True
        try:
            if load_withdrawals(store.home).forbids(pending.version):
                return True
            if not store.path(pending.dataset).is_file():
                return not is_awaited(store, pending.dataset)
            return store.version(pending.dataset) != pending.version
        except DatasetError, HomeError, OSError:  # an unreadable file can be repaired
            return False

    async def _personalise(self, task: TaskView, pending: PendingPersonalisation) -> None:
        slot, path = Slot(task.id, pending.number, pending.attempt), partial(pending_file, self._store.home, task.id)
        files = PersonalFiles(
            str(path("new-model")),
            str(path("new-average")) if pending.keeps_average else "",
            str(path("previous")) if pending.previous_name else "",
            pending.age,
        )
        result = None
        if pending.needs_job:
            job = await self._job(task, slot, pending, files)
            await trio.to_thread.run_sync(resume, self._store.home, task.id, PERSONALISED)
            result = await (self._tools.workers.run(job) if task.id in self._retries else self._run(job))
        continued = str(self._store.home.own_models / pending.previous_name) if pending.previous_name else ""

        def keep() -> None:
            if result is None:  # with a second name, this step can be repeated after a kill
                with self._store.ledger.locked():
                    check_withdrawals(self._store, pending.entry)
                    repeat_result(path("trained"), path("new-model"))
            model_id = self._update_id(slot, path("new-model"))
            keep_personal_model(self._store, slot, pending.entry, replace(files, previous_path=continued), model_id)

        await trio.to_thread.run_sync(keep)
        if result is not None:
            self._record(slot, result)

    def _update_id(self, slot: Slot, model: Path) -> str:
        """The id of the round's update if `model` is a hard link to it, which saves hashing it again; else empty."""
        update = self._tools.journal.entry(slot).model
        stored = None if update is None else self._tools.blobs.checked_path(BlobId(bytes.fromhex(update)))
        with suppress(OSError):  # hashing reports a missing model
            if update and stored and stored.samefile(model):
                return update
        return ""

    async def _job(
        self, task: TaskView, slot: Slot, pending: PendingPersonalisation, files: PersonalFiles
    ) -> PersonalJob:
        tools, specification, path = self._tools, task.specification, partial(pending_file, self._store.home, task.id)

        def training_data() -> Path:
            require_present(self._store, pending.dataset)
            check_withdrawals(self._store, pending.entry)
            if self._has_lost_data(task, pending):
                raise DatasetError(f"dataset {pending.dataset} has changed since training")
            return self._store.for_task(pending.dataset, specification, task.terms)

        data = await trio.to_thread.run_sync(training_data)
        try:
            with trio.fail_after(MANIFEST_PATIENCE_S):
                model = await fetch_task_model(tools, specification, task.terms)
        except trio.TooSlowError as error:
            raise CannotFulfilError("no peer has sent the task's manifest: check `bflnode peers`") from error
        if (recipe := await approved_recipe(tools, task.id, model, pending.dataset)) is not None:
            timeout_s = 2 * MAX_ATTEMPTS * specification.deadlines.commit_ms / 1000  # as for the training
            recipe = replace(recipe, round=slot.number, rounds=specification.rounds, timeout_s=timeout_s)
            recipe = replace(recipe, is_published=task.profile.colluders is None)
            data = await trio.to_thread.run_sync(recipe_input, data)
        return PersonalJob(
            specification.architecture,
            base_path=str(path("base")),
            trained_path=str(path("trained")),
            shard_path=str(data),
            personal=files,
            training=site_training(specification, task.terms),
            ahead=None if pending.momentum is None else LookAhead(str(path("earlier")), pending.momentum),
            epochs=specification.epochs,
            batch_size=specification.batch_size,
            learning_rate=specification.learning_rate_micro / 10**6,
            seed=pending.seed,
            generators=pending.generators,
            device=tools.device,
            precision=tools.precision,
            manifest=manifest_bytes(model),
            recipe=recipe,
        )

    async def _run(self, job: PersonalJob) -> EvaluateResult:
        return await with_retries(SiteJob.PERSONALISATION, lambda: self._tools.workers.run(job))

    def _record(self, slot: Slot, result: EvaluateResult) -> None:
        """Add the scores to the attempt's journal entry, and to later attempts that have copied its metrics."""
        journal, metrics = self._tools.journal, dict(result.metrics)
        training_s = journal.entry(slot).training_s
        for entry in journal.entries(task=slot.task):
            if entry.number == slot.number and training_s is not None and entry.training_s == training_s:
                reported = None if entry.reported is None else {**entry.reported, "post": metrics}
                attempt = replace(slot, attempt=entry.attempt)
                journal.update(attempt, post_accuracy=result.accuracy, post=result.evaluation, reported=reported)
            if entry.number == slot.number and entry.comparison is not None:  # of the earlier model, while postponed
                journal.update(replace(slot, attempt=entry.attempt), comparison=None)
        scores = "".join(f", {name} {value:.3f}" for name, value in metrics.items())
        _log.info("learning round %d: personalised the model%s", slot.number, scores)
