"""Compares the duration of a learning round in a full mesh and with few nodes that accept connections.

Run with `python -m benchmarks.topologies`. Each topology is a testnet of real processes on this machine. An unreachable
node advertises a loopback address on which it does not listen.

Recorded with `--rounds 8` on two idle AMD EPYC cores: a median round of 0.87 s (0.82 to 1.01) with one reachable node
of four, against 0.80 s (0.76 to 0.91) in a full mesh.
"""

import statistics
import tempfile
from pathlib import Path

import click

from benchmarks.network import _status, _wait_until_settled, read_rounds
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.p2p.messages import LOCATE, RELAY
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet


def hide_nodes(testnet: Testnet, reachable: int) -> None:
    """Leave only the first nodes reachable."""
    addresses = [
        f"/ip4/127.0.0.1/tcp/{load_configuration(home).p2p.port}/p2p/{peer_id_text(home.load_peer_seed())}"
        for home in testnet.homes[:reachable]
    ]
    for index, home in enumerate(testnet.homes):
        host = "" if index < reachable else "127.0.0.2"
        change_settings(home, {"p2p": {"persistent_peers": addresses[:index], "external_host": host}})


def measure(options: TestnetOptions, reachable: int) -> tuple[list[float], int, int]:
    """The seconds of each round but the first, all messages, and those that set up relaying."""
    with tempfile.TemporaryDirectory() as folder:
        testnet = make_testnet(Path(folder) / "net", options)
        hide_nodes(testnet, reachable)
        try:
            processes.up(testnet)
            _wait_until_settled(testnet.homes[0], options.rounds)
            traffic = [_status(home)["network"] for home in testnet.homes]
        finally:
            processes.down(testnet)
        rounds, _, _ = read_rounds(testnet.homes[0])
    assert all(node["peers"] == reachable for node in traffic[reachable:]), "hidden nodes are not connected"
    assert all(len(settled.included) == options.validators for settled in rounds[1:]), "every model was aggregated"
    seconds = [(settled.settled_header_ms - settled.opened_header_ms) / 1000 for settled in rounds[1:]]
    sent = [entry for node in traffic for entry in node["messages_out"].items()]
    return seconds, sum(count for _, count in sent), sum(count for name, count in sent if name in (RELAY, LOCATE))


@click.command(help=__doc__)
@click.option("--nodes", default=4, type=click.IntRange(3), help="Number of validators.")
@click.option("--reachable", default=[1], type=click.IntRange(1), multiple=True, help="Nodes that accept connections.")
@click.option("--rounds", default=12, type=click.IntRange(2), help="Learning rounds per topology.")
@click.option("--secure-aggregation", is_flag=True, help="Mask the updates.")
def main(nodes: int, reachable: tuple[int, ...], rounds: int, secure_aggregation: bool) -> None:
    agreed = {"secure_aggregation": True} if secure_aggregation else {}
    options = TestnetOptions(validators=nodes, rounds=rounds, min_clients=nodes, epochs=1, control=False, agreed=agreed)
    click.echo("| reachable nodes | round, s: median (range) | ratio | messages | of these, to find relays |")
    click.echo("|---|---|---|---|---|")
    medians = []
    for count in (nodes, *reachable):
        seconds, messages, relaying = measure(options, count)
        medians.append(statistics.median(seconds))
        duration = f"{medians[-1]:.2f} ({min(seconds):.2f} to {max(seconds):.2f})"
        click.echo(f"| {count} of {nodes} | {duration} | {medians[-1] / medians[0]:.1f} | {messages} | {relaying} |")


if __name__ == "__main__":
    main()
