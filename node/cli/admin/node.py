"""The verbs of one node's life: start, stop, status, health."""

import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.addresses import change_address, request_dial_back, warn_of_lost_address
from bflnode.node.cli.console.members import labels_of, show_unsigned, task_labels
from bflnode.node.cli.console.options import (
    NOT_READY,
    UNREACHABLE,
    CommandError,
    FiniteRange,
    examples,
    full_option,
    home_option,
    reading,
    reading_options,
    rpc_token_file,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, facts, notify, paragraph, printable
from bflnode.node.config.account_labels import with_names
from bflnode.node.support.wait_notices import long_step

from .new_home import JoinRequest, flag, warn_of_hold
from .start_join import (
    RoundFormatter,
    announce_guest,
    announce_joining,
    data_options,
    home_for_joining,
    join_network,
    join_options,
)

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, site_model_types
    from bflnode.node.config.home import Home
    from bflnode.node.daemon import Started
    from bflnode.node.queries.reader import Reader, RunningNode
    from bflnode.storage.known_process import KnownProcess

START_DEADLINE_S = 180.0
"""Loading takes two seconds alone and many times as long where a whole network starts on two cores."""

POLL_S = 0.1

LOG_LINES = 3
"""Lines of the log in the message about a node that did not start."""

FIRST_STEPS = """\
To try bflnode on this machine:
  bflnode testnet up
  bflnode start --join testnet
To join a consortium, or to found one:
  bflnode start --join INVITATION --data FILE
  bflnode found --name NAME --address HOST --data FILE --start"""


@click.command(
    epilog=examples(
        "bflnode start --join testnet",
        "bflnode start --join INVITATION --data patients.csv",
        "bflnode start --address 192.0.2.8",
        "bflnode start --home node0",
        "bflnode start --peer /ip4/192.0.2.7/tcp/26656/p2p/12D3KooW…",
        "bflnode start --background",
        "bflnode start --state-sync 12000:5f0c… --peer /ip4/192.0.2.7/tcp/26656/p2p/12D3KooW…",
    )
)
@home_option
@join_options
@click.option(
    "--peer",
    "peers",
    multiple=True,
    metavar="MULTIADDR",
    help="Persistent peer to connect to, in addition to the configured ones; repeatable.",
)
@click.option(
    "--bootstrap",
    multiple=True,
    metavar="MULTIADDR",
    help="Bootstrap peer, dialled while the node has no peers; repeatable.",
)
@click.option("--mdns", is_flag=True, help="Discover nodes of the same chain on the local network with mDNS.")
@click.option("--port", type=click.IntRange(0, 65535), help="Port for peer connections; 0 picks a free port.")
@click.option("--rpc-port", type=click.IntRange(0, 65535), help="Port for JSON-RPC; 0 picks a free port.")
@click.option(
    "--log-level", type=click.Choice(["debug", "info", "warning", "error"]), help="Minimum severity of logged messages."
)
@click.option(
    "--state-sync",
    metavar="HEIGHT:HASH",
    help="Trusted block for state sync. A node without a chain starts from a peer's snapshot; a node with an outdated "
    "chain syncs up to this block.",
)
@click.option(
    "--state-sync-peer",
    "--state-sync-peers",
    "state_sync_peers",
    multiple=True,
    metavar="MULTIADDR",
    help="Additional peer to request snapshots from; repeatable.",
)
@click.option(
    "--background/--foreground",
    "--detach/--attach",
    "background",
    help="Run in the background, and return once the node is up. Default: foreground.",
)
@data_options
def start(
    home: "Home",
    peers: tuple[str, ...],
    port: int | None,
    rpc_port: int | None,
    log_level: str | None,
    state_sync: str | None,
    state_sync_peers: tuple[str, ...],
    bootstrap: tuple[str, ...],
    mdns: bool,
    background: bool,
    join: str | None = None,
    **joining: Any,
) -> None:
    """Start the node, or join a network with a new one.

    The node connects to the network, trains, votes and serves JSON-RPC. Ctrl-C or SIGTERM shuts it down cleanly. In a
    terminal, or with --join, it prints only warnings and a line per learning round; --log-level info shows more, and
    `bflnode logs` has every line.

    Flags override BFLNODE_* environment variables (such as BFLNODE_P2P__PORT), which override config/config.toml in the
    home.
    """
    from bflnode.storage.home_lock import HomeLock

    address = joining.get("address")
    if join is None:
        if joining.get("host") and not address:
            raise click.UsageError("--host is stored with an address: give --address or --join too.")
        if unused := next((name for name, value in joining.items() if value and name not in ("address", "host")), None):
            raise click.UsageError(f"{flag(unused)} is for a new home: give --join too, or leave it out.")
        if not home.genesis_file.exists() and not home.network_file.exists():
            click.echo(FIRST_STEPS)
        home.require()
    else:
        home = home_for_joining(home, join)
        announce_joining(home, join)
        if home.genesis_file.exists():
            address = None  # a service repeats its first command, which must not undo a later change of address
    running = _running_node(home) if home.genesis_file.exists() else None
    if running is not None:
        another = "" if join is None else "; to join with another node, add --home NEW-FOLDER"
        another += "; to change its address, run `bflnode stop` first" if address else ""
        raise CommandError(f"a node already runs on {home.root}: process {running.pid}, RPC {running.rpc}{another}")
    if home.genesis_file.exists():
        warn_of_hold(home)
    next_steps: list[str] = []
    if join is not None:
        logging.basicConfig(format="%(message)s")  # otherwise py-libp2p's first log call sets Python's raw format
        request = JoinRequest.from_options(join, {**joining, "port": port, "rpc_port": rpc_port})
        next_steps = join_network(home, request)
    if address:
        change_address(home, address, joining.get("host"), port)
    warn_of_lost_address(home, is_confirmed=bool(address) and join is None)
    if (address or join) and home.invitation_file.exists():
        request_dial_back(home)
    chosen = StartOptions(peers, port, rpc_port, log_level, state_sync, state_sync_peers, bootstrap, mdns)
    if background:
        if join is not None:
            paragraph("Starting the node in the background.")
        _announce_background(home, _start_in_background(home, chosen), next_steps)
        return
    with HomeLock(home.root, is_node=True):  # so that `stop` finds it while it loads; then the node takes the lock
        home.address_file.unlink(missing_ok=True)  # a killed node's, with a process id that may be ours
        from bflnode.node.daemon import run_until_stopped
        from bflnode.node.p2p.network import TransportError

    flags = _flags(home, chosen)
    is_shown = _show_rounds(home, log_level) if join is not None or sys.stdout.isatty() else None
    announce = _announce if join is None else partial(announce_guest, next_steps=next_steps)
    try:
        run_until_stopped(home, flags, announce, is_shown)
    except TransportError as error:
        raise CommandError(str(error)) from error
    if join is not None:
        click.echo("The node has stopped. The same command starts it again.", err=True)


def _running_node(home: "Home") -> "RunningNode | None":
    """The node that runs on a home already, after waiting for any other command that holds its lock."""
    from bflnode.node.queries.reader import find_running
    from bflnode.storage.home_lock import COMMAND_PATIENCE_S, is_node, running_pid

    pid = running_pid(home.root)
    if pid is None or is_node(home.root, pid) or _found(home):
        return find_running(home, to_ask=False)
    paragraph(f"Waiting for another command (process {pid}) that uses {home.root}.")
    return find_running(home, patience_s=COMMAND_PATIENCE_S, to_ask=False)


@dataclass(frozen=True, slots=True)
class StartOptions:
    """What `start` was given beyond the settings."""

    peers: tuple[str, ...]
    port: int | None
    rpc_port: int | None
    log_level: str | None
    state_sync: str | None
    state_sync_peers: tuple[str, ...]
    bootstrap: tuple[str, ...]
    mdns: bool

    def arguments(self) -> list[str]:
        """The same as arguments of another `start`."""
        given = [
            *(("--peer", peer) for peer in self.peers),
            ("--port", self.port),
            ("--rpc-port", self.rpc_port),
            ("--log-level", self.log_level),
            ("--state-sync", self.state_sync),
            *(("--state-sync-peer", peer) for peer in self.state_sync_peers),
            *(("--bootstrap", address) for address in self.bootstrap),
        ]
        options = [part for name, value in given if value is not None for part in (name, str(value))]
        return [*options, "--mdns"] if self.mdns else options


def _flags(home: "Home", chosen: StartOptions) -> dict[str, Any]:
    """Settings from flags: the peers are added to those of the file."""
    from bflnode.node.config.settings import load_configuration

    p2p: dict[str, Any] = {}
    if chosen.peers:
        p2p["persistent_peers"] = (*load_configuration(home).p2p.persistent_peers, *chosen.peers)
    if chosen.bootstrap:
        p2p["bootstrap"] = (*load_configuration(home).p2p.bootstrap, *chosen.bootstrap)
    if chosen.mdns:
        p2p["mdns"] = True
    if chosen.port is not None:
        p2p["port"] = chosen.port
    sync: dict[str, Any] = {}
    if chosen.state_sync is not None:
        sync["state_sync"] = chosen.state_sync
    if chosen.state_sync_peers:
        sync["state_sync_peers"] = (*load_configuration(home).sync.state_sync_peers, *chosen.state_sync_peers)
    flags: dict[str, Any] = {name: section for name, section in (("p2p", p2p), ("sync", sync)) if section}
    if chosen.rpc_port is not None:
        flags["rpc"] = {"port": chosen.rpc_port}
    if chosen.log_level is not None:
        flags["log_level"] = chosen.log_level
    return flags


def _show_rounds(home: "Home", log_level: str | None) -> Callable[[logging.LogRecord], bool]:
    """Print a line per learning round. Returns the filter for other lines: only warnings, unless a level is set."""
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.runtime.health.round_log import ROUND_LOGGER

    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(RoundFormatter())
    ROUND_LOGGER.addHandler(handler)
    ROUND_LOGGER.setLevel(logging.INFO)
    is_set = log_level is not None or "log_level" in load_configuration(home).model_fields_set
    return lambda record: record.name != ROUND_LOGGER.name and (is_set or record.levelno >= logging.WARNING)


def _announce(started: "Started") -> None:
    click.echo(f"node {printable(started.name)} is up (process {os.getpid()})")
    facts(
        [
            ("  node id", started.node_id),
            ("  account", started.account),
            *(("  listening", address) for address in started.addresses),
            ("  RPC", started.rpc),
            ("  chain", started.chain_id),
            ("  height", started.height),
            ("  peers", f"{started.peers} connected, looking for more"),
        ]
    )
    sys.stdout.flush()


def _announce_background(home: "Home", running: "RunningNode", next_steps: Sequence[str]) -> None:
    """A node that joins has next steps, and needs no id or listening addresses."""
    ids = [("node id", running.node_id), *(("listening", address) for address in running.addresses)]
    facts([("process", running.pid), *([] if next_steps else ids), ("RPC", running.rpc), ("log", home.log_file)])
    for step in next_steps:
        paragraph(step)


def _start_in_background(home: "Home", chosen: StartOptions) -> "RunningNode":
    from bflnode.node.support.private_files import make_private_folder, warn_of_open_disks
    from bflnode.storage.errors import disk_errors

    warn_of_open_disks(home.private)
    options = chosen.arguments()
    with disk_errors(home.log_file, "opening the node's log"):
        make_private_folder(home.run)
        file = home.log_file.open("ab")
    with file as log:
        log_start = log.tell()
        # -P: started from a checkout's root, the folders there must not be taken for packages.
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "bflnode.node.cli", "start", "--home", str(home.root.absolute()), *options],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        with long_step(notify, f"waiting for the node to start (log: {home.log_file})"):
            return _wait_until_up(home, process, log_start)
    except KeyboardInterrupt:  # a session of its own doesn't hear of it
        process.terminate()
        raise


