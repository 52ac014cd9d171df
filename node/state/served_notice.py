"""Tells an operator if this version serves another task's model than 0.4.0 did, which preferred the newest task."""

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.store.tables import all_tasks, current_edition
from bflnode.consensus.store.tree import StateReader
from bflnode.node.config.home import Home
from bflnode.node.task_profile import profile_of

from .served_task import last_successful_round, read_choice, served_task, trusted_tasks

_LAST_AFFECTED_EDITION = 5
"""0.4.0 cannot run on a chain of a later edition."""


def changed_model_notice(genesis: Genesis, state: StateReader, account: AccountId, home: Home) -> str:
    """The warning; empty if both versions serve the same task.

    Raises:
        HomeError: the choice or the approvals cannot be read.
    """
    if current_edition(state) > _LAST_AFFECTED_EDITION or read_choice(home):
        return ""
    served = served_task(genesis, state, account, home)
    trusted = trusted_tasks(genesis, all_tasks(state), account, home)
    trained = [task.number for task in trusted if profile_of(task).has_model and last_successful_round(state, task)]
    newest = max(trained, default=0)
    if served is None or newest <= served.number:
        return ""
    return (
        f"this node serves the model of task {served.number}, whereas 0.4.0 would serve the unfinished task {newest}: "
        f"choose with `bflnode model use {served.number}` or `bflnode model use {newest}`"
    )
