"""The "invited" archive: three validators that have used the features that format 6 added.

North founds the network, and invites south and east. All three approve tasks manually, and run recipes in the sandbox.

    task        kind                                        state
    builtin     the default method on a built-in network    done, with personalised models
    own         the same on an own model with BatchNorm     done, likewise
    refused     like "builtin"                              rejected by east, and unanswered by the others
    running     like "own"                                  stopped in the middle

A grant to east lacks east's signature, and `west.invitation` is unused. East withholds the column `ward`, and has
withdrawn a patient. `sites/` has the sources, and `released.json` the release's JSON output for each stopped home.
"""

import os
import signal
from pathlib import Path
from typing import Any

from bflnode.storage.home_lock import running_pid
from tests.compat.studies import wait_until
from tests.node.command_line import read

SITES = ("north", "south", "east")

DONE = ("builtin", "own")

RUNNING_ROUNDS = 5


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


def stop(folder: Path) -> None:
    """Stop all nodes at the same moment."""
    homes = [path.parent for path in folder.glob("*/config")]
    for process in filter(None, map(running_pid, homes)):
        os.kill(process, signal.SIGTERM)
    wait_until("all nodes have stopped", lambda: not any(map(running_pid, homes)))


def output(folder: Path, site: str, command: str) -> Any:
    """The JSON output of a recorded command."""
    return read(*command.replace("FOLDER", str(folder)).split(), "--home", folder / site)
