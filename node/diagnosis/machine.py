"""The checks of `doctor` that need no network: limits, disk, file permissions, torch, datasets and the signer."""

import os
import re
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from bflnode.node.config.home import Home, HomeError, expanded
from bflnode.node.config.proxy import choose_proxy
from bflnode.node.config.settings import Configuration, shard_path
from bflnode.node.keys.keystore import PASSPHRASE_FILE_VARIABLE
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.notifications.delivery import DeliveryError, Sender
from bflnode.node.notifications.outbox import read_outbox
from bflnode.node.p2p.transport.tunnel import describe_proxy
from bflnode.node.privacy.datasets.rebuilt_home import ON_HOLD, is_on_hold
from bflnode.node.runtime.health.findings import NEARLY_FULL_BYTES
from bflnode.node.support.formatting import split_credentials
from bflnode.node.support.private_files import NO_PERMISSIONS, is_on_open_disk, is_open_to_all
from bflnode.storage.errors import UNLIMITED_BYTES, StorageError, free_bytes
from bflnode.storage.home_lock import find_holder, running_pid

from .checks import THIS_NODE, Check, CheckResult, InspectedNode, failed, ok, warning
from .congestion import congestion_checks
from .data_faults import data_faults, recipe_access
from .devices import device_checks
from .packages import torch_checks
from .stored_copies import stored_copy_checks

FREE_DISK_WARNING_BYTES = 2 * 1024**3
"""A gigabyte is a few rounds of large models."""

FREE_DISK_FAILED_BYTES = NEARLY_FULL_BYTES

FILES_BESIDE_CONNECTIONS = 256
"""Files that a node has open beside its connections: LevelDB's tables, logs, the trainer's."""


def machine_checks(node: InspectedNode) -> list[Check]:
    """Run all of these checks."""
    state = "runs" if node.running is not None else "is stopped: doctor dials its peers with the node's identity"
    return [
        ok("node", THIS_NODE, f"it {state}"),
        _files_check(node),
        *_proxy_checks(node.configuration),
        *congestion_checks(),
        *_notification_checks(node),
        _disk_check(node.home),
        private_data_check(node.home, node.configuration),
        *torch_checks(node),
        *device_checks(node),
        *(warning(fault.kind, THIS_NODE, fault.text, fault.advice) for fault in data_faults(node.home)),
        *_hold_checks(node.home),
        *(ok("sandbox", THIS_NODE, text) for text in recipe_access(node.home)),
        *(_signer_checks(node.home) if node.running is None else ()),
        *(stored_copy_checks(node) if node.running is None else ()),
    ]


def _signer_checks(home: Home) -> Iterator[Check]:
    """Whether a stopped node would find its signer, where it has one; a running one says it itself."""
    key = home.load_remote_key()
    if key is None:
        return
    try:
        key.look()
        yield ok("signer", THIS_NODE, f"its signer answers at {key.path}")
    except SignerError as error:
        text, _, advice = str(error).rpartition(": ")
        yield failed("signer", THIS_NODE, text, advice)


def _proxy_checks(configuration: Configuration) -> Iterator[Check]:
    try:
        if proxy := choose_proxy(configuration.p2p.proxy):
            yield ok("proxy", THIS_NODE, describe_proxy(proxy))
    except ValueError as error:
        yield warning("proxy", THIS_NODE, str(error), 'set p2p.proxy to an HTTP proxy, or to "none"')


def _notification_checks(node: InspectedNode) -> Iterator[Check]:
    """Sends nothing. A running node reports its failed deliveries among its warnings."""
    sender, faults = Sender(node.home, node.configuration, ""), read_outbox(node.home).faults
    for receiver in node.configuration.notifications.receivers:
        try:
            sender.check_files(receiver)
        except DeliveryError as error:
            yield warning("notifications", THIS_NODE, error.text, error.advice)
            continue
        if receiver not in faults:
            text = f"they go to {sender.describe(receiver)}; `bflnode notifications test` sends one"
            yield ok("notifications", THIS_NODE, text)
        elif node.running is None:
            yield warning("notifications", THIS_NODE, *faults[receiver])


