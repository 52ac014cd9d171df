"""Fetches the final model of each task that this node took part in, and evaluates linear and tabular models.

It follows the chain instead of the node's duties: no duty comes after the last round, and a node may have been offline.
"""

import logging
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import trio

from bflnode.consensus.chain.task import SettledClient, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.economy.scheduling import task_index
from bflnode.consensus.rounds.duties import last_part
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, participant_key, settled_key
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import architecture
from bflnode.fl.scoring.comparison import Score
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.tables.schemas.schema import MAX_BYTES as MAX_SCHEMA_BYTES
from bflnode.node.api.pending.work import ROUND_SCORES, work_item
from bflnode.node.api.site_model_types import PERSONALISED
from bflnode.node.api.wait_types import WorkItem
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_history import recent_tasks
from bflnode.node.ingest.datasets import summary
from bflnode.node.models.final_scores import is_update_withdrawn
from bflnode.node.models.pending_personalisation import awaited_pending
from bflnode.node.models.personal_models import personal_memory
from bflnode.node.models.postponement import is_postponed
from bflnode.node.models.repeated_rows import comparison_without_verdict, has_repeated_rows
from bflnode.node.models.stored_models import latest_model
from bflnode.node.privacy.datasets.rebuilt_home import load_origin
from bflnode.node.privacy.guarantee import epsilon_asked, is_of_table
from bflnode.node.sync.scheduling import BACKGROUND, DOWNLOAD_TASK
from bflnode.node.task_profile import Personalisation, task_profile
from bflnode.node.workers.aggregation.job_planning import stored_memory
from bflnode.node.workers.handle import WorkerHandle
from bflnode.node.workers.jobs import CompareJob, CompareResult

from .context import DutyContext
from .failure_policy import SiteJob, with_retries
from .failures import error_line, is_disk_failure

_log = logging.getLogger(__name__)

PAUSE_S, MAX_PAUSE_S = 0.2, 10.0
"""Minimum time between two checks. While a model is unavailable, the pause doubles up to the maximum."""

MAX_BACKLOG = 16
"""Earlier rounds that are still evaluated when rounds are quicker than their evaluation."""

LARGE_DATASET_BYTES = 2**25
"""With a larger dataset only the latest round is evaluated, so that the final result is not delayed."""

_ENDED = (TaskStatus.VALUING, TaskStatus.DONE, TaskStatus.CANCELLED)


