"""Makes the "invited" archive: three validators that have used the features that format 6 added.

`freeze.py` runs this with the packages and tests of the version to be frozen. North founds the network, and invites
south and east. All three approve tasks manually, and run recipes in the sandbox.

    task        kind                                        state
    builtin     the default method on a built-in network    done, with personalised models
    own         the same on an own model with BatchNorm     done, likewise
    refused     like "builtin"                              rejected by east, and unanswered by the others
    running     like "own"                                  stopped in the middle

A grant to east lacks east's signature, and `west.invitation` is unused. East withholds the column `ward`, and has
withdrawn a patient. `sites/` has the sources, and `released.json` the release's JSON output for each stopped home.
"""

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.client import connect
from bflnode.node.testnets.folder import free_ports
from bflnode.storage.home_lock import running_pid
from tests.compat.studies import do, patients, save_table, wait_until
from tests.node.command_line import read, run

SITES = ("north", "south", "east")

DONE = ("builtin", "own")

RUNNING_ROUNDS = 5

RECIPE = """from torch import nn


def build_model():
    return nn.Sequential(nn.Conv2d(1, 6, 2), nn.BatchNorm2d(6), nn.ReLU(), nn.Flatten(), nn.Linear(6, 3))
"""

TASKS = {
    "builtin": 'architecture = "mlp/1x2x2/3"\nrounds = 2',
    "own": 'recipe = "network"\nrounds = 2',
    "refused": 'architecture = "linear/1x2x2/3"\nrounds = 1',
    "running": f'recipe = "network"\nrounds = {RUNNING_ROUNDS}',
}

COMMANDS = (
    *("status", "account", "chain head", "journal", "validator list", "decision list", "invite", "reward audit"),
    *("data list", "data policy shard", "data policy points", "recipe list", "task list", "task pending"),
    *(f"task show {task}" for task in TASKS),
    *(f"{command} --task {task}" for command in ("model list", "round 2", "reward show") for task in DONE),
    *(f"model predict FOLDER/sites/inputs.npz --task builtin{flag}" for flag in ("", " --no-prior")),
)

COMMANDS_WITH_RECIPE = tuple(f"model predict FOLDER/sites/inputs.npz --task {task}" for task in ("own", "running"))


def save_sources(folder: Path) -> None:
    """Write the recipe, the task files, and each site's synthetic table and images."""
    (folder / "network").mkdir(parents=True)
    (folder / "network" / "recipe.py").write_text(RECIPE)
    for name, settings in TASKS.items():
        common = f'name = "{name}"\nreward = 0.01\nparticipants = 3\nmin_participants = 3\n'
        (folder / f"{name}.toml").write_text(f"{common}{settings}\ntraining.learning_rate = 0.02\n")
    for seed, site in enumerate(SITES):
        save_table(folder / f"{site}.csv", patient=[f"{site}-{row}" for row in range(120)], **patients(seed, 120))
        generator = np.random.default_rng([4, seed])
        labels = generator.choice(3, 150, p=np.roll([0.6, 0.3, 0.1], seed))
        pixels = generator.normal(0.3 + 0.4 * np.eye(4)[labels], 0.2).clip(0, 1).astype(np.float32)
        np.savez(folder / f"{site}.npz", x=pixels.reshape(-1, 2, 2), y=labels)
    np.savez(folder / "inputs.npz", inputs=pixels[:8].reshape(-1, 1, 2, 2))


def pending_decisions(home: Path) -> list[Any]:
    return read("decision", "list", "--home", home)["pending"]


def approve_decision(home: Path) -> None:
    """Sign the only pending decision, once it has arrived."""
    wait_until(f"{home.name} has the decision", lambda: len(pending_decisions(home)) == 1)
    do("decision", "approve", pending_decisions(home)[0]["code"], "--yes", "--home", home)


def found(folder: Path) -> None:
    """Start north, and admit the other sites by invitation."""
    north = ("--home", folder / "north")
    for index, (site, port) in enumerate(zip(SITES, free_ports(0, len(SITES)), strict=True)):
        options = ("--address", "127.0.0.1", "--port", port, "--rpc-port", 0, "--yes", "--home", folder / site)
        data = ("--data", folder / "sites" / f"{site}.csv", "--unit", "patient")
        if site == "north":
            do("found", "--name", site, "--start", *data, *options)
            continue
        invitation = read("invite", site, "--validator", *north)["invitation"]
        withheld = ("--exclude", "ward") if site == "east" else ()
        do("start", "--join", invitation, "--background", *data, *withheld, *options)
        for member in SITES[:index]:
            approve_decision(folder / member)
        wait_until(f"{site} validates", lambda count=index + 1: read("status", *north)["validators"] == count)


def publish(folder: Path, name: str, approving: tuple[str, ...] = SITES) -> None:
    """Publish a task at south, and approve it at some sites."""
    data = ("--data", "points") if "recipe" in TASKS[name] else ()
    do("task", "publish", folder / "sites" / f"{name}.toml", *data, "--yes", "--home", folder / "south")
    for site in SITES:
        home = ("--home", folder / site)
        wait_until(f"{site} has {name}", lambda home=home: name in run("task", "pending", *home).stdout)
        if site in approving:
            do("task", "approve", name, "--data", "points", *home)


def wait_for_baselines(folder: Path, name: str) -> None:
    """Wait until a task of two rounds is done, and every site has trained its last baseline."""
    for site in SITES:
        with connect(folder / site) as node:
            wait_until(f"{name} is done", lambda: node.task(name)["status"] == "done")
            wait_until("the baseline is trained", lambda: bool(node.journal(task=name)[-1]["control"]))


def learn(folder: Path) -> None:
    """Run the tasks, leave the decision and the invitation open, and stop the nodes during the last task."""
    sites, north, east = folder / "sites", ("--home", folder / "north"), ("--home", folder / "east")
    for site in SITES:
        do("data", "add", "points", sites / f"{site}.npz", "--disjoint", "--home", folder / site)
        do("recipe", "add", sites / "network", "--data", "points", "--requesters", "any", "--home", folder / site)
    do("data", "withdraw", "east-7", "--yes", *east)
    for name in DONE:
        publish(folder, name)
        wait_for_baselines(folder, name)
        do("model", "get", "--task", name, "--described", "--prior", "-o", folder / f"{name}.safetensors", *east)
    publish(folder, "refused", approving=())
    do("task", "reject", "refused", *east)
    do("decision", "draft", "--grant", "east", 5, "--send", "--yes", *north)
    approve_decision(folder / "south")
    do("invite", "west", "-o", folder / "west.invitation", *north)
    publish(folder, "running")
    with connect(folder / "north") as node:
        wait_until("it has two rounds", lambda: len(node.rounds("running")) >= 2)


def stop(folder: Path) -> None:
    """Stop all nodes at the same moment."""
    homes = [path.parent for path in folder.glob("*/config")]
    for process in filter(None, map(running_pid, homes)):
        os.kill(process, signal.SIGTERM)
    wait_until("all nodes have stopped", lambda: not any(map(running_pid, homes)))


def output(folder: Path, site: str, command: str) -> Any:
    """The JSON output of a recorded command."""
    return read(*command.replace("FOLDER", str(folder)).split(), "--home", folder / site)


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    save_sources(folder / "sites")
    os.chdir(folder / "sites")
    try:
        found(folder)
        learn(folder)
    finally:
        stop(folder)
    commands = (*COMMANDS, *COMMANDS_WITH_RECIPE)
    recorded = {site: {line: output(folder, site, line) for line in commands} for site in ("north", "east")}
    assert recorded["north"]["task show running"]["status"] != "done", "stopped late: try again"
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
