"""Selects the task whose model a node serves by default, and reports successors. Other members cannot select it."""

from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.archive import SUMMARIES
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.task_result import has_stopped_training, last_successful_round, was_cancelled
from bflnode.node.chain.testnet_series import is_in_series
from bflnode.node.config.home import Home, HomeError
from bflnode.node.privacy.ledger import Approval, PrivacyLedger, approved_tasks
from bflnode.node.task_profile import profile_of
from bflnode.storage.durable import write_durably


def choice_file(home: Home) -> Path:
    """The file that `bflnode model use` writes. It is read for each request, so a change needs no restart."""
    return home.configuration_file.with_name("served-task")


def read_choice(home: Home) -> str:
    """The hexadecimal id of the task that the owner chose; empty if there is no choice.

    Raises:
        HomeError: the file cannot be read.
    """
    try:
        return choice_file(home).read_text("ascii", errors="replace").strip()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise HomeError(f"cannot read {choice_file(home)}: {error.strerror}: check its permissions") from error


def write_choice(home: Home, task: str) -> None:
    """Store the owner's choice, a hexadecimal task id; an empty one clears it.

    Raises:
        HomeError: the file cannot be written.
    """
    try:
        write_durably(choice_file(home), f"{task}\n".encode("ascii"))
    except OSError as error:
        raise HomeError(f"cannot write {choice_file(home)}: {error.strerror}: check disk and permissions") from error


def trusted_tasks(genesis: Genesis, tasks: Sequence[Task], account: AccountId, home: Home | None) -> list[Task]:
    """The tasks of the genesis or of a testnet's series, and those that the owner published or explicitly approved."""
    approved = frozenset() if home is None else approved_tasks(home)
    return [
        task
        for task in tasks
        if task.number < len(genesis.tasks)
        or is_in_series(genesis, task)
        or task.requester == account
        or task.id.hex() in approved
    ]


def served_task(genesis: Genesis, state: StateReader, account: AccountId, home: Home | None) -> Task | None:
    """The chosen task, else the newest trusted task with a trained model, else the first that may still get one.

    A task that the site has published or trained in comes before any other, even if it was only approved automatically.
    Such a task comes after the trusted ones, and the oldest first, so that it never replaces a model that the site has
    trained. Then a task that has finished comes before any that runs, and that before any that was cancelled. A task
    that its requester's node may have cancelled for a site's wrong data replaces no earlier model.

    Returns:
        None if no task is chosen or trusted.

    Raises:
        HomeError: the choice or the approvals cannot be read, or the chosen task is not on the chain.
    """
    tasks = all_tasks(state)
    if home is not None and (choice := read_choice(home)):
        chosen = next((task for task in tasks if task.id.hex() == choice), None)
        if chosen is None:
            raise HomeError(
                f"the task in {choice_file(home)} is not on this chain: let the node catch up, or run "
                "`bflnode model use` with a task or --clear"
            )
        return chosen
    keys = lineage(state, account)
    own = {task.id for key in keys for task in trusted_tasks(genesis, tasks, key, home)}
    trusted = [task for task in tasks if task.id in own and profile_of(task).has_model]
    if not trusted:
        return None
    others = [task for task in tasks if task.id not in own and profile_of(task).has_model]
    candidates = trusted + [task for task in others if has_trained(state, task, keys)]
    preferred = sorted(candidates, key=partial(_serving_order, state, keys, own))
    allowed = (task for task in preferred if task.id in own or _was_approved_automatically(home, task))
    trained = next((task for task in allowed if last_successful_round(state, task)), None)
    return trained or min(trusted, key=lambda task: task.status is TaskStatus.CANCELLED)


def _was_approved_automatically(home: Home | None, task: Task) -> bool:
    """False in a home that has lost its record of the task."""
    entries = () if home is None else PrivacyLedger(home.privacy_ledger).entries(task.id.hex())
    return any(one.approval is Approval.AUTOMATIC for one in entries)


def _serving_order(
    state: StateReader, keys: Sequence[AccountId], trusted: Collection[Hash], task: Task
) -> tuple[int, ...]:
    is_suspect = was_cancelled(task) and profile_of(task).is_cancelled_early
    is_foreign = task.requester not in keys and not has_trained(state, task, keys)
    is_untrusted = task.id not in trusted
    age = task.number if is_suspect or is_untrusted else -task.number
    return is_suspect, is_foreign, is_untrusted, was_cancelled(task), not has_stopped_training(task), age


def has_trained(state: StateReader, task: Task, keys: Sequence[AccountId]) -> bool:
    """Whether a round has aggregated an update of a site, given its keys. This needs no archive."""
    if (summary := SUMMARIES.get(state, task.id)) is not None:
        return any(client.included for client in summary.clients_among(keys))
    return any(one.included for key in keys if (one := PARTICIPANTS.get(state, participant_key(task.id, key))))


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
