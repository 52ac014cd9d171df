"""Brings the settings that releases up to 0.12.0 stored to today's meaning.

Their defaults were automatic approval and no sandbox. A file that does not state these settings now gets the safe
defaults, except in a local testnet. Every reader applies the changes in memory, and only a starting node stores them:
a node of such a release may be running, and it reads its file again for each answer.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from .testnet_homes import has_public_data, read_testnet_file

REMOVED_SETTING = "local_metrics"
"""Was in `[rpc]`. Local metrics now always need the token."""

_LOOPBACK_PEER = re.compile(r"/(ip4/127\.[\d.]+|ip6/::1)/")

Changes = dict[str, dict[str, Any]]


def migration_changes(stored: Mapping[str, Any], root: Path, *, is_local_guest: bool = False) -> Changes:
    """The changes to a home's unvalidated settings, by section; None removes a setting.

    Args:
        stored: the content of its file.
        root: the home's folder.
        is_local_guest: whether the caller knows that the home has joined a local testnet, which it does not record.
    """
    rpc, tasks, training = (_section(stored, name) for name in ("rpc", "tasks", "training"))
    changes: Changes = {"rpc": {REMOVED_SETTING: None}} if REMOVED_SETTING in rpc else {}
    if "automatic" in tasks and "sandbox" in training:
        return changes
    options = _testnet_options(root)
    is_local = is_local_guest or (_is_detached_node(stored) if options is None else not options.get("address"))
    # An owner who listed requesters has chosen automatic approval for them, as the host of a reachable testnet has.
    if "automatic" not in tasks and (is_local or tasks.get("requesters")):
        changes["tasks"] = {"automatic": True}
    if "sandbox" not in training and (is_local or options is not None):
        changes["training"] = {"sandbox": not is_local}
        # A testnet of the Python API has default options, but no global test set.
        is_public = options is not None and has_public_data(options) and (root / "data" / "test.npz").exists()
        if is_public and "public_queries" not in rpc and rpc.get(REMOVED_SETTING) != "owner":
            changes.setdefault("rpc", {})["public_queries"] = True
    return changes


def migrated(stored: Mapping[str, Any], root: Path) -> dict[str, Any]:
    """A home's unvalidated settings with `migration_changes` applied."""
    result = dict(stored)
    for name, changes in migration_changes(stored, root).items():
        if isinstance(section := stored.get(name, {}), Mapping):  # validation refuses anything else
            result[name] = {key: value for key, value in {**section, **changes}.items() if value is not None}
    return result


def _section(stored: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    section = stored.get(name)
    return section if isinstance(section, Mapping) else {}


def _testnet_options(root: Path) -> Mapping[str, Any] | None:
    """The options of the testnet that has made a home, if the home lies in its folder."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        root = root.resolve()
        content = read_testnet_file(root.parent)
        if root.name in list(content["nodes"]):
            return dict(content["options"])
    return None


def _is_detached_node(stored: Mapping[str, Any]) -> bool:
    """Whether these are the settings of `testnet init` in a home that cannot see its testnet, as in a container.

    Such a node knows only loopback addresses, and has two settings that no other command writes.
    """
    p2p = _section(stored, "p2p")
    peers = p2p.get("persistent_peers")
    return (
        "control" in _section(stored, "training")
        and _section(stored, "storage").get("keep_rounds") == 0
        and p2p.get("host", "127.0.0.1") == "127.0.0.1"
        and p2p.keys().isdisjoint(("external_host", "bootstrap", "mdns"))
        and isinstance(peers, list)
        and all(_LOOPBACK_PEER.match(str(peer)) for peer in peers)
    )
