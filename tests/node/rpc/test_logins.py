"""The steward's pages of a running node: logins, refused requests, and the actions. Requests stay in this process."""

import logging
import os
import re
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import Dashboard, change_settings
from bflnode.node.dashboard.forms import FORM_LIFETIME_S, FormError, Forms, User
from bflnode.node.dashboard.login_links import create_code, reset_codes
from bflnode.node.owner.audit_report import is_genuine
from bflnode.node.privacy.actors import system_user
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.queries import decisions
from bflnode.node.queries.awaiting_owner import waiting
from bflnode.node.rpc.logins import Logins
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.server import make_application
from tests.node.nodes import by_command, running, until_done
from tests.node.privacy.sites import SCHEMA, founded
from tests.node.rpc.test_access import log_in

LOCAL, PUBLIC, SECRET, TOKEN = "http://127.0.0.1", "https://node.example.org", "s" * 32, "a" * 64
PROXY = {"x-bflnode-proxy-secret": SECRET, "x-forwarded-user": "ada"}
HOSTILE = "<img src=x onerror=alert(1)>"


@asynccontextmanager
async def stewarded(folder):
    """A node with single sign-on, and a function that makes browsers."""
    [home] = founded(folder, settings="rounds = 1", init=("--unit", "patient", "--approval", "manual"))
    (home.root / "config" / "proxy.secret").write_text(SECRET)
    settings = {"public_url": f"{PUBLIC}/node", "stewards": ["ada", "bo"], "proxy_secret_file": "config/proxy.secret"}
    change_settings(home, {"dashboard": settings})
    async with running([home], training={"control": False}) as [node]:
        home.run.mkdir(exist_ok=True)
        reset_codes(home)
        application = make_application(RpcMethods(node, ""), TOKEN)

        def browser(headers=None, address="127.0.0.1", url=LOCAL):
            transport = httpx.ASGITransport(application, client=(address, 1))
            headers = {"origin": url, **(headers or {})}
            return httpx.AsyncClient(transport=transport, base_url=url, headers=headers, follow_redirects=True)

        await until_done([node])
        yield node, browser


def form(page, action, **fields):
    """The path and the fields of the form whose action ends like this."""
    found = re.search(rf'action="[./]*(/[^"]*{action})"[^>]*>\s*<input[^>]*name="token" value="([^"]+)"', page.text)
    assert found, page.text
    return {"url": found[1], "data": {"token": found[2], **fields}}


async def command(node, *words):
    result = await by_command(node, *words)
    assert result.exit_code == 0, result.output
    return result


@pytest.mark.slow
async def test_only_a_fresh_link_or_the_configured_proxy_logs_in(tmp_path, monkeypatch):
    async with stewarded(tmp_path) as (node, browser):

        async def is_in(client):
            return (await client.get("/steward/datasets")).url.path.endswith("/steward/datasets")

        twice = httpx.Headers([*PROXY.items(), ("x-forwarded-user", "bo")])
        for refused in (
            browser(),
            browser({"authorization": f"Bearer {TOKEN}"}),
            browser({"x-forwarded-user": "ada"}),
            browser(PROXY | {"x-bflnode-proxy-secret": "t" * 32}),
            browser(PROXY | {"x-forwarded-user": "eve"}),
            browser(PROXY, "192.0.2.7"),
        ):
            assert not await is_in(refused)
        assert (await browser().get("/steward", headers=twice)).url.path == "/login"
        assert await is_in(browser(PROXY, url=PUBLIC))
        for path in "/nope", f"/model?identifier={'ab' * 32}":
            page, plain = [await browser(PROXY | {"accept": kind}).get(path) for kind in ("text/html", "*/*")]
            assert [(one.status_code, "<nav" in one.text) for one in (page, plain)] == [(404, True), (404, False)]

        owner, code = browser(), create_code(node.home)
        assert "north" in (await owner.get("/steward/audit/report.json")).text
        landed = await owner.get("/login", params={"code": code})
        folder = re.fullmatch(r"(/session-\w+)/steward/audit", landed.url.path)[1]
        assert (await browser().get("/login", params={"code": code})).status_code == 403
        copied = browser({"cookie": "; ".join(f"{name}={value}" for name, value in owner.cookies.items())})
        assert (await copied.get(f"{folder}/steward", follow_redirects=False)).status_code == 200
        assert (await owner.post(f"{folder}/logout")).url == f"{LOCAL}/login"
        assert (await copied.get(f"{folder}/steward", follow_redirects=False)).status_code == 303

        code = create_code(node.home)
        os.utime(next(node.home.logins.iterdir()), (0, 0))
        assert (await owner.get("/login", params={"code": code})).status_code == 403
        await owner.get("/login", params={"next": "//other.example.org"})
        link = (await command(node, "page", "--no-open")).stderr.split()[-1]
        assert link.startswith(f"{PUBLIC}/node/login?code=")
        inbox = await owner.post("/login", data={"link": link})
        assert re.fullmatch(rf"{LOCAL}/session-\w+/steward", str(inbox.url))
        assert "Nothing needs your attention" in inbox.text
        assert re.fullmatch(r"/session-\w+/", (await log_in(browser(), node.home)).url.path)

        monkeypatch.setattr("bflnode.node.rpc.logins.SESSION_LIFETIME_S", 0)
        expired = browser()
        await log_in(expired, node.home)
        assert expired.cookies
        assert not await is_in(expired)


