"""Runs the app on Flower's deployment runtime: one SuperLink, and one SuperNode per site, on loopback without TLS."""

import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
import tomli_w

from bflnode.fl.recipes import supervisor
from bflnode.node.testnets.folder import free_ports

HOST = "127.0.0.1"
DEADLINE_S = 3600.0
LOOK_S = 0.2
SERVER = -1
"""The site number of the SuperLink and its children."""

OFFLINE = {
    "FLWR_TELEMETRY_ENABLED": "0",
    "FLWR_DISABLE_UPDATE_CHECK": "1",
    "FLWR_DISABLE_RUNTIME_DEPENDENCY_INSTALLATION": "1",
}


def run_flower(folder: Path, environment: Path, shards: Sequence[Path], variables: Mapping[str, str]) -> list[float]:
    """Run the app in `folder/app`, whose output folder is `folder`, and return the end of each round.

    Args:
        folder: also receives the logs and the probe's `events.jsonl`.
        environment: the virtual environment with flwr.
        shards: each site's data.
        variables: further environment variables for all of Flower's processes.
    """
    link_port, *ports = free_ports(0, 1 + len(shards))
    variables = {
        **OFFLINE,
        **dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1"),
        "CUDA_VISIBLE_DEVICES": "",
        "PATH": f"{environment / 'bin'}{os.pathsep}{os.defpath}",
        "PYTHONPATH": str(Path(__file__).parent / "probe"),
        "PROBE_EVENTS": str(folder / "events.jsonl"),
        **variables,
    }
    connections = {"superlink": {"default": "bench", "bench": {"address": f"{HOST}:{link_port}", "insecure": True}}}
    with ExitStack() as stack:
        running = []

        def start(name: str, site: int, program: str, *arguments: str) -> None:
            home = folder / name
            home.mkdir()
            (home / "config.toml").write_text(tomli_w.dumps(connections))
            own = variables | {"HOME": str(home), "FLWR_HOME": str(home), "PROBE_SITE": str(site)}
            running.append(stack.enter_context(supervised([str(environment / "bin" / program), *arguments], home, own)))

        start("superlink", SERVER, "flower-superlink", "--insecure", "--host", HOST, "--port", str(link_port))
        wait_until(lambda: is_listening(link_port), running, folder)
        for site, (shard, port) in enumerate(zip(shards, ports, strict=True)):
            addresses = ("--superlink", f"{HOST}:{link_port}", "--host", HOST, "--port", str(port))
            settings = f"partition-id={site} data-path={json.dumps(str(shard))}"
            start(f"site{site}", site, "flower-supernode", "--insecure", *addresses, "--node-config", settings)
        start("submit", SERVER, "flwr", "run", str(folder / "app"), "bench", "--stream")
        wait_until((folder / "ends.json").exists, running, folder)
    return json.loads((folder / "ends.json").read_text())


@contextmanager
def supervised(command: list[str], home: Path, variables: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """The supervisor of recipes ends a program with all its descendants, even if this process is killed."""
    command = [shutil.which(command[0]) or command[0], *command[1:]]
    with home.with_suffix(".log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", supervisor.__file__, str(os.getpid()), str(home), *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=home,
            env=variables,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def wait_until(is_done: Callable[[], bool], running: Sequence[subprocess.Popen[bytes]], folder: Path) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while True:
        has_failed = time.monotonic() > deadline or any(process.poll() is not None for process in running)
        if is_done():
            return
        if has_failed:
            raise click.ClickException(f"a process ended early or timed out: use --keep, and see the logs in {folder}")
        time.sleep(LOOK_S)


def is_listening(port: int, host: str = HOST) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((host, port)) == 0
