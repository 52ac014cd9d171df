"""Tells a node's operator the findings about the site's updates, in the node's health and in its log."""

import logging
from collections.abc import Iterator, Sequence

from bflnode.consensus.chain.screen_records import CONFUSED
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.scheduling import ENDED, open_tasks
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.screening.label_check import label_report
from bflnode.consensus.rounds.screening.verdicts import verdicts_of
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, TASKS, participant_key, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.participation import expulsion_text, has_expelled, task_label
from bflnode.node.chain.task_history import is_replaced, recent_tasks
from bflnode.node.config.home import Home
from bflnode.node.findings.open_findings import is_closed
from bflnode.node.findings.record import (
    Severity,
    SiteFinding,
    by_site,
    of_last_round,
    predicate,
    recorded_ms,
    stored_findings,
)
from bflnode.node.findings.screening import LABELS, STATISTICS, private_findings, round_findings
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.support.formatting import short

from .findings import Cause, Finding

_log = logging.getLogger(__name__)

MAX_LOGGED_ROUNDS = 10
"""Rounds of one task that are logged at once: a node that catches up may pass thousands."""

CLEAN_ROUNDS = 10
"""Rounds without a verdict that end its episode, so that a borderline site is not warned again and again."""


class LabelVerdict(Finding):
    """A round's verdict that this site's update fails the label check."""

    __slots__ = ()


def screening_findings(state: StateReader, task: Task, account: AccountId, *, since_ms: int) -> Iterator[Finding]:
    """The warnings of the task's last round about this site, or about a masked total that it is part of.

    For an ended task, only those after `since_ms` that cost the site its update or make the model unfit for it.
    """
    if (settled := _own_round(state, task, account, last_settled(state, task))) is None:
        return
    for findings in filter(_has_warning, _own_findings(state, settled, account)):
        is_serious = any(one.site and (one.is_left_out or one.kind == STATISTICS) for one in findings)
        is_recent_loss = is_serious and settled.settled_header_ms > since_ms
        if task.status not in ENDED or (is_recent_loss and not _has_recovered(state, task, account)):
            yield _finding(task, findings, account)


def update_scale_findings(scale: float, is_owner: bool) -> Iterator[Finding]:
    """The owner's warning that the node imitates a faulty site. Screening misses a small factor."""
    if is_owner and scale != 1:
        text = f"training.update_scale multiplies this node's updates and sums by {scale:g}, which can spoil models"
        remedy = "unless this is a test, remove the setting from config/config.toml, and restart the node"
        yield Finding(Cause.UPDATE_SCALE, "this node", text, remedy)


def requester_findings(state: StateReader, task: Task, account: AccountId) -> Iterator[Finding]:
    """What was left out of the last round of the account's own open task, unless `screening_findings` has it."""
    if task.requester != account or task.status in ENDED:
        return
    if (settled := SETTLED.get(state, settled_key(task.id, last_settled(state, task)))) is not None:
        own, is_site = account_text(account), PARTICIPANTS.get(state, participant_key(task.id, account)) is not None
        found = (one for one in round_findings(state, settled) if one.concerns(own, is_site=False, is_requester=True))
        for findings in by_site(one for one in found if not one.concerns(own, is_site=is_site, is_requester=False)):
            yield _finding(task, findings, account)


def owner_findings(
    state: StateReader, task: Task, account: AccountId, store: DatasetStore, *, since_ms: int
) -> Iterator[Finding]:
    """Each site's latest private warning, unless `screening_findings` has its kind or it is older than `since_ms`.

    A warning on this site's data ends with its correction, and one on another site when the task is published again.
    """
    if not (private := private_findings(state, task, store.home)):
        return
    last = SETTLED.get(state, settled_key(task.id, last_settled(state, task)))
    ended_ms = task.header_ms if last is None else last.settled_header_ms
    if task.status in ENDED and max(ended_ms, recorded_ms(store.home, task.id)) <= since_ms:
        return
    shown = set() if last is None else {(one.site, one.kind) for one in round_findings(state, last)}
    for findings in by_site(one for one in private if (one.site, one.kind) not in shown):
        latest, is_own = of_last_round(findings), findings[0].site == account_text(account)
        if _has_warning(latest) and not (is_closed(store, task.id, latest[0]) if is_own else is_replaced(state, task)):
            yield _finding(task, latest, account)