@pytest.mark.slow
async def test_actions_need_a_login_the_own_origin_and_an_unused_form(tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    async with stewarded(tmp_path) as (node, browser):
        ada, home = browser(PROXY), node.home
        (tmp_path / "task.toml").write_text(
            f'name = "{HOSTILE}"\nreward = 0.1\nparticipants = 2\nepsilon = 1\n{SCHEMA}'
        )
        await command(node, "task", "publish", tmp_path / "task.toml", "--yes")
        assert "Review task" in (await browser().get("/login", params={"code": create_code(home)})).text
        task = await ada.get("/steward/tasks/1?data=")
        assert (HOSTILE in task.text, "&lt;img" in task.text) == (False, True)
        approval, before = form(task, "approve"), home.privacy_ledger.read_bytes()
        without_origin = browser(PROXY)
        del without_origin.headers["origin"]
        for refused in (
            browser(),
            without_origin,
            browser(PROXY | {"origin": "http://127.0.0.1:8000"}),
            browser(PROXY | {"origin": "null"}),
            browser(PROXY, url="http://rebound.example.org"),
            browser(PROXY | {"x-forwarded-user": "bo"}),
        ):
            assert (await refused.post(**approval)).status_code in (403, 409)
        for foreign in (without_origin, browser(PROXY | {"origin": "http://127.0.0.1:8000"})):
            assert "Nothing was changed. Open the dashboard" in (await foreign.post(**approval)).text
        assert "<html" not in (await browser(PROXY, url="http://rebound.example.org").post(**approval)).text
        assert "or exact sums with your consent" in (await ada.get("/steward/datasets")).text
        assert (await ada.post(approval["url"], data=form(task, "reject")["data"])).status_code == 409
        assert (await ada.post(approval["url"], content=b"\xff")).status_code == 409
        assert home.privacy_ledger.read_bytes() == before

        assert "Approved for dataset shard" in (await ada.post(**approval)).text
        assert (await ada.post(**approval)).status_code == 409

        entry = await ada.get("/steward/withdraw")
        typo = await ada.post(**form(entry, "withdraw", identifiers="north7\n\n</textarea>"))
        assert ("in line 3" in typo.text, typo.text.count("</textarea>")) == (True, 1)
        preview = await ada.post(**form(typo, "withdraw", identifiers="north7"))
        assert ("loses 1 row" in preview.text, load_withdrawals(home).people) == (True, ())
        done = await ada.post(**form(preview, "confirm"))
        assert "Withdrew 1 person" in done.text
        assert "north7" not in preview.text + done.text + str(done.url) + caplog.text + home.withdrawal_file.read_text()

        document = (await ada.get("/steward/audit/report.json")).json()
        assert is_genuine(document)
        acted = [(one["action"], one["actor"]) for one in document["report"]["actions"]]
        assert ("added", f"{system_user()} (command)") in acted
        assert acted[-2:] == [("approved", "ada (single sign-on)"), ("withdrawn", "ada (single sign-on)")]
        for path in (
            "",
            "/datasets",
            "/audit",
            "/decisions",
            "/tasks/0",
            "/tasks/1",
            "/tasks/0/model",
            "/tasks/0/proof",
        ):
            page = await ada.get(f"/steward{path}")
            assert (page.status_code, HOSTILE in page.text) == (200, False), path
            assert (await browser().get(f"/steward{path}")).url.path == "/login"


@pytest.mark.slow
async def test_a_decision_is_added_signed_and_applied(tmp_path):
    async with stewarded(tmp_path) as (node, browser):
        ada, draft, methods = browser(PROXY), tmp_path / "draft.json", RpcMethods(node, "")

        async def waits():
            answers = [await methods.call(name, {}) for name in ("status", "decisions")]
            return await trio.to_thread.run_sync(waiting, node.home, *answers)

        await command(node, "decision", "draft", "--add-member", "north", "north", "5", "-o", draft)
        refused = await ada.post(**form(await ada.get("/steward/decisions"), "decisions", decision="{}"))
        assert ("is not a decision" in refused.text, await waits()) == (True, [])
        page = await ada.post(**form(refused, "decisions", decision=draft.read_text()))
        assert "No decision is pending" in (await ada.post(**form(page, "discard"))).text
        await command(node, "decision", "add", draft)
        [item] = await waits()
        page = await ada.post(**form(await ada.get(item.path), "sign"))
        assert ("tick the box" in page.text, await waits()) == (True, [item])
        assert "north (account " in page.text
        page = await ada.post(**form(page, "sign", confirmed="yes"))
        assert await waits() == []

        await command(node, "decision", "approve", draft, "--yes")
        assert (await ada.get(f"{item.path}/file")).text == draft.read_text()
        page = await ada.post(**form(page, "apply"))
        assert ("Decision 1 was applied" in page.text, "No decision is pending" in page.text) == (True, True)
        assert "ada (single sign-on): signed decision 1" in (await command(node, "data", "report")).output
        assert "Submitted decision 1" in (await ada.get("/steward/audit")).text
        actions = (await ada.get("/steward/audit/report.json")).json()["report"]["actions"]
        acted = [one["action"] for one in actions if one["actor"] == "ada (single sign-on)"]
        assert acted == ["uploaded", "discarded", "signed", "submitted"]


@pytest.mark.slow
async def test_a_signature_survives_a_changed_balance_but_no_other_changed_effect(tmp_path, monkeypatch):
    async with stewarded(tmp_path) as (node, browser):
        ada, draft = browser(PROXY), tmp_path / "draft.json"
        await command(node, "decision", "draft", "--add-member", "north", "north", "5", "-o", draft)
        page = await ada.post(**form(await ada.get("/steward/decisions"), "decisions", decision=draft.read_text()))
        assert "Today north" in page.text

        with monkeypatch.context() as patched:  # a lasting effect that begins like a sentence about a balance
            patched.setattr(decisions, "_votes", lambda *given, real=decisions._votes: [*real(*given), "Today too."])
            refused = await ada.post(**form(page, "sign", confirmed="yes"))
        assert "have changed since you opened the page" in refused.text

        page = await ada.get(page.url)
        monkeypatch.setattr(decisions, "token_count", lambda amount: f"{amount + 1} micro-tokens")
        assert "Signed." in (await ada.post(**form(page, "sign", confirmed="yes"))).text


def test_a_form_expires():
    now_s, user = [0.0], User("ada")
    forms = Forms(lambda: now_s[0])
    first, second = forms.issue(user, "/a", 1), forms.issue(user, "/a", 2)
    assert forms.redeem(user, "/a", first) == 1
    now_s[0] += FORM_LIFETIME_S
    with pytest.raises(FormError):
        forms.redeem(user, "/a", second)


def test_single_sign_on_needs_a_secret(tmp_path):
    [home] = founded(tmp_path)
    with pytest.raises(ValueError, match="proxy_secret_file"):
        Dashboard(stewards=("ada",), public_url=PUBLIC)
    (home.root / "short").write_text("secret")
    for name in ("short", "missing"):
        with pytest.raises(HomeError, match="openssl rand"):
            Logins(home, Dashboard(stewards=("ada",), public_url=PUBLIC, proxy_secret_file=name))
