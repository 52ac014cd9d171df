"""After a task's last round, scores its result, the personalised model and the local-only model on the site's data.

It follows the chain and the home instead of the node's duties, so it also covers a missed end, a restored backup and a
changed dataset. The scores stay at the site. Scoring is the last use of a task's recipe, so its processes then end.
If the baseline takes long, the federated models are scored first, and all models again once it has finished.
"""

import logging
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import NO_BLOB, checks_labels
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.class_rates import EQUAL, SITE
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.task_model import TaskModel, manifest_bytes
from bflnode.fl.scoring.site_scores import SiteScores
from bflnode.fl.scoring.verdict import Measured, compare_with_alone
from bflnode.node.api.pending.work import FINAL_SCORES, work_item
from bflnode.node.api.site_model_types import BEST_ROUND, GLOBAL, LOCAL_ONLY, PERSONALISED
from bflnode.node.api.wait_types import WorkItem
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_history import TaskHistory, recent_tasks
from bflnode.node.chain.task_result import best_model, description_files, has_stopped_training
from bflnode.node.config.home import HomeError
from bflnode.node.findings.label_warnings import DATASET_PREFIX, record_warning, remedy_text
from bflnode.node.ingest.datasets import recipe_input, summary
from bflnode.node.models.final_scores import (
    FinalScores,
    Outcome,
    SiteFiles,
    SiteTask,
    discard_rebuilt_model,
    keep_scores,
    last_scores,
    load_scores,
    site_files,
    site_task,
)
from bflnode.node.models.pending_personalisation import awaited_pending
from bflnode.node.models.personal_models import copy_model
from bflnode.node.models.repeated_rows import has_repeated_rows, scores_without_verdict
from bflnode.node.models.step_counts import with_steps
from bflnode.node.models.stored_models import RESTORE_ADVICE, DamagedModelError
from bflnode.node.models.verdicts import final_verdict
from bflnode.node.privacy.datasets.confirmed_labels import are_labels_confirmed
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.reports.comparison_text import verdict_text
from bflnode.node.sync.scheduling import BACKGROUND, DOWNLOAD_TASK
from bflnode.node.task_profile import Personalisation, profile_of
from bflnode.node.workers.aggregation.job_planning import stored_memory
from bflnode.node.workers.handle import WorkerHandle
from bflnode.node.workers.job_files import combined_model, remove_results, write_result
from bflnode.node.workers.jobs import Candidate, Memory, SiteScoreJob
from bflnode.storage.task_archives import MissingArchiveError

from .context import DutyContext
from .errors import DatasetUnusableError
from .failure_policy import SiteJob, with_retries
from .failures import error_line, is_disk_failure
from .local_baseline import BaselineTrainer, baseline_installation
from .previous_task import previous_task
from .scoring import MAX_PAUSE_S, PAUSE_S
from .task_models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)

WATCH_S = 2.0
"""Between two looks at the datasets and models of an idle home, which commands may change."""

WATCHED_TASKS = 4
"""The latest ended tasks, which are checked again whenever a model is stored: a slow site may finish after the end."""