def _has_recovered(state: StateReader, ended: Task, account: AccountId) -> bool:
    """Whether the last round of a newer task screened the account's update, and found nothing wrong."""
    newer = (task for task in recent_tasks(state) if task.number > ended.number)
    for settled in filter(None, (_own_round(state, task, account, last_settled(state, task)) for task in newer)):
        is_screened = any(settled.clients[position].account == account for position in verdicts_of(settled))
        if is_screened and not any(map(_has_warning, _own_findings(state, settled, account))):
            return True
    return False


class ScreeningLog:
    """Logs the chain's findings about one account's updates, with one warning per episode and kind."""

    def __init__(self, home: Home | None = None) -> None:
        """With the node's `home`, a fault that its own check has logged gets no second warning."""
        self._home = home
        self._logged: dict[Hash, int] = {}
        self._last_seen: dict[tuple[Hash, str], int] = {}

    def follow(self, state: StateReader, account: AccountId) -> None:
        """Log the rounds that were settled since the last call, also of tasks that have ended meanwhile."""
        logged, self._logged = self._logged, {task.id: last_settled(state, task) for task in open_tasks(state)}
        for identifier, known in logged.items():
            if self._logged.get(identifier) == known or (task := TASKS.get(state, identifier)) is None:
                continue
            was_left_out = False
            numbers = range(known + 1, last_settled(state, task) + 1)[-MAX_LOGGED_ROUNDS:]
            for settled in filter(None, (_own_round(state, task, account, number) for number in numbers)):
                for findings in _own_findings(state, settled, account):
                    was_left_out |= any(one.is_left_out for one in findings)
                    if self._is_news(task, findings) and not _has_named_classes(settled, findings, account):
                        _log.warning("%s", _finding(task, findings, account))
                    else:
                        _log.info("%s", _finding(task, findings, account).text)
            if was_left_out and has_expelled(state, task, account):
                _log.warning("%s", expulsion_text(task))
        self._last_seen = {key: number for key, number in self._last_seen.items() if key[0] in self._logged}

    def _is_news(self, task: Task, findings: Sequence[SiteFinding]) -> bool:
        """Whether a round begins an episode, of a kind or of being left out, that the node has not warned of yet."""
        number, warnings = findings[0].round, [one for one in findings if one.severity is Severity.WARNING]
        keys = [(task.id, one.kind + ending) for one in warnings for ending in {"", " left out" * one.is_left_out}]
        begins = any(key not in self._last_seen or number - self._last_seen[key] > CLEAN_ROUNDS for key in keys)
        self._last_seen |= dict.fromkeys(keys, number)
        return begins and not {one.key for one in warnings} <= {one.key for one in stored_findings(self._home, task.id)}


def _has_named_classes(settled: SettledRound, findings: Sequence[SiteFinding], account: AccountId) -> bool:
    """Whether confused classes explain the verdict. The label check then logs the warning, with their names."""
    reports = (label_report(client.revealed) for client in settled.clients if client.account == account)
    return any(report & CONFUSED for report in reports) and any(one.kind == LABELS for one in findings)


def _own_round(state: StateReader, task: Task, account: AccountId, number: int) -> SettledRound | None:
    """A settled round of a task for which the account has registered."""
    is_site = PARTICIPANTS.get(state, participant_key(task.id, account)) is not None
    return SETTLED.get(state, settled_key(task.id, number)) if is_site else None


def _own_findings(state: StateReader, settled: SettledRound, account: AccountId) -> list[list[SiteFinding]]:
    """A round's findings about the account, and apart from them those about a masked total."""
    own = account_text(account)
    return by_site(one for one in round_findings(state, settled) if one.concerns(own, is_site=True, is_requester=False))


def _has_warning(findings: Sequence[SiteFinding]) -> bool:
    return any(one.severity is Severity.WARNING for one in findings)


def _finding(task: Task, findings: Sequence[SiteFinding], account: AccountId) -> Finding:
    """The findings of one round about one site, as one line of health."""
    first, own = findings[0], account_text(account)
    text = f"in learning round {first.round} of {task_label(task)}, {first.subject(own=own)} {predicate(findings)}"
    whose = {own: "this node", None: "the task's sites"}.get(first.site, f"the operator of {short(first.site)}")
    form = LabelVerdict if any(one.kind == LABELS for one in findings) else Finding
    return form(Cause.SCREENED, whose, text, next(filter(None, (one.remedy for one in findings)), ""))
