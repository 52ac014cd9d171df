"""Measures the blocks per second of a training chain while many clients read from one of its two validators.

    python -m benchmarks.query_load
    python -m benchmarks.query_load --against OTHER/bin/bflnode

Each client asks for `/`, `/tasks`, `status`, `rounds` and `journal` in a loop, without a pause. Periods without and
with clients alternate, and each pair gives one ratio. Meanwhile another client probes `/readyz`. The clients share one
thread and parse no answer, so they take little CPU time. A period's open requests are awaited before the next period.

Each installation gets a new testnet, or a copy of `--history`. The default testnet pauses between blocks, which hides
a slow node; with `--unpaced`, every delay counts. Peak memory is the node's own, without mapped files and workers.
"""

import argparse
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import trio

from benchmarks.process_usage import ProcessUsage

REQUESTS = ("/", "/tasks", "status", "rounds", "journal")

TIMEOUT_S = 30.0
"""A request that takes longer is given up, as the dashboard's script does."""

SAMPLE_S = 0.25
"""Between two probes, and between two samples of the memory."""

POLL_S = 0.05
"""Between two requests for the height, which go to the other validator."""

WARM_UP_BLOCKS = 10
"""The workers have started once two rounds have passed."""

UNPACED_ROUNDS = 1000
"""More than a measurement takes."""


class Endpoint:
    """The RPC port of a running node."""

    def __init__(self, home: Path) -> None:
        address = json.loads((home / "run/node.json").read_text())
        self.pid: int = address["pid"]
        self._port = int(urlsplit(address["rpc"]).port)
        self._token = (home / "run/rpc.token").read_text().strip()

    async def ask(self, name: str) -> bytes:
        """The response's body for a path, or for a method without parameters."""
        body = "" if name.startswith("/") else json.dumps({"jsonrpc": "2.0", "id": 1, "method": name})
        head = [
            f"{'POST /' if body else f'GET {name}'} HTTP/1.1",
            "host: localhost",
            "connection: close",
            f"authorization: Bearer {self._token}",
            "content-type: application/json",
            f"content-length: {len(body)}",
        ]
        async with await trio.open_tcp_stream("127.0.0.1", self._port) as stream:
            await stream.send_all("\r\n".join([*head, "", body]).encode())
            status, _, content = b"".join([piece async for piece in stream]).partition(b"\r\n\r\n")
        is_answer = status.startswith(b"HTTP/1.1 200") and (not body or b'"result"' in content[:40])
        if not is_answer and name != "/readyz":
            raise RuntimeError(f"{name} has failed: {status[:40]!r}, {content[:200]!r}")
        return content

    async def head(self) -> tuple[int, int]:
        """The last block's height and time."""
        found = json.loads(await self.ask("head"))["result"]
        return found["height"], found["time_ms"]

    async def block_after(self, height: int) -> tuple[int, int]:
        """The next `head` above a height."""
        with trio.fail_after(4 * TIMEOUT_S):
            while (found := await self.head())[0] <= height:  # noqa: ASYNC110 - another process
                await trio.sleep(POLL_S)
        return found

    async def block_rate(self, seconds: float) -> float:
        """Blocks per second, between two blocks that are at least `seconds` apart."""
        first, first_ms = await self.block_after((await self.head())[0])
        await trio.sleep(seconds)
        last, last_ms = await self.block_after((await self.head())[0])
        return 1000 * (last - first) / (last_ms - first_ms)


@dataclass(slots=True)
class Figures:
    """The measurements of one installation. Rates are in blocks per second, one for each period."""

    usage: ProcessUsage
    idle: list[float] = field(default_factory=list)
    loaded: list[float] = field(default_factory=list)
    request_s: list[float] = field(default_factory=list)
    probe_s: list[float] = field(default_factory=list)


async def _timed(node: Endpoint, name: str) -> float:
    began_s = time.perf_counter()
    with trio.move_on_after(TIMEOUT_S):
        await node.ask(name)
    return time.perf_counter() - began_s