class FinalScorer:
    """Keeps the final scores of this node's ended tasks up to date.

    Args:
        chain: says which tasks have ended.
        tools: the node's stores and its trainer.
        background: the low-priority trainer. Without it no baseline is fitted.
        baseline_trainer: trains baselines, and knows which of them to wait for.

    Attributes:
        scoring: the task whose models are being scored now, if any.
    """

    def __init__(
        self,
        chain: Chain,
        tools: DutyContext,
        background: WorkerHandle | None,
        baseline_trainer: BaselineTrainer | None,
    ) -> None:
        self._chain, self._tools = chain, tools
        self._background, self._baseline_trainer = background, baseline_trainer
        self.scoring: Task | None = None
        self._store = tools.gate.store
        self._tasks = TaskHistory[Task]()
        self._done: set[Hash] = set()
        self._done_early: set[Hash] = set()
        """The tasks that were scored without their unfinished baseline."""
        self._postponed: set[Hash] = set()
        """The tasks that have had postponed work, which may store a model however old they are."""
        self._tried: dict[Hash, tuple[str, ...]] = {}
        """By task, the `SiteFiles.basis` of the last attempt. A failure is tried again only after a restart."""
        self._problems: dict[Hash, str] = {}
        self._stamps: tuple[object, object] = None, None

    @property
    def problem(self) -> str:
        """Why a task has no final scores, for the owner only; otherwise empty."""
        return next(reversed(self._problems.values()), "")

    def pending_work(self, task: Task) -> list[WorkItem]:
        """An ended task's scoring, unless the site's present models and data have their scores."""
        if not has_stopped_training(task):
            return []
        try:
            files = site_files(self._store, site_task(self._history, task, self._tools.key.account))
        except (HomeError, MissingArchiveError) as error:
            return [work_item(FINAL_SCORES, error_line(error))]
        if not (files.version and files.part.round):
            return []
        stored, problem = load_scores(self._store.home, files), self._problems.get(task.id)
        if stored is not None and stored.outcome != "failed":
            return [work_item(FINAL_SCORES)] if files.is_personalising else []
        is_checked = task.id in self._done or (problem and task.id in self._done_early)
        if not is_checked or self._stamps != self._home_stamps():
            return [work_item(FINAL_SCORES)]
        cause = f"has failed at {problem}" if problem else "does not watch a task this old: restart it"
        return [work_item(FINAL_SCORES, f"its node {cause}")]

    @property
    def _history(self) -> StateReader:
        return self._chain.store.history(self._chain.tree)

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        DOWNLOAD_TASK.set(BACKGROUND)
        pause_s = PAUSE_S
        while True:
            changed = self._chain.changed
            is_complete = await self.catch_up()
            await self._tools.workers.stop_recipes(lambda task: self._is_over(task, self._done, self._done_early))
            if self._background is not None:
                await self._background.stop_recipes(lambda task: self._is_over(task, self._done))
            pause_s = PAUSE_S if is_complete else min(2 * pause_s, MAX_PAUSE_S)
            await trio.sleep(pause_s)
            with trio.move_on_after(0 if self._awaits_baseline() else WATCH_S):
                await changed.wait()

    def _awaits_baseline(self) -> bool:
        """Whether an ended task's baseline is about to finish, which no block announces."""
        trainer = self._baseline_trainer
        return trainer is not None and any(trainer.schedule.is_awaited(task.id) for task in self._tasks.ended)

    async def catch_up(self) -> bool:
        """Score what is new, the latest task first; False if a model could not be fetched yet."""
        self._tasks.update(self._chain.tree, lambda task: task)
        ended = [*self._tasks.ended, *filter(has_stopped_training, self._tasks.open.values())]
        if not ended:
            return True
        stamps = await trio.to_thread.run_sync(self._home_stamps)
        if stamps != self._stamps:
            has_new_data = stamps[0] != self._stamps[0]
            self._done -= {task.id for task in (ended if has_new_data else ended[-WATCHED_TASKS:])} | self._postponed
            if has_new_data:
                self._done_early.clear()
        self._stamps, is_complete = stamps, True
        for task in reversed(ended):
            if task.id not in self._done and awaited_pending(self._store.home, task.id) is not None:
                self._done_early.discard(task.id)  # its last personalised model is still to come
            elif self._baseline_trainer is not None and self._baseline_trainer.is_busy(task.id):
                is_complete &= await self._score_early(task, self._baseline_trainer)
            elif task.id not in self._done:
                is_complete &= await self._score_finally(task)
        return is_complete

    async def _score_early(self, task: Task, baseline_trainer: BaselineTrainer) -> bool:
        """Score the federated models, unless the baseline is about to finish; False if that has to be tried again."""
        self._done.discard(task.id)
        if task.id in self._done_early or baseline_trainer.schedule.is_awaited(task.id):
            return True
        if is_done := await self._try_update(task):
            self._done_early.add(task.id)
        baseline_trainer.schedule.note_scored(task.id)
        return is_done

    async def _score_finally(self, task: Task) -> bool:
        if self._baseline_trainer is not None:
            self._baseline_trainer.discard_working_files(task.id)
        if is_done := await self._try_update(task):
            self._done.add(task.id)
            self._done_early.discard(task.id)
        if self._baseline_trainer is not None:
            self._baseline_trainer.schedule.note_scored(task.id)
        return is_done

    def _is_over(self, task: bytes, *scored: set[Hash]) -> bool:
        """Whether a task is among the scored ones, and no contribution evaluation follows."""
        return any(task in tasks for tasks in scored) and task not in self._tasks.open

    def _home_stamps(self) -> tuple[object, object]:
        """Values that change with the datasets or a withdrawal, and with the stored models."""
        paths = self._store.home.withdrawal_file, self._store.home.own_models
        try:
            withdrawals, models = (path.exists() and path.stat().st_mtime_ns for path in paths)
            return (self._store.sets.state(), withdrawals), models
        except FileNotFoundError:  # removed a moment ago
            return None, None

    async def _try_update(self, task: Task) -> bool:
        """`_update`, which must not stop the node unless the disk fails."""
        await trio.lowlevel.checkpoint()
        try:
            part = site_task(self._history, task, self._tools.key.account)
            return not (part.is_client and part.round) or await self._update(part)
        except MissingArchiveError:
            return False
        except Exception as error:  # noqa: BLE001 - `_note_failure` logs it
            self._note_failure(task, error)
            return True

    def _note_failure(self, task: Task, error: Exception) -> None:
        if is_disk_failure(error):
            raise error
        cause = f"{error}: {RESTORE_ADVICE}" if isinstance(error, DamagedModelError) else error_line(error)
        self._problems[task.id] = f"the final scores of task {task.number}: {cause}"
        _log.warning("task %d has no final scores: %s", task.number, error)

    async def _update(self, part: SiteTask) -> bool:
        """Score a task unless its scores are current; False if that has to be tried again."""
        await trio.to_thread.run_sync(discard_rebuilt_model, self._store, part)
        task, files = part.task, await trio.to_thread.run_sync(site_files, self._store, part)
        if files.postponed:
            self._postponed.add(task.id)
        stored = await trio.to_thread.run_sync(load_scores, self._store.home, files)
        if stored is not None and (stored.outcome == "scored" or self._tried.get(task.id) == files.basis):
            return True
        self._problems.pop(task.id, None)
        if not files.version:
            return True
        best = best_model(self._history, task, self._tools.key.account)
        fitted = self._tools.scratch_file("baseline", Slot(task.id, part.round, 0))
        if not await self._fetch(task, {part.received, part.result, best} - {NO_BLOB}):
            if task in recent_tasks(self._chain.tree):
                return False
            # Peers may have pruned an older task's files. Without an outcome, callers would wait for its scores.
            return stored is not None or await trio.to_thread.run_sync(
                keep_scores, self._store, files, "none", SiteScores(), fitted
            )
        if part.averages_last_update and files.personal is None and not files.has_withdrawn_update:
            model = await fetch_task_model(self._tools, task.specification, task.terms)
            files = await trio.to_thread.run_sync(self._keep_average, part, model)
        remove_results([fitted])
        self.scoring = task
        try:
            outcome, scores = await self._outcome(files, best, fitted)
            self._tried[task.id] = files.basis
            earlier = await trio.to_thread.run_sync(last_scores, self._store.home, files)
            if finding := scores.label_finding or _lost_fit(earlier, scores):
                await trio.to_thread.run_sync(self._warn_of_labels, files, finding)
            is_kept = await trio.to_thread.run_sync(keep_scores, self._store, files, outcome, scores, fitted)
            verdict = final_verdict(scores, files.default, is_table=is_of_table(task.terms))
            if is_kept and (verdict := with_steps(verdict, self._store.home, task.id)):
                _log.info("task %d: %s", task.number, verdict_text(verdict))
            return is_kept
        finally:
            self.scoring = None
            remove_results([fitted])

    def _warn_of_labels(self, files: SiteFiles, finding: str) -> None:
        """Only the operator is told: the task is over, and nothing that the node sends depends on the finding."""
        task, dataset, text = files.part.task, files.dataset, DATASET_PREFIX.format(files.dataset) + finding
        slot = Slot(task.id, files.part.round, 0)
        is_new = record_warning(self._store.home, slot, files.version, text, dataset=dataset)
        if is_new and not are_labels_confirmed(self._store, dataset, files.version):
            _log.warning("task %r: %s: %s", task.specification.name, text, remedy_text(dataset, task.id, self._store))

    def _keep_average(self, part: SiteTask, model: TaskModel) -> SiteFiles:
        """Store the personalised weights of plain training too: backups do not have the blob of the last update."""
        blobs, task = self._tools.blobs, part.task
        if (memory := stored_memory(blobs, part.last, task.terms)) is not None:
            path = self._tools.scratch_file("personal", Slot(task.id, part.round, 0))
            with combined_model(str(blobs.path(part.received)), memory, model) as weights:
                write_result(path, weights)
            with self._store.ledger.locked():
                if not site_files(self._store, part).has_withdrawn_update:  # as after a withdrawal just now
                    copy_model(self._store.home, PERSONALISED, task.id.hex(), part.round, path)
            remove_results([path])
        return site_files(self._store, part)

    async def _fetch(self, task: Task, models: set[BlobId]) -> bool:
        for model in sorted(models):
            if not await self._tools.exchange.attempt(model, max_bytes=task.specification.model_bytes):
                return False
        return all(map(self._tools.blobs.has, description_files(task)))  # other services fetch these

    async def _outcome(self, files: SiteFiles, best: BlobId, fitted: Path) -> tuple[Outcome, SiteScores]:
        task = files.part.task
        try:
            job = await trio.to_thread.run_sync(self._job, files, best, fitted)
            scores, view = await self._score_with_previous(files, job), Path(job.data_path)
            if job.is_table and await trio.to_thread.run_sync(has_repeated_rows, self._store, files.dataset, view):
                scores = scores_without_verdict(scores, files.default)
        except (DatasetError, DatasetUnusableError) as error:
            _log.info("task %d is not scored: %s", task.number, error)
            return "none", SiteScores()
        except Exception as error:  # noqa: BLE001 - `_note_failure` logs it
            self._note_failure(task, error)
            return "failed", SiteScores()
        return "scored" if scores.models else "none", scores

    async def _score_with_previous(self, files: SiteFiles, job: SiteScoreJob) -> SiteScores:
        tasks, account = tuple(self._tasks.values.values()), self._tools.key.account
        search = partial(
            previous_task, self._history, tasks, account, files, store=self._store, blobs=self._tools.blobs
        )
        if (previous := await trio.to_thread.run_sync(search)) is None:
            return await self._score(files, job)
        scores = await self._score(files, replace(job, previous=previous.job))
        return replace(
            scores, previous_task=previous.number, previous_obstacle=previous.obstacle or scores.previous_obstacle
        )

    async def _score(self, files: SiteFiles, job: SiteScoreJob) -> SiteScores:
        """A recipe runs where it has trained: a second copy of its model may not fit in memory."""
        tools, task = self._tools, files.part.task
        specification = task.specification
        model = await fetch_task_model(tools, specification, task.terms)
        job = replace(job, manifest=manifest_bytes(model))
        run = await approved_recipe(tools, task.id, model, files.dataset)
        has_backlog = self._baseline_trainer is not None and bool(self._baseline_trainer.schedule)
        if run is None:
            return await self._run(job, in_background=not has_backlog)
        timeout_s = specification.deadlines.commit_ms / 1000
        run = replace(run, round=files.part.round, timeout_s=timeout_s, rounds=specification.rounds)
        job = replace(job, recipe=run, device=tools.device)
        if files.local is not None and profile_of(task).trains_module and task.id in self._done_early:
            run = replace(run, installation=baseline_installation(run.installation))  # only its process is left
            return await self._run(replace(job, recipe=run), in_background=True)
        if files.local is None or profile_of(task).can_apply_model:
            return await self._run(job, in_background=False)
        *federated, local = job.candidates  # an own loop may keep local layers in its state
        scores = await self._run(replace(job, candidates=tuple(federated)), in_background=False)
        run = replace(run, installation=baseline_installation(run.installation))
        alone = await self._run(replace(job, candidates=(local,), recipe=run, previous=None), in_background=True)
        return _with_baseline(scores, alone)

    async def _run(self, job: SiteScoreJob, *, in_background: bool) -> SiteScores:
        worker = self._background if in_background and self._background else self._tools.workers
        return await with_retries(SiteJob.FINAL_SCORING, lambda: worker.run(job))

    def _job(self, files: SiteFiles, best: BlobId, fitted: Path) -> SiteScoreJob:
        """The job without the task's manifest and recipe. Reads files."""
        task, profile = files.part.task, profile_of(files.part.task)
        data = self._store.for_task(files.dataset, task.specification, task.terms)
        if profile.needs_code_approval:
            data = recipe_input(data)
        elif misfit := summary(data).misfit(task.specification, task.terms, is_named=True):
            raise DatasetError(f"dataset {files.dataset} {misfit}")
        candidates = self._federated(files, best)
        is_fitted = is_of_table(task.terms) or not profile.trains_baseline
        refits = is_fitted and profile.defines_inputs and (self._background is not None or files.local is not None)
        if refits:
            candidates.append(Candidate(LOCAL_ONLY, files.part.round, str(fitted), None, profile.personalisation))
        elif (local := files.local) is not None:
            local.check()
            adapted = Personalisation.LABEL_PRIOR
            candidates.append(Candidate(LOCAL_ONLY, local.round, str(local.path), None, adapted, is_personalised=True))
        return SiteScoreJob(
            task.specification.architecture,
            str(data),
            tuple(candidates),
            files.default,
            baseline_path=str(fitted) if refits else "",
            boosts_small_sites=profile.boosts_small_sites,
            checks_labels=_checks_result(task),
            is_table=is_of_table(task.terms),
        )

    def _federated(self, files: SiteFiles, best: BlobId) -> list[Candidate]:
        """The models that come from the task, each in the form in which a command gives it."""
        part, task, profile = files.part, files.part.task, profile_of(files.part.task)
        adapted, blobs = profile.personalisation, self._tools.blobs
        assumes_equal_rates = profile.has_classes and profile.omits_class_rates

        def plain(kind: str, model: BlobId, number: int) -> Candidate:
            rates = EQUAL if assumes_equal_rates else None
            return Candidate(kind, number, str(blobs.path(model)), None, adapted, class_rates=rates)

        candidates = []
        if part.result != NO_BLOB:
            result = plain(GLOBAL, part.result, part.round)
            candidates += [replace(result, class_rates=SITE), result] if assumes_equal_rates else [result]
        if task.best is not None and best != part.result:
            candidates.append(plain(BEST_ROUND, best, task.best.round))
        if files.default == GLOBAL:
            return candidates
        own = replace(plain(files.default, part.received, part.round), smooths_rates=profile.smooths_rates)
        own = replace(own, is_personalised=adapted.uses_dataset, class_rates=None)
        if (personal := files.personal) is not None:
            personal.check()
            own = replace(own, round=personal.round, memory=Memory(str(personal.path), share=1.0))
        return [*candidates, own]


