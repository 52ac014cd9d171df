"""The name under which the audit report records an action: a dashboard user, or else the operating system's user."""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_ACTOR: ContextVar[str] = ContextVar("actor", default="")


def system_user() -> str:
    """This process's user. The name from `sudo` is the environment's claim, so it only accompanies the real one."""
    try:
        name = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:  # a container's user may have no name
        name = f"uid {os.getuid()}"
    caller = os.environ.get("SUDO_USER", name)
    return (name if caller == name else f"{caller} as {name}").encode(errors="replace").decode()


def current_actor() -> str:
    """The user who acts in this context, and how."""
    return _ACTOR.get() or f"{system_user()} (command)"


@contextmanager
def acting_as(actor: str) -> Iterator[None]:
    """Attribute the actions in this context to a user."""
    token = _ACTOR.set(actor)
    try:
        yield
    finally:
        _ACTOR.reset(token)
