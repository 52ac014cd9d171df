"""`start --join`: makes the home of a node that joins a testnet by its folder, or any network by invitation."""

import logging
import os
import shlex
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.guest_link import default_home, link_guest, linked_guest, release_link
from bflnode.node.cli.console.options import CommandError, Function, asking
from bflnode.node.cli.console.output import notify, paragraph, reading_bar, terminal_width
from bflnode.node.cli.console.terminal import wrap_words
from bflnode.node.cli.datasets.data_source import source_options
from bflnode.node.cli.datasets.data_tables import offer_options
from bflnode.node.config.default_home import DEFAULT_GUEST, DEFAULT_TESTNET
from bflnode.node.support.wait_notices import long_step

from .invitation import join_by_invitation
from .new_home import JoinRequest, describe_home, host_only, note_existing_home, show_home, show_home_terms
from .testnet_guests import await_admission

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.daemon import Started

MAX_REPLAYED_BLOCKS = 300
"""A guest executes this many blocks in seconds. It joins a longer live chain by state sync."""

_OPTIONS = (
    click.option(
        "--join",
        metavar="TESTNET|INVITATION",
        help="Create the home and join a network first: a local testnet's folder, or an invitation "
        "(its text, its file, or - for standard input).",
    ),
    click.option(
        "--data",
        metavar="PATH|KIND[:PATH]",
        help="With --join: your dataset, such as a table or an image folder. Default in a testnet: a spare shard.",
    ),
    click.option("--name", help="With --join: the node's name in a testnet; default: guest1, guest2 and so on."),
    click.option(
        "--address",
        callback=host_only,
        help="IP address or host name at which peers dial this node, or none for outbound connections only. A "
        "validator should have one. It is stored, with --host and --port: when it changes, give it without --join.",
    ),
    click.option(
        "--host",
        callback=host_only,
        help="With --join or --address: interface to listen on (default 127.0.0.1, or all with --address).",
    ),
    click.option("--yes", is_flag=True, help="With --join: accept the network's terms without a prompt."),
)


