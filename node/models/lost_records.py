"""The effects of a restore or rebuild on a site's models, final scores and default task, with the next steps."""

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.keys import parse_account
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.task_result import has_stopped_training, was_cancelled
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.rebuilt_home import load_former_use
from bflnode.node.privacy.datasets.used_data import predates_ledger
from bflnode.node.privacy.ledger import Approval, Event, PrivacyLedger
from bflnode.node.task_profile import profile_of

from .final_scores import registered_commitment


def removed_keys(home: Home) -> tuple[AccountId, ...]:
    """The earlier keys of a member that was removed and has returned. Raises `HomeError`."""
    former = load_former_use(home)
    return () if former is None else tuple(map(parse_account, former.accounts))


def unscored_reason(task: Task) -> str:
    """Why a task that a lost home registered for has no final scores."""
    if not has_stopped_training(task):
        cause = "This home has no record of the dataset that the lost home registered for the task"
        if TaskView(task.id, task.specification, task.terms).needs_registered_data:
            return f"{cause}, whose sums without noise cannot continue: run `bflnode task leave {task.number}`."
        return f"{cause}: to go on, run `bflnode task approve {task.number} --data NAME`."
    return (
        "There are no final scores: this home was rebuilt or has lost its data key, so it cannot tell which samples "
        f"the task trained on. Score the model on new samples with `bflnode model eval --task {task.number} "
        "--data FILE`."
    )


def lost_approval(state: StateReader, account: AccountId, home: Home, served: Task | None) -> Task | None:
    """The newest task that would replace the served one if the owner approved it in a home whose ledger is lost.

    The chain shows that this member took part, but not whether its owner or automatic approval decided so. Such a task
    is therefore never served by default.
    """
    ledger, keys = PrivacyLedger(home.privacy_ledger), (*lineage(state, account), *removed_keys(home))
    for task in reversed(all_tasks(state)):
        if served is not None and task.number <= served.number:
            return None
        is_behind = served is not None and (was_cancelled(task) or not has_stopped_training(task))
        if is_behind or not profile_of(task).has_model:
            continue
        entries = ledger.entries(task.id.hex())
        if any(one.approval in (Approval.MANUAL, Approval.AUTOMATIC) or one.event is Event.REJECTED for one in entries):
            continue
        if registered_commitment(state, task, keys) is not None and not predates_ledger(home, ledger, task.id.hex()):
            return task
    return None


def lost_approval_text(task: Task) -> str:
    """A clause with the cause and the next step. It leaves out the task's name, which another member has chosen."""
    return (
        f"this site took part in task {task.number}, but this home has no record of its approval, as after a restore "
        f"or the loss of the privacy ledger: to serve that task's model, run `bflnode model use {task.number}`"
    )
