"""The migration of an earlier release's home when its node starts: the folder's mode, and the settings file."""

import logging
import os
from contextlib import suppress

from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.migration import REMOVED_SETTING, Changes, migration_changes
from bflnode.node.config.settings import change_settings, stored_settings
from bflnode.node.keys.home_access import close_top_folder
from bflnode.storage.home_lock import running_pid

from .folder import load_testnet

_log = logging.getLogger(__name__)


def upgrade_home(home: Home) -> None:
    """Close a home to other users, and store its migrated settings unless a node already runs on it.

    A local testnet's first node also keeps its guests working, which cannot tell that they are guests. They may be
    running, so they only get the values that were their release's defaults.
    """
    close_top_folder(home.root)
    if running_pid(home.root) is not None:
        return
    changes = migration_changes(stored_settings(home), home.root)
    if not _store(home, changes) and REMOVED_SETTING in changes.get("rpc", {}):
        _log.warning("rpc.%s has no effect: remove it from %s", REMOVED_SETTING, home.configuration_file)
    for guest in _local_guests(home):
        with suppress(HomeError):  # the guest's own start reports a damaged file
            changes = migration_changes(stored_settings(guest), guest.root, is_local_guest=True)
            _store(guest, {name: section for name, section in changes.items() if name != "rpc"})


def _local_guests(home: Home) -> list[Home]:
    if not home.is_in_testnet():
        return []
    root = home.root.resolve()
    try:
        testnet = load_testnet(root.parent)
    except HomeError:  # `share_of_cores` has reported it
        return []
    is_first = testnet.nodes[:1] == (root.name,)
    return list(testnet.guests.values()) if is_first and not testnet.options.address else []


def _store(home: Home, changes: Changes) -> bool:
    """Whether the changes were written. A read-only or linked file is managed elsewhere, and is read as migrated."""
    file = home.configuration_file
    if not changes or file.is_symlink() or not os.access(file, os.W_OK):
        return False
    try:
        change_settings(home, changes)
    except OSError:  # such as a file that is mounted into a container
        return False
    return True