def _wait_until_up(home: "Home", process: subprocess.Popen[bytes], log_start: int) -> "RunningNode":
    """Return the node once it is up, or say why it is not; what it has logged begins at `log_start`."""
    deadline, warned = time.monotonic() + START_DEADLINE_S, set[str]()
    while time.monotonic() < deadline:
        if process.poll() is not None:
            with home.log_file.open(encoding="utf-8", errors="replace") as file:
                file.seek(log_start)
                lines = file.read().strip().splitlines()
            why = (
                " / ".join(line.removeprefix("bflnode: ") for line in lines[-LOG_LINES:])
                or f"exit code {process.returncode}"
            )
            raise CommandError(f"the node did not start: {why} (log: {home.log_file})")
        running = _found(home)
        for warning in _logged_warnings(home, log_start):
            if warning not in warned:
                warned.add(warning)
                click.echo(f"? {printable(warning)}", err=True)
        if running is not None and running.pid == process.pid:
            return running
        time.sleep(POLL_S)
    message = (
        f"the node did not come up within {START_DEADLINE_S:g} s; process {process.pid} is still running, log: "
        f"{home.log_file}"
    )
    raise CommandError(message, NOT_READY)


def _logged_warnings(home: "Home", log_start: int) -> list[str]:
    """The node's warnings since then, such as why it finds no state to start from."""
    with home.log_file.open(encoding="utf-8", errors="replace") as file:
        file.seek(log_start)
        warnings = [line for line in file if " WARNING " in line and line.endswith("\n")]
    return [line.split(": ", 1)[-1].strip() for line in warnings]


