"""The events that a node has reported, and the notifications that are not delivered yet. Both survive a restart."""

import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from pydantic import TypeAdapter

from bflnode.node.config.home import Home
from bflnode.node.config.notification_settings import EventKind

from .messages import Notification

_log = logging.getLogger(__name__)

MAX_QUEUED = 200
"""Notifications per receiver; the oldest give way."""

MAX_AGE_MS = 7 * 86_400_000
"""A notification outlasts an outage over a long weekend, and is then given up."""

MAX_REMEMBERED = 4096
"""Reported events: far more than the open tasks, recently ended tasks and pending decisions together."""

WAITING_EVENTS = (EventKind.TASK_WAITING, EventKind.DECISION_WAITING)


@dataclass(slots=True)
class Outbox:
    """The stored state. An event and its notifications are written together, so a crash loses neither alone.

    Attributes:
        has_baseline: whether the tasks that ended before notifications were turned on are in `reported`.
        reported: the `event_key` of recent events, oldest first.
        problems: the causes of `bflnode health` as last reported.
        queues: the undelivered notifications of each receiver.
        faults: the cause and the remedy of each receiver's last attempt, if that failed.
    """

    has_baseline: bool = False
    reported: list[str] = field(default_factory=list)
    problems: tuple[str, ...] = ()
    queues: dict[str, list[Notification]] = field(default_factory=dict)
    faults: dict[str, tuple[str, str]] = field(default_factory=dict)

    def keep_receivers(self, receivers: Sequence[str]) -> None:
        """Have a queue for exactly these receivers. A fault goes with its queue's last notification."""
        self.queues = {name: self.queues.get(name, []) for name in receivers}
        self.faults = {name: fault for name, fault in self.faults.items() if self.queues.get(name)}

    def remember(self, keys: Iterable[str]) -> None:
        """Count events as reported."""
        self.reported = [*self.reported, *keys][-MAX_REMEMBERED:]

    def enqueue(self, notification: Notification) -> None:
        """Queue for every receiver. A change of health replaces an undelivered earlier one."""
        for queue in self.queues.values():
            if notification.event == EventKind.HEALTH_CHANGED:
                queue[:] = [one for one in queue if one.event != notification.event]
            queue.append(notification)

    def drop_settled(self, waiting: Collection[str]) -> None:
        """Drop undelivered notifications of tasks and decisions that no longer wait."""
        for queue in self.queues.values():
            queue[:] = [one for one in queue if one.event not in WAITING_EVENTS or one.key in waiting]

    def drop_excess(self, time_ms: int) -> None:
        """Give up the notifications that are too old or too many, and log it."""
        for receiver, queue in self.queues.items():
            kept = [one for one in queue if time_ms - one.time_ms <= MAX_AGE_MS][-MAX_QUEUED:]
            if len(kept) < len(queue):
                _log.warning("gave up %d undelivered notifications by %s", len(queue) - len(kept), receiver)
                queue[:] = kept

    def to_bytes(self) -> bytes:
        """The file's content."""
        return _FORMAT.dump_json(self)


_FORMAT = TypeAdapter(Outbox)


def event_key(event: str, key: str) -> str:
    """Identifies an event of a task or decision."""
    return f"{event}:{key}"


def outbox_file(home: Home) -> Path:
    """Where a home stores its outbox."""
    return home.root / "data" / "notifications.json"


def read_outbox(home: Home) -> Outbox:
    """The stored outbox; an empty one if the file is missing or damaged."""
    try:
        return _FORMAT.validate_json(outbox_file(home).read_bytes())
    except FileNotFoundError:
        return Outbox()
    except OSError, ValueError:
        _log.warning("%s cannot be read: notifications of waiting tasks may be repeated", outbox_file(home))
        return Outbox()
