"""The verbs around peers: `peers` lists them, `peers ban` and `peers unban` keep some out."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.members import Labels, labels_of
from bflnode.node.cli.console.options import (
    CommandError,
    asking,
    examples,
    reading,
    reading_options,
    require_options_after_verb,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, facts, paragraph, table
from bflnode.node.support.formatting import moment

if TYPE_CHECKING:
    from bflnode.node.api import chain_types
    from bflnode.node.api.client import RpcClient
    from bflnode.node.config.home import Home
    from bflnode.node.p2p.protection.bans import Bans

SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


@click.group(
    invoke_without_command=True,
    epilog=examples(
        "bflnode peers", "bflnode peers --json", "bflnode peers list --banned", "bflnode peers ban PEER_ID"
    ),
)
@reading_options
@click.pass_context
def peers(context: click.Context, home: "Home", as_json: bool) -> None:
    """List, ban and unban peers.

    Without a subcommand, lists the connected peers.
    """
    if context.invoked_subcommand is None:
        _list_connected(home, as_json)
        return
    require_options_after_verb(context)


@peers.command("list", epilog=examples("bflnode peers list", "bflnode peers list --banned --json"))
@reading_options
@click.option(
    "--banned", is_flag=True, help="List the banned peers instead, whether banned for protocol violations or by you."
)
def peers_list(home: "Home", as_json: bool, banned: bool) -> None:
    """List the connected or the banned peers."""
    if not banned:
        _list_connected(home, as_json)
        return
    from bflnode.node.queries.reader import find_running

    if rpc_url() is not None or find_running(home.require()) is not None:
        with reading(home) as reader:
            bans = reader.net_info()["bans"]
    else:
        with _stored_bans(home) as stored:
            from bflnode.node.queries.peers import ban_line

            bans = [ban_line(ban) for ban in stored.all()]
    emit(bans, as_json, _render_bans)


@peers.command(
    "ban",
    epilog=examples(
        "bflnode peers ban 12D3KooWGC6TvWhfajpgX6wvJHhYvKpTGRW4xGdjw3cPhZ7fkgcz",
        "bflnode peers ban 192.0.2.7 --for 2h --reason 'floods us'",
    ),
)
@click.argument("target", metavar="NAME|PEER_ID|ADDRESS")
@click.option(
    "--for", "duration", metavar="TIME", help="Duration of the ban, such as 90s, 30m, 12h or 7d; default: permanent."
)
@click.option("--reason", default="", help="Reason for the ban, shown in the ban list and sent to the peer.")
@reading_options
def peers_ban(target: str, duration: str | None, reason: str, home: "Home", as_json: bool) -> None:
    """Ban a peer or an IP address, and close its connections.

    NAME is a connected member, as `bflnode peers` lists it. Bans persist across restarts. Also works while the node is
    stopped.
    """
    from bflnode.node.queries.peers import ban_line

    seconds = None if duration is None else _seconds(duration)
    with asking(home) as client:
        if client is not None:
            answer = client.ban(target=_target(_peer_id(client, target)), seconds=seconds, reason=reason)
        else:
            with _stored_bans(home) as bans:
                duration_ms = None if seconds is None else seconds * 1000
                answer = ban_line(bans.ban(_target(target), duration_ms=duration_ms, reason=reason))
    emit(answer, as_json, lambda ban: facts([("banned", ban["target"]), ("until", _until(ban["until_ms"]))]))


@peers.command("unban", epilog=examples("bflnode peers unban 12D3KooWGC6TvWhfajpgX6wvJHhYvKpTGRW4xGdjw3cPhZ7fkgcz"))
@click.argument("target", metavar="PEER_ID|ADDRESS")
@reading_options
def peers_unban(target: str, home: "Home", as_json: bool) -> None:
    """Lift a ban, so that the peer can reconnect at once."""
    target = _target(target)
    with asking(home) as client:
        if client is not None:
            answer = client.unban(target=target)
        else:
            with _stored_bans(home) as bans:
                answer = {"target": target, "was_banned": bans.unban(target)}
    if not answer["was_banned"]:
        raise CommandError(f"{target} is not banned: `bflnode peers list --banned` lists the bans")
    emit(answer, as_json, lambda found: facts([("unbanned", found["target"])]))


def _peer_id(client: "RpcClient", text: str) -> str:
    """The peer id of the connected member with this name; any other text unchanged."""
    label = labels_of(client)
    found = [peer["node_id"] for peer in client.net_info()["peers"] if label(peer["account"]) == text]
    if len(found) > 1:
        raise CommandError(f"{text} has {len(found)} connected nodes: give one of their ids, {', '.join(found)}")
    return found[0] if found else text


def _target(text: str) -> str:
    """Whom to ban or let in again, as bans are kept."""
    from bflnode.node.p2p.protection.bans import BanError, check_target

    try:
        return check_target(text)
    except BanError as error:
        raise CommandError(str(error)) from error


@contextmanager
def _stored_bans(home: "Home") -> Iterator["Bans"]:
    """The bans of a stopped node, under its lock."""
    from bflnode.node.p2p.protection.bans import Bans
    from bflnode.node.support.clock import now_ms
    from bflnode.storage.home_lock import HomeLock

    with HomeLock(home.root):
        yield Bans(now_ms, home.bans_file)


def _seconds(text: str) -> int:
    number, unit = text[:-1], text[-1:]
    if unit not in SECONDS or not number.isascii() or not number.isdigit() or not 0 < int(number) < 10**6:
        raise click.BadParameter(f"{text!r} is not a duration: write 90s, 30m, 12h or 7d", param_hint="--for")
    return int(number) * SECONDS[unit]


def _until(until_ms: int | None) -> str:
    return "for ever" if until_ms is None else moment(until_ms)


def _list_connected(home: "Home", as_json: bool) -> None:
    with reading(home) as reader:
        answer = reader.net_info()
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_peers, label=label))


def _render_peers(answer: "chain_types.Network", label: Labels) -> None:
    advice = "add one with `bflnode start --peer MULTIADDR`; `bflnode doctor` diagnoses connection problems"
    if answer["bans"]:
        advice = "this node bans some, which `bflnode peers list --banned` lists"
    table(
        ["member", "height", "validator", "blocks", "version", "clock skew"],
        [
            (
                label(peer["account"]),
                peer["height"] if peer["is_validator"] else f"{peer['height']} or more",
                peer["is_validator"],
                "sends" if peer["is_source"] else "receives" if peer["is_follower"] else "-",
                peer["version"],
                f"{peer['clock_offset_ms'] / 1000:+.1f} s",
            )
            for peer in answer["peers"]
        ],
        empty=f"no peers: {advice}",
    )
    facts((label(peer["account"]), f"{peer['node_id']} at {_address(peer)}") for peer in answer["peers"])
    if any(peer["is_source"] or peer["is_follower"] for peer in answer["peers"]):
        paragraph("The column blocks says whether a peer sends final blocks to this node, or receives them from it.")
    if not all(peer["is_validator"] for peer in answer["peers"]):
        paragraph("Only validators report every block; other peers may be ahead of the height shown.")


def _address(peer: "chain_types.Peer") -> str:
    return peer["addresses"][0].partition("/p2p/")[0] if peer["addresses"] else peer["ip"] or "an unknown address"


def _render_bans(bans: "list[chain_types.Ban]") -> None:
    table(
        ["banned id", "until", "bans", "reason"],
        [(ban["target"], _until(ban["until_ms"]), ban["count"], ban["reason"] or "-") for ban in bans],
        empty="no peers are banned",
    )
