from types import SimpleNamespace

import trio

from bflnode.node.config.home import Home
from bflnode.node.config.notification_settings import Notifications
from bflnode.node.notifications.delivery import DeliveryError
from bflnode.node.notifications.events import EndedTask, EventDetector
from bflnode.node.notifications.messages import new_notification
from bflnode.node.notifications.outbox import MAX_AGE_MS, MAX_QUEUED, Outbox, outbox_file, read_outbox
from bflnode.node.notifications.service import OutboxSender
from bflnode.node.queries.awaiting_owner import Waiting

TASK = Waiting("task", "aa", "name", "/steward/tasks/aa")
DECISION = Waiting("decision", "dd", "Decision 1", "/steward/decisions/dd")


def detecting(**settings):
    outbox = Outbox(queues={"mail": []})
    return EventDetector(outbox, Notifications(**settings)), outbox.queues["mail"]


def test_lasting_waits_are_queued_once_and_dropped_when_settled():
    detector, queue = detecting()
    detector.observe_waiting([TASK])
    assert queue == []
    for _ in range(3):
        detector.observe_waiting([TASK, DECISION])
    assert [(one.event, one.path) for one in queue] == [
        ("task-waiting", TASK.path),
        ("decision-waiting", DECISION.path),
    ]
    detector.observe_waiting([DECISION])
    assert [one.key for one in queue] == ["dd"]


def test_history_and_unwanted_events_are_not_sent():
    detector, queue = detecting(events=["task-ended"])
    old, new = EndedTask("01", "", "done"), EndedTask("02", "", "cancelled")
    for tasks in ([old], [old, new], [old, new]):
        detector.observe_ended(tasks)
        detector.observe_waiting([TASK])
    assert [one.title for one in queue] == ["Task 02 was cancelled"]


def test_flapping_health_gives_one_warning_and_one_recovery():
    detector, queue = detecting()
    sent = []
    for now_s in range(0, 9000, 10):
        is_failing = now_s < 60 or (1000 <= now_s < 5000 and now_s % 500 < 200)
        detector.observe_health(["no-peers"] * is_failing, now_s)
        sent += [(now_s, queue.pop().problems) for _ in list(queue)]
    assert sent == [(1120, ("no-peers",)), (5300, ())]


def test_queue_is_bounded_in_length_and_age():
    outbox = Outbox(queues={"mail": [new_notification("test", "", "/") for _ in range(MAX_QUEUED + 1)]})
    last = outbox.queues["mail"][-1]
    outbox.drop_excess(last.time_ms)
    assert (len(outbox.queues["mail"]), outbox.queues["mail"][-1]) == (MAX_QUEUED, last)
    outbox.drop_excess(last.time_ms + MAX_AGE_MS + 1)
    assert outbox.queues["mail"] == []


def test_damaged_outbox_is_replaced(tmp_path):
    (tmp_path / "data").mkdir()
    outbox_file(Home(tmp_path)).write_text('{"queues": 1}')
    assert read_outbox(Home(tmp_path)) == Outbox()


async def test_refused_message_is_retried_ever_later_and_lets_others_pass(tmp_path, autojump_clock, monkeypatch):
    attempts = []

    async def send(_, notification):
        attempts.append((trio.current_time(), notification.title))
        if notification.title == "refused":
            raise DeliveryError("cause", "advice")

    outbox = Outbox(queues={"mail": [new_notification("test", title, "/") for title in ("refused", "fine")]})
    courier = OutboxSender(outbox, SimpleNamespace(send=send))
    monkeypatch.setattr(courier, "store", trio.lowlevel.checkpoint)
    with trio.move_on_after(50):
        await courier.run("mail")
    assert attempts == [(1, "refused"), (7, "fine"), *((time_s, "refused") for time_s in (8, 14, 25, 46))]
    assert [one.text for one in courier.warnings(True)] == ["notifications by mail fail (1 queued): cause"]
    assert [one.text for one in courier.warnings(False)] == ["notifications by mail fail"]
