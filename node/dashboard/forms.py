"""The dashboard's users, and forms that work once, for one user and one action."""

import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl

import trio
from starlette.datastructures import ImmutableMultiDict
from starlette.requests import ClientDisconnect, Request

USER = "bflnode.user"
"""The key of the logged-in `User` in a request's scope."""

FORM_LIFETIME_S = 3600
"""Time to read a long plan of analyses."""

MAX_FORMS = 256
"""Open forms of one user; the oldest expire first."""

MAX_FORM_BYTES = 1024 * 1024
"""The largest decision file, percent-encoded."""

MAX_FIELDS = 64

FORM_TIMEOUT_S = 30.0

Fields = ImmutableMultiDict[str, str]


class FormError(Exception):
    """A form that cannot be accepted; the message gives the next step."""


@dataclass(frozen=True, slots=True)
class User:
    """A logged-in steward.

    Attributes:
        session: the session's secret; empty for a user of the single sign-on, whose session the proxy keeps.
    """

    name: str
    session: str = ""

    @property
    def actor(self) -> str:
        """The user as the audit report names them."""
        return f"{self.name} ({'dashboard' if self.session else 'single sign-on'})"


@dataclass(frozen=True, slots=True)
class _Form:
    action: str
    shown: Any
    expires_s: float


class Forms:
    """The tokens of open forms. Each stands for what its page showed, which stays on the server."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._open: dict[User, dict[str, _Form]] = {}

    def issue(self, user: User, action: str, shown: Any = None, *, is_exclusive: bool = False) -> str:
        """A token for one POST to the path `action`. An exclusive form replaces the user's others for that path."""
        now_s = self._clock()
        current = {
            owner: {token: form for token, form in forms.items() if form.expires_s > now_s}
            for owner, forms in self._open.items()
        }
        self._open = {owner: forms for owner, forms in current.items() if forms}
        kept = [item for item in self._open.get(user, {}).items() if not (is_exclusive and item[1].action == action)]
        token = secrets.token_urlsafe(32)
        self._open[user] = dict([*kept, (token, _Form(action, shown, now_s + FORM_LIFETIME_S))][-MAX_FORMS:])
        return token

    def redeem(self, user: User, action: str, token: str) -> Any:
        """Use up a token and return what its page showed; raises `FormError`."""
        form = self._open.get(user, {}).pop(token, None)
        if form is None or form.action != action or form.expires_s <= self._clock():
            raise FormError(
                "this form has been sent before or has expired, so nothing was changed: open the page again"
            )
        return form.shown


async def read_fields(request: Request) -> Fields:
    """The fields of a URL-encoded form; raises `FormError`."""
    body = bytearray()
    try:
        with trio.fail_after(FORM_TIMEOUT_S):
            async for piece in request.stream():
                body += piece
                if len(body) > MAX_FORM_BYTES:
                    raise FormError("the form has more than 1 MiB: send less at a time")
        return ImmutableMultiDict(parse_qsl(body.decode("ascii"), errors="strict", max_num_fields=MAX_FIELDS))
    except trio.TooSlowError, ClientDisconnect, ValueError:
        raise FormError("the form did not arrive intact: open the page again") from None