def _found(home: "Home") -> "RunningNode | None":
    """The running node, or None while it starts."""
    from bflnode.node.api.errors import UnreachableError
    from bflnode.node.queries.reader import find_running

    try:
        return find_running(home, patience_s=0, to_ask=False)
    except UnreachableError:
        return None


@click.command(epilog=examples("bflnode stop", "bflnode stop --home node0 --timeout 60"))
@home_option
@click.option(
    "--timeout", default=30.0, show_default=True, type=FiniteRange(min=0), help="Seconds to wait for the node to exit."
)
def stop(home: "Home", timeout: float) -> None:
    """Shut down the running node and wait until it exits."""
    from bflnode.node.queries.reader import find_node

    process = find_node(home.require())
    if process is None:
        raise CommandError(f"no node runs on {home.root}", UNREACHABLE)
    with process, long_step(notify, f"waiting for the node to exit (process {process.pid})"):
        _end_process(process, timeout)
    click.echo(f"the node on {home.root} has stopped (process {process.pid})")


def _end_process(process: "KnownProcess", timeout_s: float) -> None:
    """Send SIGTERM and wait for the end."""
    process.signal(signal.SIGTERM)
    if not process.wait(timeout_s):
        raise CommandError(
            f"process {process.pid} is still running after {timeout_s:g} s: try again, or `kill -9 {process.pid}`"
        )


