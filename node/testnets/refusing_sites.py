"""Asks the privacy gates of a stopped trial whether its sites can go on, as after a withdrawal or a copy."""

import logging
import shlex
from dataclasses import dataclass

from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, HomeError
from bflnode.node.owner.approvals import load_gate
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.rebuilt_home import ON_HOLD, is_on_hold
from bflnode.node.privacy.datasets.used_data import used_data
from bflnode.node.privacy.datasets.withdrawal_checks import check_withdrawals
from bflnode.node.privacy.disclosure.cohorts import has_registered_content
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import open_reader
from bflnode.storage.errors import CorruptStore

from .folder import Testnet

_log = logging.getLogger(__name__)

_CHANGED = (
    "its data has changed since the task began, as by a withdrawal, and the difference of two sums without noise "
    "would expose that change: start a new trial with `bflnode testnet run`, on data without the withdrawn people"
)


@dataclass(frozen=True, slots=True)
class _Refusal:
    site: str
    task: TaskView
    reason: str


def require_willing_sites(testnet: Testnet) -> None:
    """Raise `HomeError` if the unfinished task cannot go on, and warn of sites that it would go on without."""
    refusals = [found for home in testnet.homes if (found := _refusal(home))]
    if not refusals:
        return
    task, sites = refusals[0].task, len(testnet.nodes)
    is_pinned = any(one.task.profile.pins_cohort and one.task.pinned and one.task.takes_part for one in refusals)
    needed = sites if is_pinned else task.specification.clients_min
    groups = {one.reason: [other.site for other in refusals if other.reason == one.reason] for one in refusals}
    reasons = ". ".join(f"{', '.join(names)}: {reason}" for reason, names in groups.items())
    if sites - len(refusals) < needed:
        raise HomeError(
            f"this trial cannot go on: {len(refusals)} of {sites} sites would refuse, and the task needs {needed}. "
            f"{reasons}"
        )
    _log.warning("Warning: the task goes on without some sites, so its rounds may wait for them. %s", reasons)


def _refusal(home: Home) -> _Refusal | None:
    try:
        with open_reader(home) as reader:
            gate, context = load_gate(home, reader, is_writing=False)
    except CorruptStore:  # its node replaces the chain from its peers
        return None
    found = (_Refusal(home.root.name, task, _reason(gate, task)) for task in context.open_tasks)
    return next((one for one in found if one.reason), None)


def _reason(gate: Gate, task: TaskView) -> str:
    store = gate.store
    if task.participant is None and not task.is_founding:  # its dataset is not known yet
        return ""
    try:
        if is_on_hold(store.home):
            raise PolicyError(ON_HOLD)
        name = used_data(store, task).dataset or FIRST
        if not store.path(name).is_file():  # a recipe may read files of its own
            return ""
        is_pinned = task.profile.pins_data and task.takes_part
        if is_pinned and not has_registered_content(store, task, gate.task_data(Event.MODEL, task, name).entry):
            return _CHANGED
        check_withdrawals(store, store.describe(Event.MODEL, name))
    except (PolicyError, DatasetError) as error:
        folder = shlex.quote(str(store.home.root.parent))
        return f"{error} (give commands `--home {folder}`)"
    return ""
