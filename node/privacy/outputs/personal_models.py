"""The files of a site's personalised models (`fl.train.personal`). No peer can fetch them.

data/own/TASK.personal                the model that the node measured last, and predicts with
data/own/TASK.ROUND.VERSION.average   the moving average after a round, on one version of the dataset

A withdrawal deletes all of them. Pruning deletes none, and the end of the task only the averages.
"""

from pathlib import Path

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import Hash
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import Context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_checks import check_withdrawals
from bflnode.node.privacy.held import ensure_folder
from bflnode.node.state.privacy_ledger import Entry
from bflnode.node.workers.worker_protocol import Memory, PersonalFiles
from bflnode.storage.durable import sync_folder
from bflnode.storage.errors import disk_errors


def personal_memory(home: Home, task: Hash) -> Memory | None:
    """A task's personalised model, as a memory that replaces the received model; None if there is none."""
    path = _model_path(home, task)
    with disk_errors(path, "looking for the personalised model"):
        return Memory(str(path.absolute()), share=1.0) if path.is_file() else None


def latest_average(home: Home, task: Hash, version: str, before: int) -> tuple[int, str]:
    """The round and file of the last moving average before a round; 0 and "" if this dataset version has none."""
    paths = home.own_models.glob(f"{task.hex()}.*.{version}.average")
    rounds = ((path.name.split(".")[1], str(path)) for path in paths)
    earlier = ((int(number), path) for number, path in rounds if number.isdecimal() and int(number) < before)
    return max(earlier, default=(0, ""))


def keep_personal_model(store: DatasetStore, slot: Slot, entry: Entry, files: PersonalFiles) -> None:
    """Move a training job's files into place. The average that it continued stays, for a repeated attempt.

    Raises:
        PolicyError: people were withdrawn from the dataset of `entry` during training.
    """
    folder, task = store.home.own_models, slot.task.hex()
    average = folder / f"{task}.{slot.number}.{entry.version}.average"
    with store.ledger.locked(), disk_errors(folder, "storing the personalised model"):
        check_withdrawals(store, entry)
        ensure_folder(folder)
        Path(files.average_path).replace(average)
        Path(files.model_path).replace(_model_path(store.home, slot.task))
        for path in set(folder.glob(f"{task}.*.average")) - {average, Path(files.previous_path)}:
            path.unlink(missing_ok=True)
        sync_folder(folder)


def discard_averages(home: Home, context: Context) -> None:
    """Delete the moving averages of tasks that have ended."""
    with disk_errors(home.own_models, "removing moving averages"):
        for path in home.own_models.glob("*.average"):
            task = context.task(path.name.partition(".")[0])
            if task is not None and not task.is_open:
                path.unlink(missing_ok=True)


def _model_path(home: Home, task: Hash) -> Path:
    return home.own_models / f"{task.hex()}.personal"
