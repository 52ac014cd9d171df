"""`start --join`: makes the home of a node that joins a local testnet, or a consortium by invitation."""

import os
import shlex
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.commands.console.advice import with_home
from bflnode.node.commands.console.options import CommandError, Function, asking
from bflnode.node.commands.console.output import notify, reading_bar
from bflnode.node.commands.datasets.data_source import source_options
from bflnode.node.commands.datasets.data_tables import offer_options
from bflnode.node.config.default_home import DEFAULT_TESTNET

from .invitation import join_by_invitation
from .new_home import JoinRequest, describe_home, host_only, note_existing_home, show_home, show_home_terms

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

MAX_REPLAYED_BLOCKS = 300
"""A guest executes this many blocks in seconds. It joins a longer live chain by state sync."""

_OPTIONS = (
    click.option(
        "--join",
        metavar="TESTNET|INVITATION",
        help="Create the home and join a network first: a local testnet's folder, or a member's invitation "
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
        help="With --join: IP address or host name at which peers reach this node; omit it for outbound only.",
    ),
    click.option(
        "--host",
        callback=host_only,
        help="With --join: address to listen on (default 127.0.0.1, or all interfaces with --address).",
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


def join_network(home: "Home", request: JoinRequest) -> None:
    """Make the home, or check that an existing one belongs to the network. The caller then starts the node."""
    # Unlike pathlib, os.path tolerates an invitation that is too long for a file name.
    folder = os.path.expanduser(request.target)  # noqa: PTH111
    if os.path.isdir(folder) or Path(folder).name == DEFAULT_TESTNET:  # noqa: PTH112
        _join_testnet(home, request, Path(folder))
    else:
        join_by_invitation(home, request)


def _join_testnet(home: "Home", request: JoinRequest, folder: Path) -> None:
    from bflnode.node.config.home import read_genesis
    from bflnode.node.testnets.folder import free_ports, load_testnet
    from bflnode.node.testnets.guests import add_guest
    from bflnode.node.testnets.processes import status_of
    from bflnode.storage.home_lock import running_pid

    testnet = load_testnet(folder)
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
        show_home_terms(home)
        show_home(done)
    elif home.load_genesis().chain_id == read_genesis(testnet.genesis_file).chain_id:
        note_existing_home(home, request)
    else:
        raise CommandError(
            f"{home.root} belongs to another network, or to an earlier testnet: add --home NEW-FOLDER to this command"
        )
    if testnet.options.is_live and status["height"] > MAX_REPLAYED_BLOCKS and not home.chain.exists():
        _start_from_snapshot(home, testnet.home(name))
    if status["round"] is None and status["settled_rounds"]:
        notify(with_home("No learning round is running: see `bflnode task list`, and `bflnode task publish --help`."))
    notify(with_home("In another terminal, try `bflnode rounds`, `bflnode reward explain` and `bflnode queue`."))


def _start_from_snapshot(home: "Home", peer: "Home") -> None:
    from bflnode.node.config.settings import change_settings

    with asking(peer) as client:
        if client is None:  # it has just stopped, and block sync works too
            return
        snapshot = client.create_snapshot()
    change_settings(home, {"sync": {"state_sync": f"{snapshot['height']}:{snapshot['block']}"}})
    notify(f"The node starts from a snapshot of block {snapshot['height']}; the testnet's nodes have all blocks.")
