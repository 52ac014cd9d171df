"""The files of a site's personalised (`fl.train.personalisation`) and local-only models. No peer can fetch them.

data/own/TASK.ROUND.ID.personal       the personalised model after a round; ID is its content id
data/own/TASK.ROUND.ID.local          the local-only model
data/own/TASK.ROUND.VERSION.average   the moving average after a round, on one version of the dataset
data/own/TASK.personal                a personalised model of format 6, until the node starts

The rename that stores a model also stores its identity. Round 0 means that the round is unknown. A withdrawal deletes
all these files, and pruning none.
"""

import os
import shutil
from collections import Counter
from pathlib import Path

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import Hash
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.journal import Journal
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_checks import check_withdrawals
from bflnode.node.privacy.held import ensure_folder
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.workers.jobs import Memory, PersonalFiles
from bflnode.storage.durable import atomic_file, matching_paths, sync_folder
from bflnode.storage.errors import disk_errors

from .stored_models import latest_model, model_path, stored_models


def personal_memory(home: Home, task: Hash) -> Memory | None:
    """A task's personalised model, as a memory that replaces the received model; None if there is none."""
    stored = latest_model(home, PERSONALISED, task.hex())
    return None if stored is None else Memory(str(stored.path), share=1.0)


def latest_average(home: Home, task: Hash, version: str, before: int) -> tuple[int, str]:
    """The round and file of the last moving average before a round; 0 and "" if this dataset version has none."""
    paths = matching_paths(home.own_models, f"{task.hex()}.*.{version}.average")
    rounds = ((path.name.split(".")[1], str(path)) for path in paths)
    earlier = ((int(number), path) for number, path in rounds if number.isdecimal() and int(number) < before)
    return max(earlier, default=(0, ""))


def discard_averages_before(home: Home, task: Hash, number: int) -> None:
    """Delete a task's moving averages of earlier rounds, which no training will continue."""
    with disk_errors(home.own_models, "removing moving averages"):
        for path in home.own_models.glob(f"{task.hex()}.*.average"):
            if (found := path.name.split(".")[1]).isdecimal() and int(found) < number:
                path.unlink(missing_ok=True)


def keep_personal_model(
    store: DatasetStore, slot: Slot, entry: LedgerEntry, files: PersonalFiles, model_id: str = ""
) -> None:
    """Move a training job's files into place. The average that it continued stays, for a repeated attempt.

    `model_id` is the model's content id, if the caller knows it.

    Raises:
        PolicyError: people were withdrawn from the dataset of `entry` during training.
    """
    folder, task = store.home.own_models, slot.task.hex()
    average = folder / f"{task}.{slot.number}.{entry.version}.average"
    with disk_errors(Path(files.model_path), "reading the personalised model"):
        target = model_path(store.home, PERSONALISED, task, slot.number, Path(files.model_path), model_id)
    with store.ledger.locked(), disk_errors(folder, "storing the personalised model"):
        check_withdrawals(store, entry)
        ensure_folder(folder)
        if files.average_path:  # neither an own loop nor a last round has one
            Path(files.average_path).replace(average)
        Path(files.model_path).replace(target)
        others = [one for one in stored_models(store.home, PERSONALISED, task) if one.path != target]
        # A program may just have been given the path of the previous round's model.
        previous = [one for one in others if one.id and (one.round or 0) < slot.number][-1:]
        for stored in set(others) - set(previous):
            stored.path.unlink(missing_ok=True)
        for path in set(folder.glob(f"{task}.*.average")) - {average, Path(files.previous_path)}:
            path.unlink(missing_ok=True)
        sync_folder(folder)


def keep_baseline(store: DatasetStore, slot: Slot, source: Path) -> None:
    """Store a round's local-only model, unless a withdrawal has just deleted `source`."""
    with store.ledger.locked():
        if source.is_file():
            copy_model(store.home, LOCAL_ONLY, slot.task.hex(), slot.number, source, may_link=True)


def copy_model(home: Home, kind: str, task: str, number: int, source: Path, *, may_link: bool = False) -> None:
    """Replace a task's model of one kind by a copy of a file, or a hard link. The caller holds the ledger's lock."""
    ensure_folder(home.own_models)
    with disk_errors(home.own_models, f"storing the {kind} model"):
        target = model_path(home, kind, task, number, source)
        if not (may_link and _link(source, target)):
            with source.open("rb") as original, atomic_file(target, mode=KEY_MODE) as copy:
                shutil.copyfileobj(original, copy)
        for stored in stored_models(home, kind, task):
            if stored.path != target:
                stored.path.unlink(missing_ok=True)


def _link(source: Path, target: Path) -> bool:
    """Give a file a second, durable name; False if the name exists or the file system refuses."""
    try:
        source.chmod(KEY_MODE)
        with source.open("rb") as file:
            os.fsync(file.fileno())
        target.hardlink_to(source)
    except OSError:
        return False
    sync_folder(target.parent)
    return True


def discard_averages(home: Home, context: GateContext) -> None:
    """Delete the moving averages of tasks that have ended, and all but their last personalised models."""
    with disk_errors(home.own_models, "removing moving averages"):
        models = Counter(path.name.partition(".")[0] for path in home.own_models.glob("*.personal"))
        averaged = {path.name.partition(".")[0] for path in home.own_models.glob("*.average")}
        for key in averaged | {key for key, count in models.items() if count > 1}:
            task = context.task(key)
            if task is not None and not task.is_open:
                for stored in stored_models(home, PERSONALISED, task.key)[:-1]:
                    stored.path.unlink(missing_ok=True)
                for path in home.own_models.glob(f"{key}.*.average"):
                    path.unlink(missing_ok=True)


def migrate_site_models(store: DatasetStore, journal: Journal) -> None:
    """Give the models of a format 6 home their round and id. Each step is atomic, so this can be repeated."""
    home = store.home
    unnamed = [one for one in stored_models(home, PERSONALISED) if not one.id]
    kept = {one.task for one in stored_models(home, LOCAL_ONLY)}
    baselines = {entry.task: entry.number for entry in journal.entries() if "control" in entry.metrics}
    for stored in unnamed:
        with store.ledger.locked(), disk_errors(stored.path, "renaming a personalised model"):
            stored.path.replace(model_path(home, PERSONALISED, stored.task, stored.round or 0, stored.path))
            sync_folder(home.own_models)
    for task in sorted(baselines.keys() - kept):
        slot = Slot(Hash(bytes.fromhex(task)), baselines[task], 0)
        keep_baseline(store, slot, home.rounds / f"control-{task[:16]}.personal")