@click.command(epilog=examples("bflnode status", "bflnode status --full", "bflnode status --home node0 --json"))
@reading_options
@full_option
def status(home: "Home", as_json: bool, is_full: bool = False) -> None:
    """Show the status of the node and its chain.

    Includes the balance, height, block store, peers, learning round, training device and privacy budget. --full adds
    the ids, the RPC and listening addresses, and how aggregations are verified.
    """
    with reading(home) as reader:
        answer = reader.status()
        chain = reader.decisions() if not (as_json or rpc_url()) and home.sent_decisions.exists() else None
        emit(answer, as_json, lambda _: _render_status(answer, home, reader, is_full=is_full))
    if chain is not None:
        show_unsigned(home, chain)


def _last_verdict(answer: "chain_types.Status", reader: "Reader") -> "site_model_types.Verdict | None":
    from bflnode.node.api.errors import QuestionError

    if not (entry := answer["accuracy"]):
        return None
    try:
        site = reader.model(task=entry["task"]).get("site")
    except QuestionError:  # a task without a model, or one that is not on this chain
        return None
    return None if site is None else site.get("verdict")


def _render_status(answer: "chain_types.Status", home: "Home", reader: "Reader", *, is_full: bool) -> None:
    from bflnode.node.cli.console.status_text import StatusText
    from bflnode.node.cli.datasets.approval import pending_facts
    from bflnode.node.runtime.health.disk_use import files_below

    is_local, label = rpc_url() is None, labels_of(reader)
    text = StatusText(
        answer=answer,
        label=label,
        advice=with_names(answer["advice"], label.names),
        titles=task_labels(reader) if answer["accuracy"] else {},
        peers=_peer_accounts(reader) if answer["peers"] else [],
        store_bytes=sum(file.st_size for _, file in files_below(home.chain)) if is_local else None,
        is_full=is_full,
        verdict=_last_verdict(answer, reader),
    )
    local = [*_hold_facts(home), *_label_facts(home)] if is_local else []
    facts([*text.facts(), *local, *pending_facts(home, answer)])
    if not is_full:
        scores = "; `bflnode model` has scores and advice" * bool(answer["accuracy"])
        paragraph(f"--full adds the ids and addresses{scores}.")


