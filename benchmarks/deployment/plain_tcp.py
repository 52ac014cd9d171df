"""Checks the link emulator with plain TCP. As a program, this is one host: `plain_tcp send|receive SENDER_ADDRESS`."""

import json
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from typing import Any

from tests.partitions.namespaces import Machine

from .links import Links, congestion_in_use, distant_hosts

PORT = 5001
WARM_UP_S = 5
MEASURED_S = 10


def measure(links: Links, count: int, seed: int) -> dict[str, Any]:
    """The rates and connection times of `count` simultaneous uploads, each between two hosts of its own."""
    with distant_hosts(2 * count, links, seed) as hosts, ExitStack() as stack:

        def start(host: Machine, role: str, sender: Machine) -> subprocess.Popen[bytes]:
            command = host.command(sys.executable, "-m", __name__, role, sender.address)
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
            stack.callback(process.terminate)
            return process

        for sender in hosts[count:]:
            start(sender, "send", sender)
        receivers = [start(host, "receive", sender) for host, sender in zip(hosts[:count], hosts[count:], strict=True)]
        found = [json.loads(receiver.stdout.readline()) for receiver in receivers if receiver.stdout]
        rates, delays = zip(*found, strict=True)
        return {"tcp_mbit": rates, "connect_ms": delays, "congestion_in_use": congestion_in_use(hosts)}


def send(address: str) -> None:
    with socket.create_server((address, PORT)) as server, server.accept()[0] as connection, suppress(OSError):
        while True:
            connection.sendall(bytes(2**18))


def _connect(address: str) -> tuple[socket.socket, float]:
    while True:
        start_s = time.monotonic()
        with suppress(ConnectionRefusedError):
            return socket.create_connection((address, PORT)), time.monotonic() - start_s


def _receive_mbit(connection: socket.socket, seconds: float) -> float:
    start_s, size_bytes = time.monotonic(), 0
    while time.monotonic() < start_s + seconds:
        size_bytes += len(connection.recv(2**16, socket.MSG_WAITALL))
    return size_bytes * 8e-6 / (time.monotonic() - start_s)


def receive(source: str) -> None:
    connection, connect_s = _connect(source)
    _receive_mbit(connection, WARM_UP_S)
    print(json.dumps([round(_receive_mbit(connection, MEASURED_S), 1), round(1000 * connect_s)]), flush=True)
    signal.pause()  # keeps the connection for `ss`


if __name__ == "__main__":
    {"send": send, "receive": receive}[sys.argv[1]](sys.argv[2])
