import tarfile
from contextlib import asynccontextmanager

import pytest
import trio

from bflnode.consensus.state.tables import all_tasks
from bflnode.node.config.settings import change_settings
from bflnode.node.diagnosis.debug_dump import write_dump
from bflnode.node.diagnosis.doctor import inspect_node
from bflnode.node.diagnosis.machine import _notification_checks
from bflnode.node.notifications import service
from bflnode.node.notifications.messages import new_notification
from bflnode.node.notifications.outbox import outbox_file, read_outbox
from bflnode.node.rpc.methods import RpcMethods
from tests.node.command_line import complaint, run
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until_done
from tests.node.notifications.receivers import mail_server, webhook
from tests.node.notifications.test_delivery import MAIL, sender
from tests.node.privacy.sites import SCHEMA, founded

EVENTS = ["task-waiting", "task-ended", "decision-waiting"]


@asynccontextmanager
async def notifying(home):
    async with running([home], training={"control": False}) as [node], trio.open_nursery() as nursery:
        nursery.start_soon(service.run_notifications, node, RpcMethods(node, "").call, "http://127.0.0.1:1")
        yield node
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_each_event_is_reported_once_across_failures_and_restarts(tmp_path, monkeypatch, caplog):
    for name in ("LOOK_S", "PAUSE_S", "FIRST_RETRY_S", "LAST_RETRY_S"):
        monkeypatch.setattr(service, name, 0.2)
    [home] = founded(tmp_path, settings="rounds = 1", init=("--approval", "manual"))
    assert "notifications are off" in complaint(run("notifications", "test", "--home", home.root), 1)
    async with webhook(status=503) as hook:
        (home.root / "token").write_text("the-bearer-token")
        settings = {"webhook_url": f"http://127.0.0.1:{hook.port}/hidden-path", "webhook_token_file": "token"}
        change_settings(home, {"notifications": settings | {"events": EVENTS}})
        async with running([home], training={"control": False}) as [node]:
            await until_done([node])  # history, which is not reported
        order = tmp_path / "study.toml"
        order.write_text(f'name = "study"\nreward = 0.1\nrounds = 1\nparticipants = 1\nepsilon = 1{SCHEMA}')
        async with notifying(home) as node:
            assert (await by_command(node, "task", "publish", order, "--yes")).exit_code == 0
            await eventually(lambda: bool(read_outbox(home).faults))
            assert "HTTP 503" in (await by_command(node, "health")).output
            assert (await by_command(node, "notifications", "test")).exit_code == 1
        hook.status = 204
        checks = _notification_checks(inspect_node(home, None))
        assert [(one.verdict, "HTTP 503" in one.text) for one in checks] == [("warning", True)]
        async with notifying(home) as node:
            await eventually(lambda: not read_outbox(home).queues["webhook"])
            assert "notifications" not in [finding.cause for finding in node.watch.warnings()]
        async with notifying(home) as node:
            assert (await by_command(node, "task", "approve", "study")).exit_code == 0
            await eventually(lambda: hook.received[-1]["event"] == "task-ended")
            draft = tmp_path / "draft.json"
            assert (await by_command(node, "decision", "draft", "--retire-admission", "-o", draft)).exit_code == 0
            home.decisions.mkdir(exist_ok=True)
            draft.rename(home.decisions / draft.name)
            await eventually(lambda: hook.received[-1]["event"] == "decision-waiting")
            assert (await by_command(node, "notifications", "test")).exit_code == 0
    page = f"http://127.0.0.1:1/steward/tasks/{all_tasks(node.chain.tree)[1].id.hex()}"
    received = list({one["id"]: one for one in hook.received}.values())  # a stop during an attempt may repeat it
    assert [(one["event"], one["outcome"]) for one in received] == [
        ("task-waiting", None),
        ("task-ended", "done"),
        ("decision-waiting", None),
        ("test", None),
    ]
    assert [one["url"] for one in received[:2]] == [page, page]

    assert "hidden-path" not in caplog.text
    home.log_file.write_text(f"{settings['webhook_url']} the-bearer-token")
    with tarfile.open(write_dump(home, tmp_path / "dump.tar.gz").file) as archive:
        content = b"".join(archive.extractfile(one).read() for one in archive)
    assert (b"hidden-path" in content, b"the-bearer-token" in content) == (False, False)


@pytest.mark.parametrize("is_removed", [False, True])
async def test_deferred_recipient_is_retried_alone_after_a_restart_and_delays_nobody(tmp_path, monkeypatch, is_removed):
    monkeypatch.setattr(service, "PAUSE_S", 0.01)
    monkeypatch.setattr(service, "FIRST_RETRY_S", 3600)
    prompt, late, unknown = "s@a.test", "late@a.test", "nobody@a.test"

    @asynccontextmanager
    async def delivering(*recipients):
        mailer = sender(tmp_path, **MAIL | {"mail_to": recipients, "mail_security": "none", "mail_port": server.port})
        outbox_file(mailer.home).parent.mkdir(exist_ok=True)
        outbox = read_outbox(mailer.home)
        outbox.keep_receivers(["mail"])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(service.OutboxSender(outbox, mailer).run, "mail")
            yield outbox
            nursery.cancel_scope.cancel()

    async with mail_server() as server:
        server.deferred.add(late)
        async with delivering(prompt, late, unknown) as outbox:
            for _ in range(3):
                outbox.enqueue(new_notification("test", "Test", "/"))
                await eventually(lambda: all(one.recipients for one in outbox.queues["mail"]))
        assert server.accepted == [prompt] * 3
        server.deferred.clear()
        async with delivering(prompt, unknown, *([] if is_removed else [late])) as outbox:
            await eventually(lambda: not outbox.queues["mail"])
    assert server.accepted == [prompt] * 3 + ([] if is_removed else [late] * 3)
    assert outbox.faults["mail"][0].endswith(f"refuses the recipient {unknown} (SMTP 550)")
