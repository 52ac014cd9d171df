"""The section `[notifications]` of a node's settings."""

import re
from enum import StrEnum
from typing import Annotated, Literal, Self
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, model_validator

from .proxy import HOST
from .toml_file import LaxSection

MAIL_PORTS = {"starttls": 587, "tls": 465, "none": 25}
"""The standard port for each value of `mail_security`."""


class EventKind(StrEnum):
    """The events that a node can report."""

    TASK_WAITING = "task-waiting"
    DECISION_WAITING = "decision-waiting"
    TASK_ENDED = "task-ended"
    HEALTH_CHANGED = "health-changed"
    SITE_FINDING = "site-finding"


def _checked_url(text: str) -> str:
    """The message does not quote the URL, whose path is often a secret."""
    invalid = ValueError("expected https://HOST/PATH or http://HOST/PATH, in ASCII and without a user or password")
    if not text:
        return text
    try:
        parts = urlsplit(text)
        is_valid = parts.scheme in ("http", "https") and parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        raise invalid from None
    if not (is_valid and HOST.fullmatch(parts.hostname or "") and re.fullmatch("[!-~]+", text)):
        raise invalid
    return text


def _checked_host(text: str) -> str:
    if text and (not HOST.fullmatch(text) or text.count(":") == 1):
        raise ValueError('expected a host without scheme or port, such as "mail.example.org"')
    return text


def _checked_address(text: str) -> str:
    if text and not re.fullmatch(r"[\w'+-]+(\.[\w'+-]+)*@[\w-]+(\.[\w-]+)*", text, re.ASCII):
        raise ValueError('expected one address without a name, such as "steward@example.org"')
    return text


class Notifications(LaxSection):
    """Notifications by webhook or mail. They are off while neither `webhook_url` nor `mail_to` is set."""

    events: tuple[EventKind, ...] = tuple(kind for kind in EventKind if kind is not EventKind.SITE_FINDING)
    """The events that are sent. Receivers that predate findings get them only on request."""
    health_delay: Annotated[int, Field(ge=0, le=86_400)] = 120
    """Seconds that a problem must last to be reported. Its end is reported after five times as long."""
    webhook_url: Annotated[str, AfterValidator(_checked_url), Field(repr=False)] = ""
    """URL to which each notification is posted as JSON."""
    webhook_format: Literal["json", "text", "teams"] = "json"
    """The webhook's body: all fields, only `text` (for chat servers), or an Adaptive Card."""
    webhook_token_file: str = ""
    """File with a bearer token for the webhook; a relative path starts at the home."""
    mail_to: tuple[Annotated[str, Field(min_length=1), AfterValidator(_checked_address)], ...] = ()
    """Recipients' mail addresses."""
    mail_from: Annotated[str, AfterValidator(_checked_address)] = ""
    """The sender's mail address."""
    mail_host: Annotated[str, AfterValidator(_checked_host)] = ""
    """The SMTP server."""
    mail_port: Annotated[int, Field(ge=0, le=65_535)] = 0
    """The SMTP server's port; 0 for the standard port of `mail_security`."""
    mail_security: Literal["starttls", "tls", "none"] = "starttls"
    """Encryption of the SMTP connection. The server's certificate is verified."""
    mail_user: Annotated[str, Field(pattern="^[ -~]*$")] = ""
    """User for SMTP authentication."""
    mail_password_file: str = ""
    """File with that user's password; a relative path starts at the home."""
    ca_file: str = ""
    """PEM file with certificate authorities that are trusted in addition to the system's."""

    @model_validator(mode="after")
    def _require_complete_receivers(self) -> Self:
        mail = {"mail_to": self.mail_to, "mail_from": self.mail_from, "mail_host": self.mail_host}
        missing = [f"notifications.{name}" for name, value in mail.items() if not value]
        if missing and (any(mail.values()) or self.mail_user):
            raise ValueError(f"mail also needs {' and '.join(missing)}")
        if bool(self.mail_user) != bool(self.mail_password_file):
            raise ValueError("set both notifications.mail_user and notifications.mail_password_file, or neither")
        if self.mail_user and self.mail_security == "none":
            raise ValueError('a password needs encryption: set notifications.mail_security to "starttls" or "tls"')
        if self.webhook_token_file and not self.webhook_url:
            raise ValueError("a token is of no use without notifications.webhook_url")
        return self

    @property
    def receivers(self) -> tuple[str, ...]:
        """Those of "webhook" and "mail" that are configured."""
        return tuple(name for name, is_set in (("webhook", self.webhook_url), ("mail", self.mail_to)) if is_set)
