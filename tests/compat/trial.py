"""Makes the "trial" archive: the folder that `testnet run --sites` leaves, and the models that one site has exported.

`freeze.py` runs this with the packages and tests of the version to be frozen. South codes its wards differently, and
has a column mapping. Many patients share each of the `WARD_CODES`. From format 10 on, the mapping also has a
`RARE_WARD`, which a global model's file must omit.

`sites/` has the sources, `results/` south's exported models, and `released.json` the release's JSON output for south's
stopped home and for `testnet report`. From format 11 on, it also has the task that the folder gives on a new network.
"""

import json
import sys
from pathlib import Path
from typing import Any

from bflnode.node.testnets.folder import free_ports
from tests.compat.invited import output
from tests.compat.skewed import KINDS
from tests.compat.studies import do, patients, save_table
from tests.node.command_line import read, run

SITES, ROWS = ("north", "south"), 200

WARD_CODES = {"cardiology": "K1", "surgery": "K2", "other": "K3"}

RARE_WARD = "annex"
"""Two patients have it."""

PREDICT = "model predict FOLDER/sites/south.csv --which"

COMMANDS = (
    *("status", "chain head", "journal", "data list", "data policy shard", "task show 0", "rounds", "reward audit"),
    *("model list --scores", "model eval"),
    *(f"{PREDICT} {kind}" for kind in KINDS),
)


def save_sources(folder: Path) -> None:
    """Write each site's synthetic table, and south's column mapping."""
    folder.mkdir()
    for seed, site in enumerate(SITES):
        columns = patients(seed, ROWS)
        if site == "south":
            columns["ward"] = [WARD_CODES[ward] for ward in columns["ward"]]
            columns["ward"][:2] = RARE_WARD, RARE_WARD
        save_table(folder / f"{site}.csv", patient=[f"{site}-{row}" for row in range(ROWS)], **columns)
    codes = (*WARD_CODES.items(), ("other", RARE_WARD))
    (folder / "south.toml").write_text("".join(f'value.ward.{code} = "{ward}"\n' for ward, code in codes))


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


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    save_sources(sources := folder.with_name("sites"))
    do("testnet", "run", "--sites", sources, "--outcome", "state", "--unit", "patient", "--rounds", 3, "--keep", folder)
    sources.rename(folder / "sites")
    (folder / "results").mkdir()
    for kind in KINDS:
        output(folder, "south", f"model export --which {kind} -o FOLDER/results/{kind}.safetensors")
    recorded = {
        "south": {line: output(folder, "south", line) for line in COMMANDS},
        "report": read("testnet", "report", folder),
        "task": task_on_new_network(folder, folder.with_name("founder")),
    }
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
