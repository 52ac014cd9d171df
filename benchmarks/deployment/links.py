"""Hosts on emulated links: network namespaces with a limited rate, and optionally with delay and packet loss."""

import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import click

from tests.partitions.namespaces import Machine, Switch, run

CONGESTION = {"cubic": ("cubic",), "cubic-only": ("lock", "cubic"), "bbr": ("bbr",)}
"""The routes' congestion control. With a lock, a program's request for another fails as it does without privileges."""


@dataclass(frozen=True, slots=True)
class Links:
    """A wide-area network.

    Attributes:
        mbit: each host's rate in each direction.
        slow_mbit: the last host's uplink; 0 if it is like the others.
        delay_ms: the round-trip time.
        loss_percent: random packet loss in each direction.
        congestion: a key of `CONGESTION`. CUBIC is the default of most distributions.
    """

    mbit: float = 100
    slow_mbit: float = 0
    delay_ms: float = 150
    loss_percent: float = 0
    congestion: str = "cubic"


@contextmanager
def limited_hosts(count: int, mbit: int) -> Iterator[tuple[Machine, ...]]:
    """Hosts that can each send and receive `mbit` Mbit/s. The caller must have a network namespace of its own."""
    bucket = ("root", "tbf", "rate", f"{mbit}mbit", "burst", "128kb", "latency", "50ms")
    with Switch(count) as switch:
        for host in switch.machines:
            host.run("tc", "qdisc", "add", "dev", "eth0", *bucket)
            run("tc", "qdisc", "add", "dev", host.port, *bucket)
        yield switch.machines


@contextmanager
def distant_hosts(count: int, links: Links, seed: int) -> Iterator[tuple[Machine, ...]]:
    """Hosts whose packets to each other pass through `wan.c`. The caller's own namespace reaches them directly."""
    rates = [links.mbit, links.mbit] * (count - 1) + [links.slow_mbit or links.mbit, links.mbit]
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder, Switch(count) as switch:
        run("cc", "-O2", "-o", f"{folder}/wan", str(Path(__file__).with_name("wan.c")))
        command = [f"{folder}/wan", *map(str, (links.delay_ms / 1000, links.loss_percent / 100, seed, *rates))]
        # Linux shares the CPU by session, and busy nodes must not slow down their links.
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        ) as emulator:
            if not (emulator.stdout and emulator.stdout.readline()):
                raise click.ClickException("the link emulator did not start: it needs access to /dev/net/tun")
            for host in switch.machines:
                _route_through_emulator(host, switch.machines, links.congestion)
            try:
                yield switch.machines
            finally:
                emulator.terminate()


def _route_through_emulator(host: Machine, hosts: Sequence[Machine], congestion: str) -> None:
    device = f"wan{host.number}"
    run("ip", "link", "set", device, "netns", str(host.keeper.pid))
    host.run("ip", "link", "set", device, "txqueuelen", "20000", "up")  # only the emulator may drop packets
    for other in hosts:
        if other is not host:
            route = (other.address, "dev", device, "src", host.address, "congctl", *CONGESTION[congestion])
            host.run("ip", "route", "add", *route)


def sent_bytes(host: Machine) -> int:
    """All that a distant host has sent, with headers, acknowledgements and retransmissions."""
    devices = Path(f"/proc/{host.keeper.pid}/net/dev").read_text()
    return int(devices.partition(f"wan{host.number}:")[2].split()[8])


def congestion_in_use(hosts: Sequence[Machine]) -> list[str]:
    """The algorithms that `ss` reports for the connections between these hosts."""
    words: set[str] = set()
    for host in hosts:
        peers = " or ".join(f"dst {other.address}" for other in hosts if other is not host)
        words.update(
            subprocess.check_output(host.command("ss", "-Htin", "state", "established", peers), text=True).split()
        )
    return sorted(words & {"bbr", "cubic", "reno"})
