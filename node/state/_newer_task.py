"""Tells a site that its served task has a successor, as after retraining."""

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.tree import StateReader
from bflnode.node.config.home import Home
from bflnode.node.task_profile import profile_of

from .served_task import (
    has_stopped_training,
    has_trained,
    last_successful_round,
    read_choice,
    trusted_tasks,
    was_cancelled,
)


def newer_task_caution(genesis: Genesis, state: StateReader, account: AccountId, home: Home, served: Task) -> str:
    """A sentence that names the newest finished task after `served`; empty if there is none.

    Any member can publish a task, so only the owner's trusted tasks count, those that the site has trained in, and
    those that the served task's requester has published under the same name.

    Raises:
        HomeError: the choice or the approvals cannot be read.
    """
    later = [task for task in all_tasks(state) if task.number > served.number and _has_final_model(state, task)]
    if not later:
        return ""
    keys = lineage(state, account)
    trusted = {task.id for key in keys for task in trusted_tasks(genesis, [served, *later], key, home)}
    is_chosen, series = bool(read_choice(home)), (served.requester, served.specification.name)
    is_own = served.requester in keys or has_trained(state, served, keys)
    is_stopgap = not (is_own and (is_chosen or served.id in trusted))
    for task in reversed(later):
        news = f"This is the model of task {served.number}, and task {task.number} has a newer one"
        if task.id in trusted and is_chosen:
            return f"{news}. `model use` has chosen the older task: `bflnode model use --clear` switches."
        is_retraining = (task.requester, task.specification.name) == series
        is_related = is_retraining or (is_stopgap and has_trained(state, task, keys))
        if task.id not in trusted and is_related:
            return f"{news}. This site has not approved that task: `bflnode model use {task.number}` switches."
    return ""


def _has_final_model(state: StateReader, task: Task) -> bool:
    is_finished = profile_of(task).has_model and has_stopped_training(task) and not was_cancelled(task)
    return is_finished and last_successful_round(state, task) > 0
