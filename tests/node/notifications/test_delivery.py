import logging
import ssl
import subprocess

import pytest

from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.notifications import delivery
from bflnode.node.notifications.delivery import DeliveryError, RecipientsRefusedError, Sender
from bflnode.node.notifications.messages import new_notification, webhook_body
from tests.node.notifications.receivers import certificate, mail_server, webhook

NAME = "a`\r\nBcc: x@y.test <!channel> [b](http://evil.test) =?utf-8?q?=0A?="
NOTE = new_notification("task-waiting", "Task 12 is waiting", "/steward/tasks/12", key="12", name=NAME)
MAIL = {"mail_to": ["s@a.test"], "mail_from": "n@a.test", "mail_host": "127.0.0.1"}
LOGIN = {"mail_user": "n", "mail_password_file": "secret"}


def sender(folder, secret="right-password", proxy="none", **settings):
    (folder / "secret").write_text(f"{secret}\n")
    flags = {"notifications": settings, "p2p": {"proxy": proxy}, "dashboard": {"public_url": "https://a.test/fl"}}
    return Sender(Home(folder), load_configuration(Home(folder), flags), "")


async def failure(sending):
    with pytest.raises(DeliveryError) as raised:
        await sending
    return raised.value


async def test_webhook_gets_the_link_and_token_through_the_proxy(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("no_proxy", "other.test")
    caplog.set_level(logging.DEBUG)
    tls, ca = certificate(tmp_path)
    async with webhook(tls, is_tunnelled=True) as hook:
        settings = {"webhook_url": "https://hook.test/hidden?a=1", "webhook_token_file": "secret", "ca_file": ca}
        await sender(tmp_path, proxy=f"127.0.0.1:{hook.port}", **settings).send("webhook", NOTE)
    assert hook.heads[0].startswith(b"CONNECT hook.test:443 ")
    assert hook.heads[1].startswith(b"POST /hidden?a=1 ")
    assert b"Authorization: Bearer right-password\r\n" in hook.heads[1]
    assert [(one["url"], one["name"]) for one in hook.received] == [("https://a.test/fl/steward/tasks/12", NAME)]
    assert "hidden" not in caplog.text


@pytest.mark.parametrize(("status", "words"), [(302, "redirects"), (401, "token"), (503, "503"), (0, "did not answer")])
async def test_failing_webhook_is_explained_without_its_path(tmp_path, monkeypatch, status, words):
    monkeypatch.setattr(delivery, "ATTEMPT_TIMEOUT_S", 60 if status else 0.05)
    async with webhook(status=status) as hook:
        url = f"http://127.0.0.1:{hook.port}/hidden"
        text = str(await failure(sender(tmp_path, webhook_url=url).send("webhook", NOTE)))
    assert words in text
    assert "hidden" not in text


async def test_unknown_certificate_gets_neither_message_nor_password(tmp_path):
    tls, _ = certificate(tmp_path)
    async with webhook(tls) as hook, mail_server(tls) as server:
        both = sender(tmp_path, webhook_url=f"https://127.0.0.1:{hook.port}", mail_port=server.port, **MAIL, **LOGIN)
        for receiver in ("webhook", "mail"):
            assert "notifications.ca_file" in str(await failure(both.send(receiver, NOTE)))
    assert hook.heads == server.logins == server.received == []


async def test_mail_is_not_sent_in_clear_to_a_server_without_starttls(tmp_path):
    async with mail_server() as server:
        error = await failure(sender(tmp_path, mail_port=server.port, **MAIL, **LOGIN).send("mail", NOTE))
    assert "does not offer STARTTLS" in str(error)
    assert server.logins == server.received == []


@pytest.mark.parametrize("security", ["starttls", "tls"])
async def test_mail_has_the_name_in_its_body_only(tmp_path, security):
    tls, ca = certificate(tmp_path)
    async with mail_server(tls, is_implicit=security == "tls") as server:
        settings = {"mail_port": server.port, "mail_security": security, "ca_file": ca, **MAIL, **LOGIN}
        error = await failure(sender(tmp_path, "wrong-password", **settings).send("mail", NOTE))
        await sender(tmp_path, **settings).send("mail", NOTE)
    assert error.text == f"the mail server 127.0.0.1:{server.port} rejects the login (SMTP 535)"
    [message] = server.received
    assert (message["Subject"], message["Bcc"]) == ("[bflnode node] Task 12 is waiting", None)
    assert "http(:)//evil(.)test" in message.get_content()
    assert "https://a.test/fl/steward/tasks/12" in message.get_content().splitlines()


async def test_refused_recipient_is_named(tmp_path):
    async with mail_server() as server:
        settings = MAIL | {"mail_to": ["s@a.test", "nobody@a.test"], "mail_security": "none", "mail_port": server.port}
        error = await failure(sender(tmp_path, **settings).send("mail", NOTE))
    assert (type(error), "nobody@a.test" in error.text, len(server.received)) == (RecipientsRefusedError, True, 1)


def test_name_cannot_mention_format_or_link_in_a_chat():
    name = "`a'  Bcc: x＠y(.)test ‹!channel› ［b］(http(:)//evil(.)test) =?utf-8?q?=0A?=`"
    assert webhook_body(NOTE, "n", "URL", "text") == {"text": f"n: Task 12 is waiting\nName: {name}\nURL"}
    card = webhook_body(NOTE, "n", "URL", "teams")["attachments"][0]["content"]
    assert [block["inlines"][0]["type"] for block in card["body"]] == ["TextRun"] * 2


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"webhook_url": "ftp://a.test/hidden"}, "expected https://"),
        ({"webhook_url": "https://u:hidden@a.test"}, "without a user"),
        ({"mail_to": ["s@a.test"]}, "needs notifications.mail_from and notifications.mail_host"),
        (MAIL | {"mail_to": ["s@a.test\nBcc: b@a.test"]}, "one address"),
        (MAIL | LOGIN | {"mail_security": "none"}, "needs encryption"),
        ({"events": ["task"]}, "task-waiting"),
    ],
)
def test_wrong_settings_are_refused_without_quoting_a_secret(tmp_path, settings, words):
    with pytest.raises(HomeError, match=words) as raised:
        sender(tmp_path, **settings)
    assert "hidden" not in str(raised.value)


def test_missing_secret_file_is_reported(tmp_path):
    with pytest.raises(DeliveryError, match="mail_password_file cannot be read"):
        sender(tmp_path, **MAIL, **LOGIN | {"mail_password_file": "absent"}).check_files("mail")


@pytest.fixture
def lax_authority(tmp_path):
    """A server's TLS context, whose certificate comes from a CA without keyUsage in `ca.pem`."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for options in (
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        "-subj /CN=hook -keyout hook.key -out hook.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "hook.pem", tmp_path / "hook.key")
    return context


async def test_authority_that_strict_verification_refuses_must_be_reissued(tmp_path, lax_authority):
    async with webhook(lax_authority) as hook:
        url = f"https://127.0.0.1:{hook.port}"
        error = await failure(sender(tmp_path, webhook_url=url, ca_file="ca.pem").send("webhook", NOTE))
    assert ("key usage" in error.text, "reissued" in error.advice) == (True, True)
