"""Hosts with links of a limited rate: network namespaces on one switch, with a token bucket in each direction."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.partitions.namespaces import Machine, Switch, run


@contextmanager
def limited_hosts(count: int, mbit: int) -> Iterator[tuple[Machine, ...]]:
    """Hosts that can each send and receive `mbit` Mbit/s. The caller must have a network namespace of its own."""
    bucket = ("root", "tbf", "rate", f"{mbit}mbit", "burst", "128kb", "latency", "50ms")
    with Switch(count) as switch:
        for host in switch.machines:
            host.run("tc", "qdisc", "add", "dev", "eth0", *bucket)
            run("tc", "qdisc", "add", "dev", host.port, *bucket)
        yield switch.machines
