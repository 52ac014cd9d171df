"""A notification, and its form as a webhook body and as a mail.

A task's name is another member's text. It stays out of mail headers, and cannot format, mention or link in a chat.
"""

import re
import secrets
from dataclasses import dataclass
from datetime import UTC, datetime
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import format_datetime
from typing import Any

from bflnode.node.config.notification_settings import Notifications
from bflnode.node.support.clock import now_ms

_LOOKALIKES = str.maketrans("`<>&@[]\\", "'‹›＆＠［］＼")
"""For the characters that end a code span, or that some chat servers interpret even inside one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notification:
    """One event.

    Attributes:
        id: random, and the same at every attempt, so that a receiver can drop a repetition.
        event: a value of `EventKind`, or "test".
        title: one sentence without other members' text.
        path: the path of the page to open.
        key: the task's id or the decision's code; empty for other events.
        name: the task's name.
        outcome: "done" or "cancelled" for a task that has ended.
        problems: the causes of `bflnode health` that hold after a change of health.
        recipients: the addresses that still lack a partly delivered mail; empty if nobody has it yet.
    """

    id: str
    time_ms: int
    event: str
    title: str
    path: str
    key: str = ""
    name: str = ""
    outcome: str = ""
    problems: tuple[str, ...] = ()
    recipients: tuple[str, ...] = ()

    @property
    def time(self) -> datetime:
        """When the node noticed the event."""
        return datetime.fromtimestamp(self.time_ms // 1000, UTC)


def new_notification(event: str, title: str, path: str, **details: Any) -> Notification:
    """A notification of this moment, with a new id."""
    return Notification(id=secrets.token_hex(16), time_ms=now_ms(), event=event, title=title, path=path, **details)


def webhook_body(notification: Notification, node: str, url: str, form: str) -> dict[str, Any]:
    """The JSON to post, in the form that `webhook_format` names. `url` is that of the notification's page."""
    headline, name = f"{_one_line(node)}: {notification.title}", _unlinked(notification.name)
    if form == "teams":
        return _adaptive_card([headline, *([f"Name: {name}"] if name else [])], url)
    text = "\n".join([headline, *([f"Name: `{name.translate(_LOOKALIKES)}`"] if name else []), url])
    if form == "text":
        return {"text": text}
    return {
        "id": notification.id,
        "event": notification.event,
        "time": notification.time.isoformat(),
        "node": node,
        "title": notification.title,
        "url": url,
        "key": notification.key or None,
        "name": notification.name or None,
        "outcome": notification.outcome or None,
        "problems": list(notification.problems),
        "text": text,
    }


def mail_message(notification: Notification, node: str, url: str, settings: Notifications) -> EmailMessage:
    """A plain-text mail."""
    message = EmailMessage(SMTP)
    message["From"] = settings.mail_from
    message["To"] = ", ".join(settings.mail_to)
    message["Subject"] = f"[bflnode {_one_line(node)}] {notification.title}"
    message["Date"] = format_datetime(notification.time)
    message["Message-ID"] = f"<{notification.id}@{settings.mail_from.partition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"
    name = [f'Name, chosen by its requester: "{_unlinked(notification.name)}"', ""] if notification.name else []
    lines = [f"{notification.title}.", "", *name, url, "", f"Sent by the bflnode node {_one_line(node)}."]
    message.set_content("\n".join(lines), cte="quoted-printable")
    return message


def _adaptive_card(lines: list[str], url: str) -> dict[str, Any]:
    """Unlike a TextBlock, a TextRun is not Markdown."""
    card = {
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [{"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]} for line in lines],
        "actions": [{"type": "Action.OpenUrl", "title": "Open", "url": url}],
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "attachments": [attachment]}


def _one_line(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text).strip()


def _unlinked(text: str) -> str:
    """Text in which mail and chat programs find no URL or domain to link."""
    return re.sub(r"\.(?=[^\W\d_]{2})|:(?=//)", r"(\g<0>)", _one_line(text))
