"""The "trial" archive: the folder that `testnet run --sites` leaves, and the models that one site has exported.

South codes its wards differently, and has a column mapping. Many patients share each of the `WARD_CODES`. From format
10 on, the mapping also has a `RARE_WARD`, which a global model's file must omit.

`sites/` has the sources, `results/` south's exported models, and `released.json` the release's JSON output for south's
stopped home and for `testnet report`. From format 11 on, it also has the task that the folder gives on a new network.
"""

from pathlib import Path
from typing import Any

from bflnode.node.testnets.folder import free_ports
from tests.compat.studies import do
from tests.node.command_line import read, run

SITES, ROWS = ("north", "south"), 200

WARD_CODES = {"cardiology": "K1", "surgery": "K2", "other": "K3"}

RARE_WARD = "annex"
"""Two patients have it."""

PREDICT = "model predict FOLDER/sites/south.csv --which"


def task_on_new_network(trial: Path, home: Path) -> dict[str, Any]:
    """Found a network with a trial's dictionary and north's table, and publish the trial's task there."""
    table = ("--schema", trial, "--data", trial / "sites" / "north.csv")
    address = ("--address", "127.0.0.1", "--port", *free_ports(0, 1), "--rpc-port", 0)
    publish = ("task", "publish", trial, "--set", "participants=3", "--home", home)
    try:
        do("found", "--name", "north", *table, *address, "--start", "--yes", "--home", home)
        plan = read(*publish, "--dry-run")
        do(*publish, "--yes")
        return {"plan": plan} | {line: read(*line.split(), "--home", home) for line in ("task show 0", "data list")}
    finally:
        run("stop", "--home", home)
