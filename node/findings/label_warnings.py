"""The label check's warning and advice. The warning names classes, so it stays in `data/own/TASK.labels`."""

import shlex
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.rounds.clustering.base_models import FIRST_EXCLUSION_ROUND
from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.datasets.confirmed_labels import are_labels_confirmed
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.held import HeldFiles, ensure_folder
from bflnode.node.support.clock import now_ms
from bflnode.storage.errors import StorageError, disk_errors

DATASET_PREFIX = "in dataset {}, "  # starts a stored warning's text

UNPAID_RISK = ", so its updates can be left out unpaid"
LATER_UNPAID_RISK = f", so from round {FIRST_EXCLUSION_ROUND} it can go unpaid, unless it is in one of several groups"
"""The endings of a warning's text that forecast its effect. The check precedes the round's verdict."""

POLARITY_ADVICE = (
    "compare a few images with another site's, since reversed polarity (dark on light, against light on dark) has the "
    "same effect: invert such images, as with `PIL.ImageOps.invert`, and import them again"
)
"""For images that fail the label check although their labels may be right."""


def remedy_text(dataset: str, task: Hash, store: DatasetStore | None = None) -> str:
    """Both ways out: correct the data, or confirm the labels. Without `store`, the data counts as imported samples."""
    folders, images = ("folders, ", f"{POLARITY_ADVICE}; otherwise ") if holds_images(store, dataset) else ("", "")
    return (
        f"check the {folders}names or numbers of the labels; if they are wrong, {_correction(dataset, task, store)}; "
        f"if they are right, {images}confirm them with `bflnode data labels {dataset} --confirm`, or on the steward's "
        "page"
    )


def holds_images(store: DatasetStore | None, dataset: str) -> bool:
    """Whether a dataset's samples are pixels. Table rows and embeddings have a height of 1."""
    with suppress(DatasetError):  # `doctor` reports a damaged file
        return store is not None and min(summary(store.path(dataset)).input_shape[1:]) > 1
    return False


def _correction(dataset: str, task: Hash, store: DatasetStore | None) -> str:
    """The import that keeps the dataset's kind: `--task` would encode a registered table for one schema."""
    command, found = f"bflnode data add {dataset}", None
    with suppress(DatasetError):  # `doctor` reports a damaged file
        found = store and summary(store.path(dataset))
    if found and found.folder is not None:
        source = shlex.quote(f"folder:{found.folder}")
        return f"correct the folder, run `{command} {source} --force`, and repeat its `recipe add` command"
    if found and found.is_table:
        return f"register the corrected table with `{command} FILE --force`, since the node trains on its own copy"
    return (
        f"import the corrected data with `{command} SOURCE --task {task.hex()[:16]} --force` and any options that "
        "name its labels or columns, since the node trains on its own copy"
    )


@dataclass(frozen=True, slots=True)
class LabelWarning:
    """The latest finding of an episode, and the `recipe_version` of the dataset that it concerns."""

    round: int
    time_ms: int
    version: str
    text: str
    is_confirmed: bool
    """False only in a stored finding of edition 7, whose check needed a second round with one before it warned."""
    dataset: str = FIRST
    forecast: str = ", so its updates can be left out unpaid"
    """The ending of `text` that forecasts its effect. The default is for files of 0.7.0, which lack this field."""

    @property
    def finding(self) -> str:
        """The text without its forecast, for views that know the outcome."""
        return self.text.removesuffix(self.forecast)

    def is_current(self, store: DatasetStore) -> bool:
        """Whether the dataset has been neither replaced nor removed since the check, nor its labels confirmed."""
        try:
            if are_labels_confirmed(store, self.dataset, self.version):
                return False
            return store.recipe_version(self.dataset) == self.version
        except DatasetError, HomeError, StorageError:
            return store.path(self.dataset).exists()


_WARNING = TypeAdapter(LabelWarning)


def label_warning(home: Home, task: Hash) -> LabelWarning | None:
    """The warning of a task's current episode. A damaged file counts as none, and the next finding replaces it."""
    content = HeldFiles(home).read(_path(home, task))
    try:
        return _WARNING.validate_json(content) if content else None
    except ValidationError:
        return None


def stored_warnings(home: Home) -> list[tuple[Hash, LabelWarning]]:
    """The warnings of all tasks, oldest first."""
    tasks = (Hash(bytes.fromhex(path.stem)) for path in home.own_models.glob(f"{'[0-9a-f]' * 64}.labels"))
    found = [(task, warning) for task in tasks if (warning := label_warning(home, task)) is not None]
    return sorted(found, key=lambda pair: pair[1].time_ms)


def active_warnings(store: DatasetStore) -> list[tuple[Hash, LabelWarning]]:
    """The `stored_warnings` that the operator has yet to act on."""
    return [(task, one) for task, one in stored_warnings(store.home) if one.is_confirmed and one.is_current(store)]


def clear_warning(home: Home, task: Hash) -> None:
    """End a task's episode."""
    path = _path(home, task)
    with disk_errors(path, "removing a warning"):
        path.unlink(missing_ok=True)


def record_warning(
    home: Home, slot: Slot, version: str, text: str, *, dataset: str = FIRST, forecast: str = ""
) -> bool:
    """Store a round's finding and the `forecast` of its effect. Returns whether it begins an episode."""
    path, last = _path(home, slot.task), label_warning(home, slot.task)
    warning = LabelWarning(slot.number, now_ms(), version, text + forecast, True, dataset, forecast)
    ensure_folder(path.parent)
    HeldFiles(home).write(path, _WARNING.dump_json(warning))
    return last is None or last.version != version or not last.is_confirmed


def _path(home: Home, task: Hash) -> Path:
    return home.own_models / f"{task.hex()}.labels"