def _with_baseline(scores: SiteScores, alone: SiteScores) -> SiteScores:
    """Join the scores of an app's two processes. Only the app can apply its models, so `best` stays as it is."""
    federated, verdict = next((one for one in scores.models if one.kind == scores.best), None), None
    if federated is not None and alone.models:
        ours, theirs = (Measured(dict(one.metrics)) for one in (federated, alone.models[0]))
        verdict = compare_with_alone(ours, theirs, model=federated.kind, round_number=federated.round, is_table=False)
    return replace(scores, models=scores.models + alone.models, verdict=verdict)


def _checks_result(task: Task) -> bool:
    """Whether the label check is wanted, but had no round to run in. It begins with the second."""
    is_wanted = task.terms is not None and not task.terms.skips_label_check
    return is_wanted and not (checks_labels(task.specification, task.terms) and task.specification.rounds > 1)


def _lost_fit(earlier: FinalScores | None, scores: SiteScores) -> str:
    """The finding if a task's model fitted the site's earlier rows, and nothing predicts its new ones."""
    has_fitted = earlier is not None and bool(earlier.scores.models) and not earlier.scores.is_uninformative
    if not (has_fitted and scores.is_uninformative) or scores.has_informative_own_model:
        return ""
    return (
        "the task's model predicted the earlier rows, but no model of this site predicts the new ones, so the outcome "
        "may be on the wrong rows, as after a join that has slipped"
    )
