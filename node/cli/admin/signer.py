"""The verbs of a signer: a process of its own that holds an account's key, and signs for the node."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import FiniteRange, OwnPath, examples, folder_option, json_option
from bflnode.node.cli.console.output import emit

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

ACTS = ("transfer", "bond", "unbond", "publish", "cancel", "upgrade", "admit")
"""The released values of `signer.permissions.Act`."""


signer_home_option = folder_option(
    "signer_home", "BFLNODE_SIGNER_HOME", "~/.bflnode-signer", "The signer's home folder."
)
"""`--home` of a signer."""


@click.group(epilog=examples("bflnode signer init --from ~/.bflnode", "bflnode signer start", "bflnode start"))
def signer() -> None:
    """Keep the account key in a remote signer process.

    The signer runs separately from the node, signs on its behalf and prevents double signing.
    """


@signer.command(
    epilog=examples(
        "bflnode signer init --from ~/.bflnode",
        "bflnode signer init --from node0 --home signer0 --socket /run/bflnode-signer.sock",
    )
)
@click.option(
    "--from", "node", type=OwnPath(), required=True, help="Home folder of the stopped node whose key is moved."
)
@click.option(
    "--socket",
    type=OwnPath(),
    help="Unix socket on which the node reaches the signer; default: run/signer.sock in --home.",
)
@signer_home_option
@json_option
def init(node: Path, socket: Path | None, signer_home: "Home", as_json: bool) -> None:
    """Move a node's account key and signer WAL to a signer's home.

    The signer write-ahead log (WAL) records the messages that the key has signed.
    """
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.config.home import Home
    from bflnode.node.signer.moving import move_key

    remote = move_key(Home(node), signer_home, socket)
    answer = {
        "account": account_text(remote.account),
        "node": str(node),
        "signer": str(signer_home.root),
        "socket": str(remote.path),
    }
    emit(answer, as_json, _render_moved)


def _render_moved(answer: dict[str, Any]) -> None:
    click.echo(f"the key of {answer['account']} is in {answer['signer']}")
    click.echo(f"{answer['node']} requests signatures at {answer['socket']}")
    click.echo("Earlier copies, including backups, still hold the key: delete them")


@signer.command(epilog=examples("bflnode signer start", "bflnode signer start --home signer0"))
@signer_home_option
def start(signer_home: "Home") -> None:
    """Start the signer.

    Ctrl-C or SIGTERM stops the signer. The node then keeps running without signing, and reconnects when the signer is
    back.
    """
    import trio

    from bflnode.node.logs import set_up_logging
    from bflnode.node.signer.service import run_signer
    from bflnode.node.support.exception_groups import unwrapped_errors

    set_up_logging("info", signer_home.log_file)
    with unwrapped_errors():
        trio.run(run_signer, signer_home)


@signer.command(epilog=examples("bflnode signer allow transfer", "bflnode signer allow bond unbond --minutes 60"))
@click.argument("acts", metavar="ACT...", nargs=-1, required=True, type=click.Choice((*ACTS, "decide")))
@click.option(
    "--minutes",
    default=10.0,
    show_default=True,
    type=FiniteRange(min=0),
    help="Duration of the permission in minutes; 0 revokes it.",
)
@signer_home_option
def allow(acts: tuple[str, ...], minutes: float, signer_home: "Home") -> None:
    """Temporarily allow the signer to sign operator actions.

    ACT is transfer, bond, unbond, publish (a task), cancel (a task), upgrade, admit or decide (approve a decision). A
    node never needs these actions by itself, so the signer refuses them by default. Each call replaces the previous
    permission; --minutes 0 revokes it.
    """
    from bflnode.node.signer.permissions import Act
    from bflnode.node.signer.service import permissions

    permissions(signer_home).allow([Act(act) for act in acts], minutes)
    click.echo(f"allowed for {minutes:g} minutes: {', '.join(acts)}")


@signer.command(epilog=examples("bflnode signer begin 1201"))
@click.argument("height", type=click.IntRange(min=0))
@signer_home_option
def begin(height: int, signer_home: "Home") -> None:
    """Start a new signer WAL after the old one was lost.

    The signer then signs nothing for blocks up to HEIGHT. Use the network's latest height (`bflnode status`) plus one,
    because the key may already have voted at that height.
    """
    from bflnode.node.signer.service import begin_log

    begin_log(signer_home, height)
    click.echo(f"{signer_home.signer_wal} begins after height {height}")
