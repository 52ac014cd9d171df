"""Unpacks the archives that `freeze.py` made, for any test that needs the files of a released version."""

import json
import re
import tarfile
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import Any

from click.testing import Result

from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.testnets import homes
from bflnode.node.testnets.folder import free_ports
from tests.e2e.network import Network
from tests.node.command_line import read, run
from tests.waiting import eventually

FROZEN = Path(__file__).with_name("frozen")
"""A folder for each version of the formats; docs/how-to/upgrading.md says which commits they are of."""

PORT = re.compile(r"(?<=port = )[1-9]\d*|(?<=/tcp/)\d+")


def unpack(name: str, folder: Path) -> Path:
    """Extract an archive such as "3/tabular" into a folder, and return the folder."""
    with tarfile.open(FROZEN / f"{name}.tar.xz") as files:
        files.extractall(folder)
    return folder


def recorded(folder: Path, home: str) -> Any:
    """The release's own JSON output for a home of an unpacked "tabular", "founders" or "studies" archive."""
    return json.loads((folder / "released.json").read_text())[home]


def awake(directory: Path, *guests: Path) -> Network:
    """An unpacked network and any guests' homes, moved to free ports: their original ports may be in use."""
    roots = (*directory.iterdir(), *guests)
    paths = [path for root in roots for name in ("config/config.toml", "data/peers.json") for path in root.glob(name)]
    settings = {path: path.read_text() for path in paths}
    ports = sorted({int(port) for text in settings.values() for port in PORT.findall(text)})
    moved = dict(zip(ports, free_ports(0, len(ports)), strict=True))
    for path, text in settings.items():
        path.write_text(PORT.sub(lambda found: str(moved[int(found.group())]), text))
    return Network(directory)


def without_baselines(network: Network, *, keep: str = "") -> Network:
    """Turn off the local-only baseline at all sites but `keep`, for a test that does not read it."""
    for settings in network.directory.glob("*/config"):
        if settings.parent.name != keep:
            change_settings(Home(settings.parent), {"training": {"control": False}})
    return network


def start_without_upgrade(network: Network, *names: str) -> None:
    """Start the named nodes, or all, one by one: `testnet up` for a whole network would upgrade its chain."""
    for name in names or network.testnet.nodes:
        network.up(name)


def upgrade(network: homes.Testnet, directory: Path) -> Result:
    """Have all nodes of a network approve an upgrade of their chain, and apply it."""
    files = [directory / f"{home.root.name}.json" for home in network.homes]
    for home, file in zip(network.homes, files, strict=True):
        read("chain", "upgrade", "approve", "--last-block", 100_000, "-o", file, "--home", home.root)
    return run("chain", "upgrade", "apply", *files, "--home", network.homes[0].root, "--json")


def wait_until_cancelled(folder: Path, members: Sequence[str], tasks: Sequence[str]) -> None:
    """Wait until the members of a running network know that its upgrade has ended these outdated tasks."""
    for name, task in product(members, tasks):
        shown = ("task", "show", task, "--home", folder / name)
        eventually(f"{task} has ended", lambda shown=shown: read(*shown)["status"] == "cancelled")
