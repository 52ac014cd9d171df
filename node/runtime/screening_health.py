"""Tells a site's operator what screening did to the site's updates, in the node's health and in its log."""

import logging
from collections.abc import Iterator

from bflnode.consensus.chain.screen_records import ScreenedUpdate
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.scheduling import ENDED, open_tasks
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.label_check import CONFUSED, label_report
from bflnode.consensus.rounds.screening import verdicts_of
from bflnode.consensus.store.tables import PARTICIPANTS, SETTLED, TASKS, participant_key, settled_key
from bflnode.consensus.store.tree import StateReader
from bflnode.node.state.participation import expulsion_text, has_expelled
from bflnode.node.state.screening_text import screening_text
from bflnode.node.state.task_history import recent_tasks

from .health import Cause, Finding

_log = logging.getLogger(__name__)

MAX_LOGGED_ROUNDS = 10
"""Rounds of one task that are logged at once: a node that catches up may pass thousands."""

CLEAN_ROUNDS = 10
"""Rounds without a verdict that end its episode, so that a borderline site is not warned again and again."""

REMEDY = (
    "check the scale, units and labels of this site's data, and its training loss (`bflnode journal`); if the data is "
    "correct but unusual, "
)

LABEL_REMEDY = "correct this site's labels, or confirm them if they are right: `bflnode data labels` explains both"


class LabelVerdict(Finding):
    """A round's verdict that this site's update fails the label check."""

    __slots__ = ()


def screening_findings(state: StateReader, task: Task, account: AccountId, *, since_ms: int) -> Iterator[Finding]:
    """A finding on the task's last round; for an ended task, only on more than disagreement, after `since_ms`.

    Clipping is no finding, because it also happens to honest sites.
    """
    for settled, update in _own_updates(state, task, account, last_settled(state, task)):
        is_serious = not update.is_accepted or update.has_outlying_statistics
        is_recent_loss = is_serious and settled.settled_header_ms > since_ms
        is_current = task.status not in ENDED or (is_recent_loss and not _has_recovered(state, task, account))
        if update.is_suspect and is_current:
            yield _finding(task, settled, update)


def _has_recovered(state: StateReader, ended: Task, account: AccountId) -> bool:
    """Whether the last round of a newer task found nothing wrong with the account's update."""
    newer = (task for task in recent_tasks(state) if task.number > ended.number)
    updates = (update for task in newer for _, update in _own_updates(state, task, account, last_settled(state, task)))
    return any(not update.is_suspect for update in updates)


class ScreeningLog:
    """Logs the verdicts on one account's updates, with one warning per episode and cause."""

    def __init__(self) -> None:
        self._logged: dict[Hash, int] = {}
        self._last_seen: dict[tuple[Hash, str], int] = {}

    def follow(self, state: StateReader, account: AccountId) -> None:
        """Log the rounds that were settled since the last call, also of tasks that have ended meanwhile."""
        logged, self._logged = self._logged, {task.id: last_settled(state, task) for task in open_tasks(state)}
        for identifier, known in logged.items():
            if self._logged.get(identifier) == known or (task := TASKS.get(state, identifier)) is None:
                continue
            was_rejected = False
            for number in range(known + 1, last_settled(state, task) + 1)[-MAX_LOGGED_ROUNDS:]:
                for settled, update in _own_updates(state, task, account, number):
                    was_rejected |= update.is_oversized
                    if self._begins_episode(task, number, update) and not _has_named_classes(settled, update):
                        _log.warning("%s", _finding(task, settled, update))
                    elif update.is_clipped or update.is_suspect:
                        _log.info("%s", _finding(task, settled, update).text)
            if was_rejected and has_expelled(state, task, account):
                _log.warning("%s", expulsion_text(task))
        self._last_seen = {key: number for key, number in self._last_seen.items() if key[0] in self._logged}

    def _begins_episode(self, task: Task, number: int, update: ScreenedUpdate) -> bool:
        causes = {
            "size": update.is_oversized,
            "omission": update.is_omitted,
            "direction": update.disagrees,
            "statistics": update.has_outlying_statistics,
        }
        keys = [(task.id, cause) for cause, applies in causes.items() if applies]
        begins = any(key not in self._last_seen or number - self._last_seen[key] > CLEAN_ROUNDS for key in keys)
        self._last_seen |= dict.fromkeys(keys, number)
        return begins


def _has_named_classes(settled: SettledRound, update: ScreenedUpdate) -> bool:
    """Whether confused classes explain the verdict. The label check then logs the warning, with their names."""
    is_confused = bool(label_report(settled.clients[update.position].revealed) & CONFUSED)
    return is_confused and update.fails_label_check and not update.is_oversized


def _own_updates(
    state: StateReader, task: Task, account: AccountId, number: int
) -> Iterator[tuple[SettledRound, ScreenedUpdate]]:
    """The verdict on an account's update in one round, if there is one."""
    if not task.recent_norms or PARTICIPANTS.get(state, participant_key(task.id, account)) is None:
        return
    if (settled := SETTLED.get(state, settled_key(task.id, number))) is not None:
        for position, update in verdicts_of(settled).items():
            if settled.clients[position].account == account:
                yield settled, update


def _finding(task: Task, settled: SettledRound, update: ScreenedUpdate) -> Finding:
    place = f"learning round {settled.slot.number} of task {task.number} ({task.specification.name!r})"
    text = f"in {place}, this node's update {screening_text(settled, update)}"
    if update.fails_label_check and not update.is_oversized:
        return LabelVerdict(Cause.SCREENED, "this node", text, LABEL_REMEDY)
    otherwise = "ignore this" if update.is_accepted else f"ask the requester for a task with {_milder_setting(update)}"
    is_mislabelled = update.is_opposed and task.specification.classes > 1
    first = "first check whether this site's classes are swapped or in another order; then " if is_mislabelled else ""
    return Finding(Cause.SCREENED, "this node", text, first + REMEDY + otherwise)


def _milder_setting(update: ScreenedUpdate) -> str:
    if update.is_oversized or update.is_opposed:
        return 'screen = "off"'
    return 'screen = "on"'
