"""Makes the "pending" archive: the seeded sites of `grouped` and a fifth one, stopped with three kinds of open work.

`freeze.py` runs this with the packages and tests of the version to be frozen. The fifth site, isle, is in north's group
and is no validator. It goes offline after round 3, and its home is not in the archive.

    task      kind                                 state
    valued    Shapley pay, at the first four       trained; awaits its valuation, and north's last personalisation
    clusters  the default method, with two groups  isle has missed round 4, which north has not personalised

Both jobs take milliseconds, so the nodes' launcher suspends them. `sites/` has the sources, `results/` each group's
model with its proof, and `released.json` the release's JSON output for north's stopped home.

From format 10 on, west has twice the others' samples, and so a size allowance in the valuation. `results/` also has an
export of the unfinished task.
"""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from bflnode.client import connect
from bflnode.node.testnets.folder import load_testnet, save_testnet
from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE
from bflnode.studies import start_testnet
from tests.compat.grouped import BUILT_IN, SITES, approve, publish, save_images, save_sources
from tests.compat.invited import output, stop
from tests.compat.skewed import PREDICT
from tests.compat.studies import do, wait_until

ABSENT = "isle"

RUNNING_ROUNDS = {"valued": 2, "clusters": 7}
"""The absent site misses its third round, and is dropped, before the last one."""

PENDING_ROUNDS = {"north": {"valued": 2, "clusters": 4}, ABSENT: {"clusters": 3}}
"""The suspended personalisations. A site trains no later round of that task."""

TASKS = {
    "valued": 'participants = 4\npay = "shapley"\nvalidation = "validation.npz"',
    "clusters": "participants = 5\nseed = 2",
}

COMMANDS = (
    *("status", "account", "chain head", "journal", "members", "reward audit", "reputation show", "task list"),
    *("tx list", "tx list --totals", "reward statement --task clusters"),
    *("round 3 --task clusters", "round 4 --task clusters"),
    *(f"task show {task}" for task in TASKS),
    *(f"{command} --task {task}" for command in ("rounds", "round 2", "clusters", "model list") for task in TASKS),
    *(f"{PREDICT} {task}" for task in TASKS),
)

SUSPENDING_LAUNCHER = f"""
from bflnode.fl import torch_setup

torch_setup.preload()

import trio
from bflnode.node.duties.personalisation import Personaliser
from bflnode.node.workers import launcher
from bflnode.node.workers.handle import WorkerHandle
from bflnode.node.workers.jobs import CoalitionsJob

async def personalise(self, task, pending, original=Personaliser._personalise):
    if {PENDING_ROUNDS}.get(self._store.home.root.name, dict()).get(task.specification.name) == pending.number:
        await trio.sleep_forever()
    await original(self, task, pending)

async def execute(self, job, on_progress, original=WorkerHandle._execute):
    if isinstance(job, CoalitionsJob):
        await trio.sleep_forever()
    return await original(self, job, on_progress)

Personaliser._personalise, WorkerHandle._execute = personalise, execute
launcher.main()
"""
"""A testnet's launcher, whose nodes never begin a valuation or one of the `PENDING_ROUNDS`."""


def found(folder: Path) -> None:
    """Make the sources and the homes."""
    sources = folder.with_name("sites")
    save_sources(sources)
    for unused in (*sources.glob("*.toml"), *sources.glob("*-checked.npz")):
        unused.unlink()
    save_images(sources / "west.npz", 3, row=1, count=400)
    save_images(sources / f"{ABSENT}.npz", 8, row=0)
    save_images(sources / "validation.npz", 9, row=0)
    for name, settings in TASKS.items():
        common = f'name = "{name}"\nreward = 0.01\nmin_participants = 4\nrounds = {RUNNING_ROUNDS[name]}'
        (sources / f"{name}.toml").write_text(f"{common}\n{settings}\n{BUILT_IN}\n")
    start_testnet(sites={site: sources / f"{site}.npz" for site in (*SITES, ABSENT)}, seed=1, directory=folder).close()
    sources.rename(folder / "sites")


def learn(folder: Path) -> None:
    """Run both tasks as far as the suspended jobs allow."""
    with connect(folder / "north") as node:
        for name in TASKS:
            publish(folder, name)
            approve(folder, name, "north")
        approve(folder, "clusters", ABSENT)
        wait_until("the valuation is due", lambda: node.task("valued")["status"] == "valuing")
        wait_until("isle has missed a round", lambda: node.task("clusters")["round"] > 4)
    (folder / "results").mkdir()
    for cluster in (0, 1):
        file = folder / "results" / f"group{cluster}.safetensors"
        do("task", "result", "clusters", "--cluster", cluster, "-o", file, "--home", folder / "south")


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    found(folder)
    os.chdir(folder / "sites")
    socket = str(folder / "run" / "launcher.sock")
    command = [sys.executable, "-c", SUSPENDING_LAUNCHER, socket, "--tied"]
    environment = {**os.environ, LAUNCHER_VARIABLE: socket}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as process:
        assert process.stdout.readline(), "the launcher has ended"
        try:
            do("testnet", "up", folder)
            learn(folder)
        finally:
            stop(folder)
    shutil.rmtree(folder / ABSENT)
    save_testnet(replace(load_testnet(folder), nodes=SITES))
    output(folder, "south", "model export --task clusters --which global -o FOLDER/results/unfinished.safetensors")
    recorded = {line: output(folder, "north", line) for line in COMMANDS}
    (folder / "released.json").write_text(json.dumps({"north": recorded}).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
