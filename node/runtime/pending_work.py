"""Lists the work that a task still has pending at this site. Every wait for a site's models or scores reads it."""

from dataclasses import dataclass

from bflnode.consensus.chain.task import Task
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.node.api.pending.work import BASELINE, PERSONALISATION, ROUNDS, work_item
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.api.wait_types import WorkItem
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_history import recent_tasks
from bflnode.node.chain.task_result import has_stopped_training
from bflnode.node.config.home import Home
from bflnode.node.duties.baseline_schedule import BaselineSchedule
from bflnode.node.duties.final_scoring import FinalScorer
from bflnode.node.duties.scoring import Scorer
from bflnode.node.models.pending_baselines import pending_rounds
from bflnode.node.models.pending_personalisation import awaited_pending, load_pending
from bflnode.node.models.postponement import is_postponed
from bflnode.node.reports.site_model_text import POSTPONED_WORK


@dataclass(frozen=True, slots=True)
class PendingWorkList:
    """A running node's pending work. Call it on the event loop. `baselines` is None if they are turned off."""

    home: Home
    chain: Chain
    scorer: Scorer
    final_scorer: FinalScorer
    baselines: BaselineSchedule | None

    def of(self, task: Task) -> list[WorkItem]:
        """A task's unfinished work. Models are read before their scores, so that no step is missed in between."""
        items = self._personalisation(task) + ([] if has_stopped_training(task) else [work_item(ROUNDS)])
        baseline, final_scores = self._baseline(task), self.final_scorer.pending_work(task)
        is_baseline_first = self.baselines is not None and self.baselines.is_awaited(task.id)
        last = baseline + final_scores if is_baseline_first else final_scores + baseline
        return items + self.scorer.pending_work(task) + last

    def start_baseline(self, task: Task) -> None:
        """Let a task's baseline go first, for a caller that waits for it."""
        if self.baselines is not None:
            self.baselines.request(task.id)

    def score_now(self, task: Task) -> None:
        """Let a task's final scores go before its baseline, for a caller that needs only a federated model."""
        if self.baselines is not None:
            self.baselines.release_scores(task.id)

    def is_working(self, task: Task) -> bool:
        """Whether a model of the task is being made, or any task is being scored: tasks take turns at that."""
        trains_baseline = self.baselines is not None and self.baselines.may_train(task.id)
        return self._is_scoring or trains_baseline or awaited_pending(self.home, task.id) is not None

    def is_empty(self) -> bool:
        """Whether the node has no open task, and no work other than postponed or failed work."""
        if open_tasks(self.chain.tree) or self._is_scoring or self.baselines:
            return False
        return all(one["problem"] for task in recent_tasks(self.chain.tree) for one in self.of(task))

    @property
    def _is_scoring(self) -> bool:
        return (self.scorer.scoring or self.final_scorer.scoring) is not None

    def _personalisation(self, task: Task) -> list[WorkItem]:
        pending = load_pending(self.home, task.id)
        if pending is None or not (pending.number < task.round or has_stopped_training(task)):
            return []
        return [work_item(PERSONALISATION, POSTPONED_WORK if is_postponed(self.home, task.id, PERSONALISED) else "")]

    def _baseline(self, task: Task) -> list[WorkItem]:
        if is_postponed(self.home, task.id, LOCAL_ONLY):
            return [work_item(BASELINE, POSTPONED_WORK)]
        rounds = len(pending_rounds(self.home, task.id.hex()))
        return [work_item(BASELINE, rounds=rounds)] if rounds else []