def _files_check(node: InspectedNode) -> Check:
    """Whether the system lets the node open as many files as it may have connections."""
    running = node.running
    limits = _running_node_file_limits(node.home) if running else resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 2 * (running["max_peers"] if running else node.configuration.p2p.max_peers) + FILES_BESIDE_CONNECTIONS
    if limits is None:
        advice = f"make sure that it is at least {wanted}, or run doctor as the node's user and in its container"
        return warning("open-files", THIS_NODE, "the running node's open file limit cannot be read", advice)
    allowed, most = limits
    if allowed == resource.RLIM_INFINITY or allowed >= wanted:
        return ok("open-files", THIS_NODE, f"the open file limit is {allowed}, and {wanted} are enough")
    advice = (
        f"`ulimit -n {wanted}` before starting it (maximum {most}), LimitNOFILE= in systemd, or lower p2p.max_peers"
    )
    return failed("open-files", THIS_NODE, f"only {allowed} files may be open, but the node may need {wanted}", advice)


def _disk_check(home: Home) -> Check:
    free = free_bytes(home.root)
    if free == UNLIMITED_BYTES:
        return ok("disk", THIS_NODE, f"the disk of {home.root} reports no size limit")
    text = f"{free / 1e9:.1f} GB are free on the disk of {home.root}"
    if free < FREE_DISK_FAILED_BYTES:
        return failed(
            "disk",
            THIS_NODE,
            text,
            "free disk space, for instance with `bflnode chain prune`: a node that cannot write stops",
        )
    if free < FREE_DISK_WARNING_BYTES:
        return warning("disk", THIS_NODE, text, "free disk space, or set storage.blob_quota")
    return ok("disk", THIS_NODE, text)


def _running_node_file_limits(home: Home) -> tuple[int, int] | None:
    """The soft and the hard limit; None if the process is not visible from here."""
    with suppress(OSError, StorageError):
        pid = running_pid(home.root)
        process = None if pid is None else find_holder(home.root, pid)
        limits = "" if process is None else (process.folder() / "limits").read_text(encoding="ascii")
        if found := re.search(r"Max open files +(\d+) +(\d+)", limits):
            return int(found[1]), int(found[2])
    return None


def private_data_check(home: Home, configuration: Configuration) -> Check:
    """Whether other users of this machine can read keys, data or models; the own data may be outside the home."""
    private = dict.fromkeys((*home.private, shard_path(home, configuration)))
    credentials, _ = split_credentials(configuration.p2p.proxy)
    settings = configuration.notifications
    with suppress(HomeError):
        files = (settings.webhook_token_file, settings.mail_password_file)
        private |= dict.fromkeys(home.root / expanded(name) for name in files if name)
    with suppress(OSError):
        content = home.configuration_file.read_bytes()
        if any(secret and secret.encode() in content for secret in (credentials, settings.webhook_url)):
            private[home.configuration_file] = None
    if passphrase_file := os.environ.get(PASSPHRASE_FILE_VARIABLE):
        private[Path(passphrase_file)] = None
    if exposed := " ".join(str(path) for path in private if is_on_open_disk(path)):
        text = f"other users may be able to read and change {exposed}: the disk {NO_PERMISSIONS}"
        advice = "unless this is a throw-away trial, move them to another disk, and run `chmod -R go=` on them there"
        return warning("private-files", THIS_NODE, text, advice)
    found = " ".join(str(path) for path in private if is_open_to_all(path))
    if not found:
        return Check(
            "private-files", THIS_NODE, CheckResult.OK, "only this user, or a group, can read its data and keys"
        )
    text = f"every user of this machine can read {found}"
    return warning("private-files", THIS_NODE, text, f"`chmod go= {found}`")


def _hold_checks(home: Home) -> Iterator[Check]:
    """A warning if a rebuilt home waits for its owner."""
    try:
        if home.genesis_file.exists() and is_on_hold(home):
            yield warning("safeguards", THIS_NODE, *ON_HOLD.partition(": ")[::2])
    except HomeError as error:
        yield warning("safeguards", THIS_NODE, "the home's safeguards cannot be checked", str(error))
