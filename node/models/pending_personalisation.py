"""A round that a site has trained, and not yet personalised. Its files outlive a restart and the pruning of blobs.

data/own/TASK.pending            the record; without it, the other files are leftovers
data/own/TASK.pending-trained    the trained model, without compression
data/own/TASK.pending-base       the round's base model
data/own/TASK.pending-earlier    the previous round's base model, for momentum
data/own/TASK.pending-previous   the moving average so far
data/own/TASK.pending-new-*      the results, until they are stored

The inputs are hard links, so they take no time or space. A withdrawal deletes them with the task's other local models.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.codec.types import Hash
from bflnode.node.api.site_model_types import PERSONALISED
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_checks import check_withdrawals
from bflnode.node.privacy.held import ensure_folder
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.workers.job_files import remove_results, repeat_result
from bflnode.storage.durable import is_regular_file, write_durably
from bflnode.storage.errors import disk_errors

from .postponement import is_postponed, postpone, resume
from .stored_models import latest_model

PendingFile = Literal["trained", "base", "earlier", "previous", "new-model", "new-average"]


@dataclass(frozen=True, slots=True)
class PendingPersonalisation:
    """The facts of a round's training that its personalisation needs, apart from the task's settings.

    Attributes:
        number: the learning round.
        attempt: the attempt that has trained.
        dataset: the dataset's name.
        version: the dataset's version during training.
        needs_job: whether the personalised model must be computed. Otherwise it is the trained model.
        seed: the training job's public seed.
        momentum: the share of the step from `earlier` to `base` that preceded training; None for no such step.
        previous_name: the file name of the moving average so far; empty if there is none.
        age: the rounds since that average was written.
        keeps_average: whether a later round continues the new average.
        generators: see `TrainResult.generators`.
    """

    number: int
    attempt: int
    dataset: str
    version: str
    needs_job: bool
    seed: int
    momentum: float | None
    previous_name: str
    age: int
    keeps_average: bool
    generators: str

    @property
    def entry(self) -> LedgerEntry:
        """Names the dataset for `check_withdrawals`."""
        return LedgerEntry(event=Event.MODEL, dataset=self.dataset, version=self.version)


_RECORD = TypeAdapter(PendingPersonalisation)


def pending_file(home: Home, task: Hash, name: PendingFile) -> Path:
    """The place of an input or a result."""
    return home.own_models.absolute() / f"{task.hex()}.pending-{name}"


def load_pending(home: Home, task: Hash) -> PendingPersonalisation | None:
    """A task's pending round; None if there is none, or if its files are damaged or from an earlier backup."""
    path = _record_path(home, task)
    with disk_errors(path, "reading a pending personalisation"), suppress(FileNotFoundError, ValidationError):
        found = _RECORD.validate_json(path.read_bytes())
        latest = latest_model(home, PERSONALISED, task.hex())
        is_superseded = latest is not None and (latest.round or 0) > found.number
        return found if is_regular_file(pending_file(home, task, "trained")) and not is_superseded else None
    return None


def awaited_pending(home: Home, task: Hash) -> PendingPersonalisation | None:
    """`load_pending` for callers that would wait for the round: None while it is postponed."""
    return None if is_postponed(home, task, PERSONALISED) else load_pending(home, task)


def postpone_pending(store: DatasetStore, task: Hash) -> None:
    """Mark a round as postponed, unless a withdrawal has just deleted it, and free the space of its partial results."""
    home = store.home
    remove_results([pending_file(home, task, "new-model"), pending_file(home, task, "new-average")])
    with store.ledger.locked(), disk_errors(home.own_models, "postponing a personalisation"):
        if _record_path(home, task).exists():
            postpone(home, task, PERSONALISED)


def tasks_with_pending_files(home: Home) -> list[Hash]:
    """The tasks with a pending round, or with its leftovers."""
    with disk_errors(home.own_models, "listing the pending personalisations"):
        keys = {path.name.partition(".")[0] for path in home.own_models.glob(f"{'[0-9a-f]' * 64}.pending*")}
    return [Hash(bytes.fromhex(key)) for key in sorted(keys)]


def store_pending(
    store: DatasetStore, task: Hash, pending: PendingPersonalisation, inputs: Mapping[PendingFile, Path]
) -> None:
    """Link a round's inputs, and then store its record durably. An input that a withdrawal has deleted is left out.

    The round replaces a postponed one, unless that is later: a restored node may train while it replays old blocks.

    Raises:
        PolicyError: people were withdrawn from the dataset during training.
    """
    home = store.home
    with store.ledger.locked():
        check_withdrawals(store, pending.entry)
        if (stored := load_pending(home, task)) is not None and stored.number > pending.number:
            return
        discard_pending(home, task)
        ensure_folder(home.own_models)
        for name, source in inputs.items():
            if is_regular_file(source):
                repeat_result(source, pending_file(home, task, name))
        with disk_errors(home.own_models, "noting a pending personalisation"):
            write_durably(_record_path(home, task), _RECORD.dump_json(pending), mode=KEY_MODE)


def discard_pending(home: Home, task: Hash) -> None:
    """Delete a task's record first, and then its other pending files."""
    with disk_errors(home.own_models, "removing a pending personalisation"):
        for path in (_record_path(home, task), *home.own_models.glob(f"{task.hex()}.pending*")):
            path.unlink(missing_ok=True)
    resume(home, task, PERSONALISED)


def _record_path(home: Home, task: Hash) -> Path:
    return home.own_models / f"{task.hex()}.pending"
