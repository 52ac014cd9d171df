"""Gives every process of the tests a fork server for recipes, which the product has only in a testnet.

That server is itself a fork of `ready_python`, which saves it about seven CPU seconds. So that recipes can be forked,
testnets, experiments and drafts use no sandbox here unless they ask for it.
"""

from contextvars import ContextVar
from dataclasses import replace

from bflnode.fl.recipes import process
from bflnode.node.config import default_sandbox
from bflnode.node.workers import recipe_forks
from bflnode.node.workers.recipe_forks import fork_recipe
from tests.fork_server import fork_server
from tests.ready_python import REAL_PYTHON, RECIPE_IMPORTS, ready_python


def fork_recipes():
    """Apply this to the present process and its forks."""
    default_sandbox.IS_DEFAULT = False
    recipe_forks.fork_recipe = _fork_at_once
    process.RECIPE_FORK = ContextVar("recipe_fork", default=lambda start: _fork_at_once(fork_server().client, start))


def _fork_at_once(launcher, start):
    if start.python in (REAL_PYTHON, ready_python()):
        start = replace(start, python=ready_python(*RECIPE_IMPORTS))
    return fork_recipe(launcher, start)