def _peer_accounts(reader: "Reader") -> list[str]:
    from bflnode.node.api.errors import RpcError

    try:
        return [peer["account"] for peer in reader.net_info()["peers"]]
    except RpcError:  # a node may show its peers to its owner only
        return []


def _label_facts(home: "Home") -> list[tuple[str, str]]:
    """Read from the home, because the node's status also goes to others than the owner."""
    if not any(home.own_models.glob("*.labels")):  # spares most nodes the slow imports
        return []
    from bflnode.node.config.home import HomeError
    from bflnode.node.findings.label_warnings import active_warnings
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.storage.errors import StorageError

    try:
        names = ", ".join(dict.fromkeys(warning.dataset for _, warning in active_warnings(DatasetStore.of(home))))
    except HomeError, StorageError, OSError:  # another user's home, or damage that `doctor` reports
        return []
    return [("labels", f"may be wrong in {names}: see `bflnode data labels`")] if names else []


def _hold_facts(home: "Home") -> list[tuple[str, str]]:
    if not home.may_be_rebuilt():
        return []
    from bflnode.node.config.home import HomeError
    from bflnode.node.privacy.datasets.rebuilt_home import hold_facts, rebuilt_notes

    try:
        return hold_facts(rebuilt_notes(home))
    except HomeError as error:
        return [("on hold", str(error))]


@click.command(epilog=examples("bflnode health && echo ready", "bflnode health --json"))
@reading_options
def health(home: "Home", as_json: bool) -> None:
    """Check whether the node is ready.

    Exit code 0 if the node is ready, 5 if it is not, 3 if it is unreachable. Warnings, such as a cancelled task, go to
    standard error and do not change the exit code.
    """
    from bflnode.node.api.client import RpcClient
    from bflnode.node.api.token import token_for_url
    from bflnode.node.queries.reader import client_at, find_running

    if (url := rpc_url()) is not None:
        client = RpcClient(url, token_for_url(rpc_token_file()))
    elif (running := find_running(home.require(), patience_s=0)) is not None:
        client = client_at(home, running.rpc)
    else:
        raise CommandError(f"no node runs on {home.root}: {_how_to_start(home)}", UNREACHABLE)
    with client:
        answer = client.health()
    reasons = _with_known_names("\n".join(_each_remedy_once(answer["reasons"], answer.get("findings", ()))), home)
    emit(answer, as_json, lambda found: click.echo("ready" if found["ready"] else reasons))
    warnings = [] if as_json else answer.get("warnings", [])
    lines = [": ".join(filter(None, ("warning", one["text"], one["remedy"]))) for one in warnings]
    for text in _each_remedy_once(lines, warnings):
        click.echo(_with_known_names(text, home), err=True)
    if not answer["ready"]:
        raise CommandError("the node is not ready", NOT_READY)


def _each_remedy_once(lines: Sequence[str], findings: "Sequence[chain_types.Finding]") -> list[str]:
    """The findings' lines, grouped by remedy. Only a group's first line keeps it. An old node sends no findings."""
    groups: dict[str, list[str]] = {}
    for line, finding in zip_longest(lines, findings[: len(lines)]):
        remedy = finding["remedy"] if finding else ""
        group = groups.setdefault(remedy or line, [])
        group.append(line.replace(f": {remedy}", " (same remedy as above)") if group and remedy else line)
    return [line for group in groups.values() for line in group]


def _with_known_names(text: str, home: "Home") -> str:
    """Name the accounts in a text. A ready node's text is empty, so a health probe does not load the names."""
    if not text:
        return text
    from bflnode.node.config.account_names import known_names

    return with_names(text, known_names(home))


def _how_to_start(home: "Home") -> str:
    """What to do where no node runs. One that stopped since its disk was full could write no line about it."""
    from bflnode.node.runtime.health.findings import NEARLY_FULL_BYTES
    from bflnode.storage.errors import free_bytes

    if (free := free_bytes(home.root)) >= NEARLY_FULL_BYTES:
        return home.how_to_start
    return (
        f"only {free / 1e6:.0f} MB of disk are free there; free some space (`bflnode chain prune --home "
        f"{home.root}`), then {home.how_to_start}"
    )
