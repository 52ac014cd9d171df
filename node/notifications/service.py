"""The running node's notifications: one task observes the node, and one per receiver empties its queue."""

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.scheduling import ENDED, open_tasks
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.archive import registrations
from bflnode.consensus.state.tables import PARTICIPANTS, participant_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.task_history import recent_tasks
from bflnode.node.config.home import KEY_MODE
from bflnode.node.findings.record import Severity, recorded_ms
from bflnode.node.findings.screening import private_findings, task_warnings
from bflnode.node.queries.awaiting_owner import waiting
from bflnode.node.runtime.health.findings import Cause, Finding
from bflnode.node.runtime.node import Node
from bflnode.node.support.clock import now_ms
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import StorageError

from .delivery import DeliveryError, RecipientsRefusedError, Sender
from .events import EndedTask, EventDetector
from .messages import Notification
from .outbox import Outbox, outbox_file, read_outbox

_log = logging.getLogger(__name__)

LOOK_S = 3.0
"""Between observations, each of which may cost as much as `bflnode status`."""

OBSERVED_ROUNDS = 10
"""The last rounds in which an observation looks for findings: more than settle between two observations."""

PAUSE_S = 1.0
"""Between deliveries, as chat servers' rate limits demand."""

FIRST_RETRY_S, LAST_RETRY_S = 5.0, 900.0
"""The delay after a failure doubles from the first to the last."""

Call = Callable[[str, dict[str, Any]], Awaitable[Any]]
"""Answers an RPC method for the node's owner."""


class OutboxSender:
    """Persists the outbox, and delivers each receiver's queue, retrying with exponential backoff."""

    def __init__(self, outbox: Outbox, sender: Sender) -> None:
        self._outbox, self._sender = outbox, sender
        self._stored = b""
        self._storing = trio.Lock()
        self.storage_fault = ""

    async def store(self) -> None:
        """Write the outbox if it has changed. Delivery goes on without a disk: a full one is worth a notification."""
        with trio.CancelScope(shield=True):
            async with self._storing:
                content, file = self._outbox.to_bytes(), outbox_file(self._sender.home)
                try:
                    if content != self._stored:
                        await trio.to_thread.run_sync(partial(write_durably, file, content, mode=KEY_MODE))
                    self._stored, self.storage_fault = content, ""
                except OSError, StorageError:
                    self.storage_fault = f"{file} cannot be written, so a restart may repeat notifications"

    async def run(self, receiver: str) -> None:
        """Deliver to one receiver until cancelled."""
        # Partly delivered mails have their own delay, or one full mailbox would hold up everybody's new mail.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._deliver, receiver, lambda one: not one.recipients)
            nursery.start_soon(self._deliver, receiver, lambda one: bool(one.recipients))

    async def _deliver(self, receiver: str, is_selected: Callable[[Notification], bool]) -> None:
        queue, retry_s = self._outbox.queues[receiver], FIRST_RETRY_S
        while True:
            await trio.sleep(PAUSE_S)
            if not any(map(is_selected, queue)):
                continue
            await self.store()
            notification = next(filter(is_selected, queue), None)
            if notification is None or await self._attempt(receiver, notification):
                retry_s = FIRST_RETRY_S
            else:
                await trio.sleep(retry_s)
                retry_s = min(2 * retry_s, LAST_RETRY_S)

    async def _attempt(self, receiver: str, notification: Notification) -> bool:
        """Try once, and return whether that made progress."""
        faults, queue = self._outbox.faults, self._outbox.queues[receiver]
        fault: DeliveryError | None = None
        try:
            await self._sender.send(receiver, notification)
        except DeliveryError as error:
            fault = error
        except Exception as error:  # noqa: BLE001 - no receiver may end the node; the message may quote a secret
            fault = DeliveryError(f"unexpected {type(error).__name__}", "report it, with `bflnode debug dump`")
        remainder = None if fault is None else notification
        if isinstance(fault, RecipientsRefusedError):
            remainder = replace(notification, recipients=fault.pending) if fault.pending else None
        if notification in queue:
            queue.remove(notification)
            if remainder is not None:
                queue.append(remainder)  # at the end, or one that a filter refuses would hold up all others
        if fault is None:
            faults.pop(receiver, None)
            _log.info("notified by %s: %s", receiver, notification.title)
        elif faults.get(receiver) != (fault.text, fault.advice):
            faults[receiver] = fault.text, fault.advice
            _log.warning("a notification by %s failed: %s", receiver, fault)
        await self.store()
        return remainder != notification

    def warnings(self, is_owner: bool) -> Iterator[Finding]:
        """For `health`. Only the owner learns the receivers' hosts."""
        for receiver, (cause, advice) in self._outbox.faults.items():
            text, count = f"notifications by {receiver} fail", len(self._outbox.queues[receiver])
            if is_owner:
                remedy = f"{advice}; then run `bflnode notifications test`"
                yield Finding(Cause.NOTIFICATIONS, "this node", f"{text} ({count} queued): {cause}", remedy)
            else:
                yield Finding(Cause.NOTIFICATIONS, "this node", text, "run `bflnode health` on its machine")
        if self.storage_fault and is_owner:
            yield Finding(Cause.NOTIFICATIONS, "this node", self.storage_fault, "check the disk and the permissions")


