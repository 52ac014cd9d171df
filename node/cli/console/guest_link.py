"""The default home as a symbolic link to a testnet's guest, whose files are deleted with the testnet."""

import shlex
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from bflnode.node.config.default_home import DEFAULT_GUEST, DEFAULT_HOME

from .output import notify


def default_home() -> Path:
    """The default home's own path."""
    from bflnode.node.config.home import expanded

    return expanded(DEFAULT_HOME)


def linked_guest(path: Path) -> Path | None:
    """The guest's home to which `path` links, even if it is gone. Other links are the user's, and give None."""
    try:
        target = path.readlink()
    except OSError:
        return None
    return target if target.name == DEFAULT_GUEST and path == default_home() else None


def follow_link(path: Path) -> Path:
    """The real path of a linked guest, on which its node keeps running if the link changes. Removes a stale link."""
    guest = linked_guest(path)
    return guest if guest is not None and guest.exists() else release_link(path)


def release_link(path: Path) -> Path:
    """Return `path`, after freeing it for a new home if it links to a guest."""
    from bflnode.storage.errors import disk_errors

    if (guest := linked_guest(path)) is not None:
        with disk_errors(path, "removing the link to the testnet's guest"):
            path.unlink(missing_ok=True)
        if guest.exists():
            notify(f"Commands for the previous testnet's guest now need `--home {shlex.quote(str(guest))}`.")
            if (context := click.get_current_context(silent=True)) is not None:
                context.call_on_close(partial(_restore_link, path, guest))
    return path


def _restore_link(path: Path, guest: Path) -> None:
    """Give the default home back to the guest if the command has put nothing in its place."""
    with suppress(OSError):
        path.symlink_to(guest)
        notify("No home was made, so the testnet's guest stays the default home.")


def link_guest(guest: Path) -> None:
    """Make a guest the default home, which must be absent or another guest."""
    from bflnode.storage.errors import disk_errors

    if linked_guest(default_home()) != guest:
        with disk_errors(default_home(), "linking to the testnet's guest"):
            release_link(default_home()).symlink_to(guest)
