"""Makes the "reachable" archive: a testnet that guests can join, and the home of a guest who has joined it.

`freeze.py` runs this with the packages and tests of the version to be frozen. The host runs `testnet up lab --data
patients.csv --unit patient --address 127.0.0.1`, so the release divides one table among three nodes, and trains on it
with differential privacy. Version 0.10.0 divides it by a seeded shuffle, under which one person moves other persons to
another node. The guest alice joins by invitation with a table of her own, and the task is done. Bob's invitation is
unused.

`lab/` is the testnet, `alice/` the guest's home, and `sites/` has the sources and the invitations. `released.json` has
the release's JSON output for the stopped homes of node0 and alice.
"""

import json
import sys
from pathlib import Path

from bflnode.client import connect
from bflnode.node.testnets.folder import free_ports
from tests.compat.gam import save_patients
from tests.compat.invited import output, stop
from tests.compat.skewed import KINDS, scored_kinds
from tests.compat.studies import do, wait_until

NODES, HOST, GUEST = 3, "lab/node0", "alice"

COMMANDS = (
    *("status", "account", "chain head", "journal", "members", "data list", "data policy shard", "data report"),
    *("task list", "task show 0", "rounds", "round 2", "reward audit", "model list --scores"),
    "model predict FOLDER/sites/new.csv --which global",
)


def learn(folder: Path) -> None:
    """Start the host's nodes and the guest's, and wait for the task's end."""
    sites, lab = folder / "sites", folder / "lab"
    table = ("--data", sites / "patients.csv", "--outcome", "state", "--unit", "patient")
    do("testnet", "up", lab, *table, "-v", NODES, "--address", "127.0.0.1")
    for name in (GUEST, "bob"):
        do("invite", name, "-o", sites / f"{name}.invitation", "--home", lab)
    own = ("--data", sites / f"{GUEST}.csv", "--unit", "patient", "--port", *free_ports(0, 1), "--rpc-port", 0)
    do("start", "--join", sites / f"{GUEST}.invitation", *own, "--background", "--yes", "--home", folder / GUEST)
    for site in (HOST, GUEST):
        with connect(folder / site) as node:
            wait_until("the task is done", lambda: [task["status"] for task in node.tasks()] == ["done"])
        wait_until("its models are scored", lambda site=site: scored_kinds(folder, site, "0") == set(KINDS))


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    (folder / "sites").mkdir(parents=True)
    for seed, (name, persons) in enumerate({"patients": 600, GUEST: 200, "new": 10}.items(), 5):
        save_patients(folder / "sites" / f"{name}.csv", seed, persons)
    try:
        learn(folder)
    finally:
        stop(folder)
        stop(folder / "lab")
        do("testnet", "down", folder / "lab")
    recorded = {site: {line: output(folder, site, line) for line in COMMANDS} for site in (HOST, GUEST)}
    recorded[HOST]["invite"] = output(folder, HOST, "invite")
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
