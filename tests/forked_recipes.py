"""Forks the recipes that use torch from a process that has imported it, which saves each about seven CPU seconds.

This holds in the test process and in every node, worker and program of the fork server. A recipe still gets a new
interpreter in the sandbox, with another Python, and if it does not mention torch.

So that this applies to them, testnets, experiments and drafts use no sandbox here unless they ask for it.
"""

import subprocess
from types import SimpleNamespace

from bflnode.fl.recipes import process
from bflnode.node.config import default_sandbox
from tests.ready_python import REAL_PYTHON, RECIPE_IMPORTS, ready_python


def fork_recipes():
    """Apply this to the present process and its forks."""
    default_sandbox.IS_DEFAULT = False
    process.subprocess = SimpleNamespace(**vars(subprocess) | {"Popen": _start_supervisor})


def _start_supervisor(command, *, cwd, **options):
    place = command.index(str(cwd)) + 1  # the recipe's own command follows its work folder
    uses_torch = any(b"torch" in source.read_bytes() for source in (cwd / "recipe").rglob("*.py"))
    if uses_torch and command[place] in (REAL_PYTHON, ready_python()):
        command = [*command[:place], ready_python(*RECIPE_IMPORTS), *command[place + 1 :]]
    return subprocess.Popen(command, cwd=cwd, **options)
