"""Holds back a home that was rebuilt without a backup, and so lacks the lost home's withdrawals and rejections.

Such a home releases nothing until its owner confirms, and earlier tasks need a new approval. The command that makes a
home does not always know that it is rebuilt, so the node also watches the chain. Homes of testnets, and those from
before version 0.6.0, are never held here. The new home of a member that was removed and has returned counts as rebuilt.

A home that was restored from a backup lacks the later rejections. Earlier tasks need a new approval there too, unless
it takes part in them already.
"""

import logging
import os
from collections.abc import Callable, Mapping
from threading import get_ident

from pydantic import BaseModel, ConfigDict, ValidationError

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.membership import governance, lineage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.clock import now_ms
from bflnode.storage.durable import TEMPORARY_SUFFIX, atomic_file, sync_folder
from bflnode.storage.errors import disk_errors

from .returned_member import FormerUse, former_use
from .store import DatasetStore

_log = logging.getLogger(__name__)

ON_HOLD = (
    "this home was rebuilt without the earlier withdrawals, rejections and policies, so it releases nothing: repeat "
    "them, then run `bflnode data withdraw --confirm-list`"
)

NEW_SPLIT = (
    "the train/test split depends on config/data.key, which is new in this rebuilt home: earlier models may have "
    "trained on today's test rows, so their metrics here can be too good"
)

UNKNOWN_HISTORY = (
    "the lost home's tasks and spent privacy budget may be missing here until this node is admitted and has caught up"
)


class HomeOrigin(BaseModel):
    """How a home was made.

    Attributes:
        account: its first account, if known. After `keys switch` the home has another, and has lost nothing.
        made_ms: when it was made, or last restored.
        has_imported_key: whether the account's key is older than the home.
        is_rebuilt: whether the account, or one that it replaces, has had another home.
        earlier_tasks: ids of the open tasks once a rebuilt or restored home's chain has reached `made_ms`.
        copy_stamp: identifies the copy of a rebuilt or restored home; empty in any other.
        former_use: the tasks of removed members that had this one's name, once the chain has shown that.
    """

    model_config = ConfigDict(frozen=True)

    account: str
    made_ms: int
    has_imported_key: bool = False
    is_rebuilt: bool = False
    earlier_tasks: tuple[str, ...] | None = None
    copy_stamp: str = ""
    former_use: FormerUse | None = None


def load_origin(home: Home) -> HomeOrigin | None:
    """The home's record, if it has one. Raises `HomeError`."""
    try:
        return HomeOrigin.model_validate_json(home.origin_file.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValidationError) as error:
        raise HomeError(
            f"{home.origin_file} cannot be read, so no dataset is used: restore it from a backup, or delete it if this "
            "home was not rebuilt"
        ) from error


def record_origin(home: Home, *, has_imported_key: bool, is_rebuilt: bool) -> None:
    """Write the record of a new home."""
    origin = HomeOrigin(account=account_text(home.load_account()), made_ms=now_ms(), has_imported_key=has_imported_key)
    if is_rebuilt:
        _hold(home, origin)
    else:
        _save(home, origin)


def update_origin(
    store: DatasetStore, read_context: Callable[[], GateContext], state: StateReader, account: AccountId, time_ms: int
) -> None:
    """Record what the chain shows at block time `time_ms`. The node calls this before it starts a block's duties."""
    record_restore(store.home)
    origin = load_origin(store.home)
    if origin is None:
        return
    if origin.former_use is None and governance(state).removed and (context := read_context()).former_keys:
        origin = _record_return(store.home, origin, former_use(context))
    if not origin.is_rebuilt:
        is_heir = origin.account == account_text(account) and len(lineage(state, account)) > 1
        if is_heir or (origin.has_imported_key and _has_foreign_registration(store, read_context())):
            origin = _hold(store.home, origin)
            _log.warning("%s; %s", ON_HOLD, NEW_SPLIT)
    if origin.copy_stamp and origin.earlier_tasks is None and time_ms >= origin.made_ms:
        earlier = tuple(task.id.hex() for task in open_tasks(state) if not _is_published_since(task, origin.made_ms))
        _save(store.home, origin.model_copy(update={"earlier_tasks": earlier}))


def record_restore(home: Home) -> None:
    """If the home is an unconfirmed copy outside a testnet, record when that was first seen."""
    if home.has_confirmed_withdrawals() or home.is_in_testnet():
        return
    origin, stamp = load_origin(home) or HomeOrigin(account="", made_ms=0), _copy_stamp(home)
    if origin.copy_stamp != stamp:
        _save(home, origin.model_copy(update={"made_ms": now_ms(), "earlier_tasks": None, "copy_stamp": stamp}))


