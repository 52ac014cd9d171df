"""Single-use login codes, passed from `bflnode page` to the node through the home: write access to it is the proof.

The RPC token is no such proof, because monitoring systems get copies of it. A file is named by its code's hash.
"""

import html
import secrets
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.privacy.actors import system_user
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

LINK_LIFETIME_S = 300
"""Long enough to copy the link to another machine."""


def reset_codes(home: Home) -> None:
    """Delete the codes of an earlier run. The folder tells `bflnode page` that this version has a login."""
    with disk_errors(home.logins, "preparing the dashboard's logins"):
        home.logins.mkdir(mode=0o700, exist_ok=True)
        for path in home.logins.iterdir():
            path.unlink(missing_ok=True)


def create_code(home: Home) -> str:
    """A new code for this process's user."""
    code = secrets.token_urlsafe(32)
    with disk_errors(home.logins, "creating a login link"):
        for path in home.logins.iterdir():
            with suppress(FileNotFoundError):
                if _has_expired(path):
                    path.unlink()
        write_durably(_path(home, code), system_user().encode(), mode=KEY_MODE)
    return code


def write_redirect(home: Home, link: str) -> Path:
    """A private page that leads a browser to a login link. Every user can read a browser's arguments."""
    path = home.logins.absolute() / f"{secrets.token_hex(8)}.html"  # deleted with the expired codes
    target = html.escape(link)
    page = f'<!doctype html><meta http-equiv="refresh" content="0;url={target}"><a href="{target}">Log in</a>\n'
    with disk_errors(path, "creating a login link"):
        write_durably(path, page.encode(), mode=KEY_MODE)
    return path


def redeem_code(home: Home, code: str) -> str | None:
    """Use up a code, and return its user; None if it is unknown, used or expired."""
    path = _path(home, code)
    try:
        user, has_expired = path.read_text("utf-8", errors="replace"), _has_expired(path)
        path.unlink()  # succeeds for only one caller
    except OSError:
        return None
    return None if has_expired else user


def _path(home: Home, code: str) -> Path:
    return home.logins / sha256(code.encode(errors="replace")).hexdigest()


def _has_expired(path: Path) -> bool:
    return time.time() - path.stat().st_mtime > LINK_LIFETIME_S