class _Observer:
    """Reads the node for an `EventDetector`."""

    def __init__(self, node: Node, call: Call, detector: EventDetector) -> None:
        self._node, self._call, self._detector = node, call, detector
        self._height = -1
        self._followed: set[Hash] = {task.id for task in open_tasks(node.chain.tree)}
        self._recorded_ms: dict[Hash, int] = {}
        self._fault = ""

    async def observe(self) -> None:
        """Observe once."""
        try:
            causes = {finding.cause for finding in self._node.watch.look(is_owner=False)}
            if Cause.SYNCING not in causes:
                self._detector.observe_health([cause.value for cause in causes], trio.current_time())
            elif problems := [cause.value for cause in causes - {Cause.SYNCING}]:
                self._detector.observe_health(problems, trio.current_time())
            if self._node.is_synchronised:
                await self._observe_tasks()
            self._fault = ""
        except Exception as error:  # noqa: BLE001 - the daemon's edge: notifications must not end the node
            if not self._fault:
                _log.exception("events for notifications cannot be read")
            self._fault = type(error).__name__

    async def _observe_tasks(self) -> None:
        node, chain = self._node, self._node.chain
        if self._height != chain.height:
            self._detector.observe_ended(ended_tasks(chain.tree, node.key.account))
            for task in recent_tasks(chain.tree):
                self._observe_findings(task)
            self._height = chain.height
        for task in recent_tasks(chain.tree):  # a node may record a finding without a block, and after the task's end
            if (time_ms := recorded_ms(node.home, task.id)) > self._recorded_ms.get(task.id, node.started_ms):
                self._recorded_ms[task.id] = time_ms
                self._followed.add(task.id)
                self._observe_findings(task)
        if not open_tasks(chain.tree) and not node.home.decisions.exists():
            self._detector.observe_waiting([])
            return
        status, decisions = await self._call("status", {}), await self._call("decisions", {})
        found = await trio.to_thread.run_sync(waiting, node.home, status, decisions)
        if not status["privacy_fault"]:
            self._detector.observe_waiting(found)

    def _observe_findings(self, task: Task) -> None:
        """Tasks that ended before this start are history. A round's private findings wait for its public ones."""
        node, state, own = self._node, self._node.chain.tree, self._node.key.account
        if task.status not in ENDED:
            self._followed.add(task.id)
        elif task.id in self._followed:
            self._followed.remove(task.id)
        else:
            return
        last, is_site = last_settled(state, task), PARTICIPANTS.get(state, participant_key(task.id, own)) is not None
        is_requester, found = task.requester == own, []
        if is_requester or is_site:
            public = task_warnings(state, task, OBSERVED_ROUNDS)
            found = [
                one for one in public if one.concerns(account_text(own), is_site=is_site, is_requester=is_requester)
            ]
        private = (one for one in private_findings(state, task, node.home) if one.round <= last)
        found += [one for one in private if one.severity is Severity.WARNING]
        self._detector.observe_findings(task.id.hex(), task.specification.name, found, account_text(own))

    def warnings(self, _is_owner: bool) -> Iterator[Finding]:
        """For `health`."""
        if self._fault:
            text = f"events for notifications cannot be read ({self._fault})"
            yield Finding(Cause.NOTIFICATIONS, "this node", text, "see the node's log")


def ended_tasks(state: StateReader, account: AccountId) -> list[EndedTask]:
    """The recently ended tasks that an account requested or registered for."""
    return [
        EndedTask(task.id.hex(), task.specification.name, task.status.name.lower())
        for task in recent_tasks(state)
        if task.status in ENDED
        and (task.requester == account or any(one.account == account for one in registrations(state, task.id)))
    ]


async def run_notifications(node: Node, call: Call, rpc_address: str) -> None:
    """Notify until cancelled; return at once if no receiver is configured."""
    settings = node.configuration.notifications
    if not settings.receivers:
        with suppress(OSError):  # else the tasks that end meanwhile would be news when notifications are back on
            outbox_file(node.home).unlink()
        return
    outbox = await trio.to_thread.run_sync(read_outbox, node.home)
    outbox.keep_receivers(settings.receivers)
    courier = OutboxSender(outbox, Sender(node.home, node.configuration, rpc_address))
    observer = _Observer(node, call, EventDetector(outbox, settings))
    node.watch.warning_sources += [courier.warnings, observer.warnings]
    async with trio.open_nursery() as nursery:
        for receiver in settings.receivers:
            nursery.start_soon(courier.run, receiver)
        while True:
            await observer.observe()
            outbox.drop_excess(now_ms())
            await courier.store()
            await trio.sleep(LOOK_S)