class Scorer:
    """Evaluates every round of Newton's method and of class means, and the last round of other tabular tasks.

    Args:
        chain: says which models there are.
        tools: the node's stores and its trainer.
        background: the low-priority trainer. Without it the node's trainer is used, and no baseline is fitted.
        test_set: the global test set, if the node has one.

    Attributes:
        problem: why the last evaluation failed, for the owner only; otherwise empty.
        scoring: the task that is being evaluated.
    """

    def __init__(
        self, chain: Chain, tools: DutyContext, background: WorkerHandle | None, test_set: Path | None = None
    ) -> None:
        self._chain = chain
        self._tools = tools
        self._gate = tools.gate
        self._background = background
        self._test_set = test_set
        self._done: dict[Hash, int] = {}
        self._provisional: set[Hash] = set()
        """The tasks that were evaluated while their last personalised model was postponed."""
        self._given_up: dict[Hash, str] = {}
        self.problem = ""
        self.scoring: Task | None = None
        self._last: tuple[CompareJob, CompareResult] | None = None

    def pending_work(self, task: Task) -> list[WorkItem]:
        """The evaluation of a task's last settled round, unless the journal has it, or none will come."""
        if not _is_evaluated(task) or self._unscored(task, settled_rounds(self._chain.tree, task)) is None:
            return []
        is_due_again = task.id in self._provisional and not is_postponed(self._gate.store.home, task.id, PERSONALISED)
        if is_due_again or any(one.id == task.id for one, _, _ in self._pending()):
            return [work_item(ROUND_SCORES)]
        cause = self._given_up.get(task.id)
        return [] if cause is None else [work_item(ROUND_SCORES, f"scoring has failed: {cause}")]

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        DOWNLOAD_TASK.set(BACKGROUND)
        pause_s = PAUSE_S
        while True:
            changed = self._chain.changed
            is_complete = await self.catch_up() and not self._provisional  # no block announces their models
            pause_s = PAUSE_S if is_complete else min(2 * pause_s, MAX_PAUSE_S)
            await trio.sleep(pause_s)
            if is_complete:
                await changed.wait()

    async def catch_up(self) -> bool:
        """Fetch and evaluate what is new; False if something has to be tried again."""
        is_complete, home = True, self._gate.store.home
        for key in [key for key in self._provisional if not is_postponed(home, key, PERSONALISED)]:
            self._provisional.remove(key)
            self._done.pop(key, None)
        for task, last, model in list(self._pending()):
            if is_postponed(home, task.id, PERSONALISED):
                self._provisional.add(task.id)
            if awaited_pending(home, task.id) is not None:  # the comparison needs the personalised model
                is_complete = False
                continue
            try:
                if not await self._fetch(task, model):
                    is_complete = False
                    continue
                self.scoring = task
                await self._evaluate(task, last, model)
                self.problem = ""
            except Exception as error:
                if is_disk_failure(error):
                    raise
                self.problem = f"round {last} of task {task.number}: {error_line(error)}"
                _log.warning("round %d of task %s is not evaluated: %s", last, task.id.hex()[:12], error)
                self._given_up[task.id] = error_line(error)
            finally:
                self.scoring = None
            self._done[task.id] = last
        return is_complete

    def _pending(self) -> Iterator[tuple[Task, int, BlobId]]:
        """Tasks with a new model for this node, the number of their last round, and that model."""
        state = self._chain.tree
        for task in recent_tasks(state):
            if self._done.get(task.id) == task.round:
                continue
            if (participant := PARTICIPANTS.get(state, participant_key(task.id, self._tools.key.account))) is None:
                continue
            profile = task_profile(task.specification, task.terms)
            if not profile.has_model or not (task.status in _ENDED or profile.scores_after_round):
                continue
            is_closed = task.terms is not None and task.status in (TaskStatus.DONE, TaskStatus.CANCELLED)
            if is_closed and task.id not in task_index(state).ended:  # peers have pruned its files
                continue
            if (last := settled_rounds(state, task)) > self._done.get(task.id, 0):
                yield task, last, participant.base

    async def _fetch(self, task: Task, model: BlobId) -> bool:
        exchange, schema = self._tools.exchange, NO_BLOB if task.terms is None else task.terms.schema
        if not await exchange.attempt(model, max_bytes=task.specification.model_bytes):
            return False
        return schema == NO_BLOB or await exchange.attempt(schema, max_bytes=MAX_SCHEMA_BYTES)

    async def _evaluate(self, task: Task, last: int, model: BlobId) -> None:
        if not _is_evaluated(task) or self._unscored(task, last) is None:
            return
        if await trio.to_thread.run_sync(self._has_lost_dataset, task):
            return
        job, backlog = await trio.to_thread.run_sync(self._job, task, self._remembered(task))
        if not sum((await trio.to_thread.run_sync(summary, Path(job.shard_path))).histogram):
            return  # an empty view, which must not show as a problem in the node's status
        first = max(self._done.get(task.id, 0) + 1, last - backlog)
        for number in range(first, last + 1):
            settled = self._unscored(task, number)
            if settled is not None and number == last:
                await self._record(task, job, settled, model)
            elif settled and settled.aggregation and self._tools.blobs.has(settled.aggregation.outputs[-1]):
                await self._record(task, job, settled, settled.aggregation.outputs[-1])

    def _has_lost_dataset(self, task: Task) -> bool:
        """Whether this is a rebuilt home, whose owner has not chosen the task's dataset yet."""
        origin = load_origin(self._gate.store.home)
        return origin is not None and origin.is_rebuilt and self._gate.ledger.binding(task.id.hex()) is None

    def _unscored(self, task: Task, number: int) -> SettledRound | None:
        settled = SETTLED.get(self._chain.tree, settled_key(task.id, number))
        return settled if settled and self._tools.journal.entry(settled.slot).comparison is None else None

    def _remembered(self, task: Task) -> SettledClient | None:
        """The node's part in the last round, if its predictions average with the model that it trained there."""
        profile = task_profile(task.specification, task.terms)
        if not profile.allows_memory or profile.personalisation is not Personalisation.LABEL_PRIOR:
            return None
        return last_part(self._chain.tree, task, self._tools.key.account)

    def _job(self, task: Task, remembered: SettledClient | None) -> tuple[CompareJob, int]:
        """A task's job without its model, and how many earlier rounds are evaluated too. Reads files."""
        specification, binding = task.specification, self._gate.ledger.binding(task.id.hex())
        store, path = self._gate.store, self._tools.shard
        if binding and binding.dataset:
            path = store.for_task(binding.dataset, specification, task.terms)
        if misfit := summary(path).misfit(specification, task.terms):
            raise DatasetError(f"{path} {misfit}")
        profile = task_profile(specification, task.terms)
        test_set = self._test_set if profile.scores_after_round else None
        has_test_set = test_set is not None and not summary(test_set).misfit(specification, task.terms)
        if profile.keeps_personal_model:
            if personal := latest_model(store.home, PERSONALISED, task.id.hex()):
                personal.check()
            memory = personal_memory(store.home, task.id)
        elif is_update_withdrawn(store, task, remembered):
            memory = None
        else:
            memory = stored_memory(self._tools.blobs, remembered, task.terms)
        job = CompareJob(
            specification.architecture,
            "",
            str(path),
            is_newton=profile.personalisation is Personalisation.NEWTON_STEPS,
            is_fitted=epsilon_asked(task.terms) > 0,
            is_personalised=profile.personalisation.uses_dataset,
            has_baseline=self._background is not None,
            memory=memory,
            test_set_path=str(test_set) if has_test_set else None,
            is_blended=profile.personalisation is Personalisation.BLEND,
            smooths_rates=profile.smooths_rates,
            boosts_small_sites=profile.boosts_small_sites,
        )
        if profile.scores_after_round and architecture(specification.architecture).trees:
            return job, specification.rounds  # a round costs only its new tree, which the last round needs anyway
        return job, MAX_BACKLOG if profile.scores_after_round and path.stat().st_size < LARGE_DATASET_BYTES else 0

    async def _record(self, task: Task, job: CompareJob, settled: SettledRound, model: BlobId) -> None:
        base, has_stages = settled.clients[0].base, task_profile(task.specification, task.terms).scores_after_round
        before = await self._compare(job, base) if has_stages and self._tools.blobs.has(base) else None
        after = await self._compare(job, model)
        stages = _stages(before, after) if has_stages else {}
        comparison = after.comparison
        if is_of_table(task.terms) and await trio.to_thread.run_sync(self._has_repeated_rows, task, job):
            comparison = comparison_without_verdict(comparison)
        self._tools.journal.update(settled.slot, comparison=comparison, **stages)

    def _has_repeated_rows(self, task: Task, job: CompareJob) -> bool:
        binding = self._gate.ledger.binding(task.id.hex())
        return has_repeated_rows(self._gate.store, binding.dataset if binding else "", Path(job.shard_path))

    async def _compare(self, job: CompareJob, model: BlobId) -> CompareResult:
        job = replace(job, model_path=str(await trio.to_thread.run_sync(self._tools.blobs.path, model)))
        if self._last is None or self._last[0] != job:  # a round's base is the output of the round before
            worker = self._background or self._tools.workers
            self._last = job, await with_retries(SiteJob.SCORING, lambda: worker.run(job))
        return self._last[1]


def _is_evaluated(task: Task) -> bool:
    return is_of_table(task.terms) or task_profile(task.specification, task.terms).scores_after_round


def _stages(before: CompareResult | None, after: CompareResult) -> dict[str, object]:
    """The journal fields that training fills in other tasks: the personalised model before and after a round."""
    if after.fine_tuned is None:  # a numeric target has only named metrics
        scores = {"post": after.comparison.fine_tuned, "control": after.comparison.local_only}
        scores["received"] = None if before is None else before.comparison.fine_tuned
        return {"reported": {stage: _numeric_metrics(score) for stage, score in scores.items() if score}}
    stages = {"received": before.fine_tuned if before else None, "post": after.fine_tuned, "control": after.local_only}
    accuracies = {f"{stage}_accuracy": found.accuracy for stage, found in stages.items() if found}
    return {**stages, **accuracies, "global_accuracy": before.global_accuracy if before else None}


def _numeric_metrics(score: Score) -> Metrics:
    named = {"rmse": score.rmse, "r2": score.r2, "loss": score.loss}
    return {name: value for name, value in named.items() if value is not None}