def join_options(function: Function) -> Function:
    """`--join`, and the options that describe the new node."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def data_options(function: Function) -> Function:
    """The options named in `DATA_OPTIONS`."""
    classes = click.option(
        "--classes", metavar="NAME,NAME", help="All class names of the task, in its order, if --data lacks some."
    )
    return classes(source_options(offer_options(function)))


class RoundFormatter(logging.Formatter):
    """Wraps the round lines of a node in a terminal."""

    def format(self, record: logging.LogRecord) -> str:
        """The message alone."""
        width = terminal_width(sys.stdout)
        return record.getMessage() if width is None else wrap_words("", record.getMessage(), width)


def announce_guest(started: "Started", next_steps: Sequence[str] = ()) -> None:
    """A node that joins needs no ids or addresses; `bflnode status --full` has them."""
    for line in (f"node {started.name} is up (process {os.getpid()}), RPC {started.rpc}", *next_steps):
        paragraph(line)


def announce_joining(home: "Home", target: str) -> None:
    """Print a first line before the slow imports and requests, which can take a minute on a busy machine."""
    if _testnet_folder(target) is None and not home.genesis_file.exists():
        paragraph("Reading the invitation, and asking the inviting node for the network's terms.")


def home_for_joining(home: "Home", target: str) -> "Home":
    """Without `--home`, a guest lives in its testnet's folder, and a consortium's member takes the default home."""
    from bflnode.node.config.home import Home

    if not _may_link_default_home():
        return home
    folder = _testnet_folder(target)
    return Home(release_link(default_home()) if folder is None else folder.resolve() / DEFAULT_GUEST)


def _may_link_default_home() -> bool:
    """Whether the command names no home, and the default home is absent or a link to a guest."""
    context = click.get_current_context(silent=True)
    if context is None or context.get_parameter_source("home") is not ParameterSource.DEFAULT:
        return False
    return linked_guest(default_home()) is not None or not os.path.lexists(default_home())


def _testnet_folder(target: str) -> Path | None:
    """None for an invitation."""
    try:
        folder = Path(target).expanduser()
        return folder if target and (folder.name == DEFAULT_TESTNET or folder.is_dir()) else None
    except OSError, RuntimeError:  # an invitation's text is too long for a file name, or ~USER is unknown
        return None


def join_network(home: "Home", request: JoinRequest) -> list[str]:
    """Make the home, or check that an existing one belongs to the network.

    Returns the lines on the next steps, which the caller prints once it has started the node.
    """
    from bflnode.node.membership.founding.address import require_dialable

    if not home.genesis_file.exists():
        require_dialable(request.address)
    steps: list[str] = []
    if (folder := _testnet_folder(request.target)) is not None:
        _join_testnet(home, request, folder)
        commands = "`bflnode status`, `bflnode rounds` and `bflnode page`"
    else:
        join_by_invitation(home, request, steps.append)
        commands = "`bflnode status` and `bflnode task pending`"
    context = click.get_current_context(silent=True)
    place = "" if context is not None and context.params.get("background") else "in another terminal, "
    return steps or [with_home(f"next: {place}try {commands}", is_all_own=True)]


def _join_testnet(home: "Home", request: JoinRequest, folder: Path) -> None:
    from bflnode.node.config.home import read_genesis
    from bflnode.node.membership.invitations.applicant import stored_invitation
    from bflnode.node.testnets.folder import free_ports, load_testnet
    from bflnode.node.testnets.guests import add_guest, planted_guest_text
    from bflnode.node.testnets.processes import status_of
    from bflnode.storage.home_lock import running_pid

    testnet = load_testnet(folder, "start --join")
    running = (status_of(one) for one in testnet.homes if running_pid(one.root) is not None)
    name, status = next(((node.name, node.status) for node in running if node.status), ("", None))
    if status is None:
        raise CommandError(f"the testnet is not running: start it with `bflnode testnet up {shlex.quote(str(folder))}`")
    if not home.genesis_file.exists():
        port, rpc_port = free_ports(0, 2)  # guests share this machine
        wanted = describe_home(home, request, folder / testnet.genesis_file.name)
        wanted = replace(
            wanted,
            port=port if request.port is None else request.port,
            rpc_port=rpc_port if request.rpc_port is None else request.rpc_port,
        )
        with reading_bar() as progress:
            done = add_guest(testnet, wanted, progress)
        if testnet.options.has_planted_groups and request.data is None and not done.warnings:
            paragraph(planted_guest_text(testnet, home))
        else:
            show_home_terms(home)
            show_home(done)
        if testnet.options.address:
            notify("The testnet's nodes take this guest's tasks automatically from their next start on.")
    elif home.load_genesis().chain_id == read_genesis(testnet.genesis_file).chain_id:
        note_existing_home(home, request)
    else:
        raise CommandError(
            f"{home.root} belongs to another network, or to an earlier testnet: add --home NEW-FOLDER to this command"
        )
    if _may_link_default_home():
        link_guest(home.root)
    if not home.chain.exists() and (invitation := stored_invitation(home)) is not None:
        await_admission(home, invitation)  # until then no peer would send it a snapshot
    if testnet.options.is_live and status["height"] > MAX_REPLAYED_BLOCKS and not home.chain.exists():
        _start_from_snapshot(home, testnet.home(name))
    if status["round"] is None and status["settled_rounds"] and not testnet.options.repeats:
        notify(with_home("No learning round is running: see `bflnode task list`, and `bflnode task publish --help`."))


def _start_from_snapshot(home: "Home", peer: "Home") -> None:
    from bflnode.node.config.settings import change_settings

    with asking(peer) as client:
        if client is None:  # it has just stopped, and block sync works too
            return
        with long_step(notify, f"waiting for a snapshot from {peer.root.name}"):
            snapshot = client.create_snapshot()
    change_settings(home, {"sync": {"state_sync": f"{snapshot['height']}:{snapshot['block']}"}})
    notify(f"The node starts from a snapshot of block {snapshot['height']}.")
