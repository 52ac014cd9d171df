"""The recipes that an audit may run: those that the home's owner has approved with `--validate`."""

import tempfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from bflnode.consensus.chain.task import Task
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.recipes.learner import stop_processes
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.workers.jobs import RecipeRun


class NotRecomputedError(Exception):
    """A check needs a recipe that is not approved or that fails here. This is no fault of the chain."""


class AuditRecipes:
    """Provides recipes with a state and a process apart from the node's own, until the stack closes."""

    def __init__(self, home: Home | None, genesis_tasks: int, stack: ExitStack) -> None:
        self._home = home
        self._genesis_tasks = genesis_tasks
        self._stack = stack
        self._runs: dict[bytes, RecipeRun] = {}

    def run_for(self, task: Task, model: TaskModel) -> RecipeRun:
        """The task's recipe, in its sandbox if the approval has one; raises `NotRecomputedError`."""
        if task.id in self._runs:
            return self._runs[task.id]
        if self._home is None:
            raise NotRecomputedError(f"{model.label} runs only for a home that has approved it")
        requester = None if task.number < self._genesis_tasks else task.requester
        settings = model.manifest.recipe_settings
        try:
            approved = RecipeStore(self._home).installation(model.id, task.id, requester, None, settings)
        except (DatasetError, HomeError) as error:
            raise NotRecomputedError(str(error)) from error
        state = self._stack.enter_context(tempfile.TemporaryDirectory(prefix="bflnode-verify-"))
        log = str(Path(approved.log).with_suffix(".audit.log"))
        self._stack.callback(stop_processes, log)
        self._runs[task.id] = RecipeRun(replace(approved, state=state, log=log))
        return self._runs[task.id]
