"""Turns observations of a node into notifications, each event once. No I/O."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from bflnode.node.config.notification_settings import EventKind, Notifications
from bflnode.node.findings.record import SiteFinding
from bflnode.node.queries.awaiting_owner import Waiting, task_path
from bflnode.node.support.formatting import short

from .messages import Notification, new_notification
from .outbox import Outbox, event_key

RECOVERY_FACTOR = 5
"""A problem must be absent for this many times `health_delay` to be over, so one that recurs is reported once."""


@dataclass(frozen=True, slots=True)
class EndedTask:
    """A task that this node requested or took part in. Its outcome is "done" or "cancelled"."""

    key: str
    name: str
    outcome: str


class EventDetector:
    """Compares observations with an outbox, and queues the new events in it."""

    def __init__(self, outbox: Outbox, settings: Notifications) -> None:
        self._outbox, self._settings = outbox, settings
        self._waited: set[str] = set()
        self._changed_s: dict[str, float] = {}

    def observe_waiting(self, waiting: Sequence[Waiting]) -> None:
        """Report what waits at two observations in a row: a new task may only wait for its manifest to arrive."""
        for one in waiting:
            if one.key not in self._waited:
                continue
            if one.kind == "task":
                title = f"Task {short(one.key)} is waiting for your review"
                self._once(new_notification(EventKind.TASK_WAITING, title, one.path, key=one.key, name=one.name))
            else:
                title = f"{one.name} is waiting for your signature"
                self._once(new_notification(EventKind.DECISION_WAITING, title, one.path, key=one.key))
        self._waited = {one.key for one in waiting}
        self._outbox.drop_settled(self._waited)

    def observe_ended(self, tasks: Sequence[EndedTask]) -> None:
        """Report ended tasks, except those of the first observation ever, which are history."""
        if not self._outbox.has_baseline:
            self._outbox.remember(event_key(EventKind.TASK_ENDED, task.key) for task in tasks)
            self._outbox.has_baseline = True
        for task in tasks:
            title = f"Task {short(task.key)} {'has finished' if task.outcome == 'done' else 'was cancelled'}"
            details = {"key": task.key, "name": task.name, "outcome": task.outcome}
            self._once(new_notification(EventKind.TASK_ENDED, title, task_path(task.key), **details))

    def observe_findings(self, task: str, name: str, findings: Sequence[SiteFinding], own: str) -> None:
        """Report each site's first finding of each kind in a task. A private one's content stays at the node."""
        for one in findings:
            found = "a finding for this node's owner" if one.is_private else f"{one.subject(own=own)} {one.summary}"
            title = f"Task {short(task)}, round {one.round}: {found}"
            notification = new_notification(EventKind.SITE_FINDING, title, task_path(task), key=task, name=name)
            self._once(notification, f"{task} {one.site} {one.kind}")

    def observe_health(self, causes: Collection[str], now_s: float) -> None:
        """Report the problems that have begun or ended, once the change has lasted."""
        reported, delay_s = set(self._outbox.problems), self._settings.health_delay
        self._changed_s = {cause: self._changed_s.get(cause, now_s) for cause in reported ^ set(causes)}
        lasting = {
            cause
            for cause, since_s in self._changed_s.items()
            if now_s - since_s >= delay_s * (RECOVERY_FACTOR if cause in reported else 1)
        }
        if not lasting or (causes and lasting == reported):  # not healthy while a newer problem is being confirmed
            return
        self._changed_s = {cause: since_s for cause, since_s in self._changed_s.items() if cause not in lasting}
        problems = self._outbox.problems = tuple(sorted(reported ^ lasting))
        title = f"The node needs attention: {', '.join(problems)}" if problems else "The node is healthy again"
        self._queue(new_notification(EventKind.HEALTH_CHANGED, title, "/", problems=problems))

    def _once(self, notification: Notification, subject: str = "") -> None:
        if (key := event_key(notification.event, subject or notification.key)) not in self._outbox.reported:
            self._outbox.remember([key])
            self._queue(notification)

    def _queue(self, notification: Notification) -> None:
        if notification.event in self._settings.events:
            self._outbox.enqueue(notification)