async def _loaded_period(node: Endpoint, other: Endpoint, figures: Figures, options: argparse.Namespace) -> None:
    ended = trio.Event()

    async def read(first: int) -> None:
        for index in count(first):
            if ended.is_set():
                return
            figures.request_s.append(await _timed(node, options.requests[index % len(options.requests)]))

    async def probe() -> None:
        while not ended.is_set():
            figures.probe_s.append(await _timed(node, "/readyz"))
            figures.usage.sample_processes()
            await trio.sleep(SAMPLE_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(probe)
        for client in range(options.clients):
            nursery.start_soon(read, client)
        figures.loaded.append(await other.block_rate(options.seconds))
        ended.set()


async def _measure(testnet: Path, options: argparse.Namespace) -> Figures:
    node, other = Endpoint(testnet / "node0"), Endpoint(testnet / "node1")
    figures = Figures(ProcessUsage([node.pid]))
    await other.block_after((await other.head())[0] + WARM_UP_BLOCKS)
    for name in options.requests:  # the first request compiles templates, and imports modules
        await node.ask(name)
    for _ in range(options.repeats):
        figures.idle.append(await other.block_rate(options.seconds / 2))
        await _loaded_period(node, other, figures, options)
    figures.usage.sample_processes()
    return figures


def measure(program: Path, folder: Path, options: argparse.Namespace) -> Figures:
    """Make a testnet in a new folder with an installation's `bflnode`, measure it, and stop it."""

    def testnet(*arguments: str | Path) -> None:
        subprocess.run([program, "testnet", *arguments], check=True, stdout=subprocess.DEVNULL)

    layout = ("--demo", "--validators", "2")
    if options.history:
        shutil.copytree(options.history, folder, ignore=shutil.ignore_patterns("*.sock"))
    elif options.unpaced:
        testnet("init", "--output", folder, *layout, "--rounds", str(UNPACED_ROUNDS))
    try:
        testnet("up", folder, *(() if folder.exists() else layout))
        return trio.run(_measure, folder, options)
    finally:
        testnet("down", folder)


def _spread(values: Sequence[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def report(program: Path, figures: Figures) -> str:
    """Each figure's median and range."""
    ratios = [loaded / idle for loaded, idle in zip(figures.loaded, figures.idle, strict=True)]
    late = sum(seconds >= TIMEOUT_S for seconds in figures.request_s)
    rows = {
        "blocks per second without clients": _spread(figures.idle),
        "blocks per second with clients": _spread(figures.loaded),
        "ratio": _spread(ratios),
        "seconds per request": _spread(figures.request_s),
        f"requests over {TIMEOUT_S:g} s": f"{late} of {len(figures.request_s)}",
        "seconds per probe": _spread(figures.probe_s),
        "peak memory": f"{figures.usage.private_bytes / 2**20:.0f} MiB",
    }
    return "\n".join([str(program), *(f"  {name:36}{value}" for name, value in rows.items())])


def main() -> None:
    """Measure each installation, and print its figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, help="the program `bflnode` of another installation")
    chain = parser.add_mutually_exclusive_group()
    chain.add_argument("--unpaced", action="store_true", help="one long task, without a pause between blocks")
    chain.add_argument("--history", type=Path, help="a stopped, repeating testnet to copy, instead of a new one")
    parser.add_argument("--clients", type=int, default=48, help="number of clients")
    parser.add_argument("--requests", nargs="+", default=REQUESTS, help="paths and methods that each client asks for")
    parser.add_argument("--seconds", type=float, default=10.0, help="length of a period with clients")
    parser.add_argument("--repeats", type=int, default=3, help="number of periods with clients")
    parser.add_argument("--output", type=Path, help="a JSON file for this installation's blocks per second")
    options = parser.parse_args()
    for program in filter(None, [options.against, Path(sys.executable).with_name("bflnode")]):
        with TemporaryDirectory() as folder:
            figures = measure(program, Path(folder) / "net", options)
        print(report(program, figures), flush=True)
    if options.output:
        options.output.write_text(
            json.dumps({"readers": options.clients, "idle": figures.idle, "loaded": figures.loaded})
        )


if __name__ == "__main__":
    main()