def is_on_hold(home: Home) -> bool:
    """Whether a rebuilt home still waits for its owner's confirmation."""
    origin = load_origin(home)
    return origin is not None and origin.is_rebuilt and not home.has_confirmed_withdrawals()


def load_former_use(home: Home) -> FormerUse | None:
    """The use that a returned member's home has inherited; None in any other home. Raises `HomeError`."""
    origin = load_origin(home)
    return None if origin is None else origin.former_use


def rebuilt_notes(home: Home) -> dict[str, str]:
    """The differences between a rebuilt home and the lost one, by topic; empty for any other home."""
    origin = load_origin(home)
    if origin is None or not origin.is_rebuilt:
        return {}
    notes = {"on_hold": ON_HOLD} if is_on_hold(home) else {}
    if origin.former_use is not None:
        notes["earlier_key"] = origin.former_use.text
    if home.invitation_file.exists() or origin.earlier_tasks is None:
        notes["history"] = UNKNOWN_HISTORY
    return notes | {"split": NEW_SPLIT}


def hold_facts(notes: Mapping[str, str]) -> list[tuple[str, str]]:
    """Those of `rebuilt_notes` that belong beside a privacy budget, with their labels."""
    return [(topic.replace("_", " "), notes[topic]) for topic in ("earlier_key", "on_hold") if topic in notes]


def needs_new_approval(store: DatasetStore, task: TaskView) -> bool:
    """Whether the lost home may have rejected a task, which the owner has not approved in this one."""
    origin = load_origin(store.home)
    if origin is None or not origin.copy_stamp:
        return False
    if origin.earlier_tasks is not None and task.key not in origin.earlier_tasks:
        return False
    if not origin.is_rebuilt and (task.takes_part or task.is_founding):
        return False
    approvals = (entry for entry in store.ledger.entries(task.key) if entry.approval is Approval.MANUAL)
    return not any(task.takes_part or entry.time_ms >= origin.made_ms for entry in approvals)


def check_rebuilt_home(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if an output has to wait for the owner."""
    if is_on_hold(store.home):
        raise PolicyError(ON_HOLD)
    is_owners = entry.approval is Approval.MANUAL or entry.event is Event.COUNT  # its registration was checked first
    if not is_owners and needs_new_approval(store, task):
        raise PolicyError(
            "it may have been rejected before this home was restored or rebuilt: "
            f"run `bflnode task approve {task.key[:12]}`"
        )


def _copy_stamp(home: Home) -> str:
    try:
        return home.withdrawal_stamp().decode().strip()
    except FileNotFoundError:
        return "no list"


def _is_published_since(task: Task, time_ms: int) -> bool:
    """The state has a task's time of publication only until the validators accept it."""
    return task.status is TaskStatus.PROPOSED and task.opened_ms >= time_ms


def _has_foreign_registration(store: DatasetStore, context: GateContext) -> bool:
    """Whether the account has registered for a task from a home with another ledger and data key."""
    for task in context.tasks:
        if task.participant is None or any(one.commitment for one in store.ledger.entries(task.key)):
            continue
        if store.recognise(task.id, task.participant.data_commitment) is None:
            return True
    return False


def _record_return(home: Home, origin: HomeOrigin, use: FormerUse) -> HomeOrigin:
    """Hold the home even if its owner has confirmed it before: that was without knowing of this use."""
    origin = _hold(home, origin.model_copy(update={"former_use": use}))
    _log.warning("%s", use.text)
    _log.warning("%s; %s", ON_HOLD, NEW_SPLIT)
    return origin


def _hold(home: Home, origin: HomeOrigin) -> HomeOrigin:
    """The stamp goes first: after a crash, a rebuilt home must not look confirmed."""
    with disk_errors(home.withdrawal_stamp_file, "marking the home as rebuilt"):
        home.withdrawal_stamp_file.unlink(missing_ok=True)
        sync_folder(home.withdrawal_stamp_file.parent)
    rebuilt = origin.model_copy(update={"is_rebuilt": True, "copy_stamp": _copy_stamp(home)})
    _save(home, rebuilt)
    return rebuilt


def _save(home: Home, origin: HomeOrigin) -> None:
    """The node and `data withdraw` may write at the same time, so each has its own temporary file."""
    suffix = f".{os.getpid()}-{get_ident()}{TEMPORARY_SUFFIX}"
    with (
        disk_errors(home.origin_file, "recording how the home was made"),
        atomic_file(home.origin_file, mode=KEY_MODE, suffix=suffix) as file,
    ):
        file.write(origin.model_dump_json().encode())
