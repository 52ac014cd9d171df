"""What this node did in each learning round: facts that only it knows, one JSON file a round and attempt.

The chain says which model was committed only as a hash, and says nothing of accuracies. A node that restarts between
COMMIT and REVEAL finds its model here; people read the accuracies here. A damaged entry counts as lost.
"""

import json
import logging
import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields, replace
from functools import cache
from itertools import islice
from operator import attrgetter
from pathlib import Path
from threading import Lock
from typing import Any, get_type_hints

from pydantic import FiniteFloat, TypeAdapter, ValidationError

from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.scoring.comparison import Comparison
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.scoring.metrics import Metrics, metrics_of
from bflnode.storage.durable import matching_paths, write_durably
from bflnode.storage.errors import disk_errors

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class RoundEntry:
    """One learning round as this node saw it. Accuracies are fractions of its local test data.

    Attributes:
        task: hex id of the task.
        number: learning round, from 1.
        attempt: from 0.
        base: hex id of the model it trained from.
        model: hex id of the model it trained; None before that.
        received_accuracy: of the base model, before training.
        post_accuracy: after training, before aggregation.
        loss: mean training loss of the last epoch.
        control_accuracy: of a model trained on the own data alone.
        global_accuracy: of the base model on the global test set, where the node has it.
        training_s: seconds of training.
        exposure: what the model tells of any single sample; None for ordinary training. See `privacy.guarantee`.
        received: all that was measured of what `received_accuracy` is of.
        post: the same for `post_accuracy`.
        control: the same for `control_accuracy`.
        reported: the metrics of a recipe or a numeric target by stage; None for classifiers. Read them by `metrics`.
        comparison: for a tabular task, the evaluation of the model that this round produced.
    """

    task: str
    number: int
    attempt: int
    base: str = ""
    model: str | None = None
    received_accuracy: float | None = None
    post_accuracy: float | None = None
    loss: float | None = None
    control_accuracy: float | None = None
    global_accuracy: float | None = None
    training_s: float | None = None
    exposure: float | None = None
    received: Evaluation | None = None
    post: Evaluation | None = None
    control: Evaluation | None = None
    reported: dict[str, Metrics] | None = None
    comparison: Comparison | None = None

    @property
    def is_unreleased(self) -> bool:
        """Whether a model was trained, but its update has not passed the privacy gate. It has no model ids yet."""
        return self.training_s is not None and not self.base

    @property
    def metrics(self) -> dict[str, Metrics]:
        """The named metrics of each stage in `EVALUATIONS` that was measured, for every kind of model."""
        found = {}
        for stage in EVALUATIONS:
            accuracy = getattr(self, f"{stage}_accuracy")  # all that the entries of format 1 have
            named = {} if accuracy is None else {"accuracy": accuracy}
            found[stage] = named | metrics_of(getattr(self, stage)) | (self.reported or {}).get(stage, {})
        return {stage: named for stage, named in found.items() if named}


EVALUATIONS = ("received", "post", "control")
"""Fields of an entry that say all that was measured of a model."""

CURVE_POINTS = 128
"""Older entries of a task that suffice for its learning curve: about one for every five pixels of a chart."""

CURVES_FOLDER = "curves"

_SLOT = attrgetter("task", "number", "attempt")
_TYPES = get_type_hints(RoundEntry)


class _Index:
    """A journal's entries in memory. Reading a task's entries, or the last ones, does not touch the others."""

    def __init__(self, entries: dict[Path, RoundEntry]) -> None:
        self._written: dict[Path, RoundEntry] = {}
        """By file, what was written last at the end."""
        self._by_task: dict[str, dict[Path, RoundEntry]] = {}
        self._sorted: dict[str, tuple[RoundEntry, ...]] = {}
        for path, entry in entries.items():
            self.put(path, entry)

    def put(self, path: Path, entry: RoundEntry) -> None:
        """Add or replace a file's entry."""
        self.remove(path)
        self._written[path] = self._by_task.setdefault(entry.task, {})[path] = entry
        self._sorted.pop(entry.task, None)

    def remove(self, path: Path) -> None:
        """Forget a file's entry, if it has one."""
        if (entry := self._written.pop(path, None)) is not None:
            del self._by_task[entry.task][path]
            self._sorted.pop(entry.task, None)
            if not self._by_task[entry.task]:
                del self._by_task[entry.task]

    def tasks(self) -> list[str]:
        """The ids of the tasks that have entries, ascending."""
        return sorted(self._by_task)

    def entries(self, count: int | None, task: str | None) -> tuple[RoundEntry, ...]:
        """As `Journal.entries`."""
        found = self._written if task is None else self._by_task.get(task, {})
        if count is not None or task is None or not found:
            wanted = None if count is None else max(0, min(count, len(found)))
            return tuple(sorted(islice(reversed(found.values()), wanted), key=_SLOT))
        if task not in self._sorted:
            self._sorted[task] = tuple(sorted(found.values(), key=_SLOT))
        return self._sorted[task]


class Journal:
    """The entries of one home, which only one process writes; its threads may share this.

    Writing is atomic: a killed node leaves the old entry or the new one. All entries are read once and then remembered:
    a status needs the last of each task. Every method raises StorageError where the disk is at fault.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._remembered: _Index | None = None
        """None until somebody wants more than one entry."""
        self._changing = Lock()
        self._curves: Journal | None = None
        with disk_errors(directory, "making a folder"):
            directory.mkdir(parents=True, exist_ok=True)

    def entry(self, slot: Slot) -> RoundEntry:
        """The entry of an attempt; an empty one where there is none."""
        empty = RoundEntry(slot.task.hex(), slot.number, slot.attempt)
        found = self._read(self._path(empty.task, empty.number, empty.attempt))
        if found is None or (found.task, found.number, found.attempt) != (empty.task, empty.number, empty.attempt):
            return empty
        return found

    def attempts(self, slot: Slot) -> list[RoundEntry]:
        """The entries of an attempt and of its round's earlier ones, latest first."""
        return [self.entry(replace(slot, attempt=attempt)) for attempt in range(slot.attempt, -1, -1)]

    def settled_entry(self, slot: Slot) -> RoundEntry:
        """The entry of a round's last attempt. One that only repeated the aggregation has the earlier training."""
        entries = self.attempts(slot)
        trained = next((entry for entry in entries if entry.training_s is not None), entries[0])
        return replace(trained, comparison=entries[0].comparison)

    def update(self, slot: Slot, **facts: object) -> RoundEntry:
        """Add facts to the entry of an attempt and make them durable. A number that isn't finite is no fact."""
        known = {name: None if _is_not_finite(fact) else fact for name, fact in facts.items()}
        entry = replace(self.entry(slot), **known)  # type: ignore[arg-type]  # facts are fields of RoundEntry
        return self.write(entry)

    def write(self, entry: RoundEntry) -> RoundEntry:
        """Store a whole entry durably, and return it."""
        path = self._path(entry.task, entry.number, entry.attempt)
        with self._changing, disk_errors(path, "writing a journal entry"):
            write_durably(path, json.dumps(asdict(entry), allow_nan=False).encode())
            if self._remembered is not None:
                self._remembered.put(path, entry)
        return entry

    def entries(self, count: int | None = None, task: bytes | None = None) -> tuple[RoundEntry, ...]:
        """All entries or a task's, or those that were written last, by task, round and attempt."""
        with self._changing:
            return self._index().entries(count, None if task is None else task.hex())

    def by_task(self) -> list[tuple[RoundEntry, ...]]:
        """The `entries` of each task that has any, in the order of the tasks' ids."""
        with self._changing:
            tasks = self._index().tasks()
        return [entries for task in tasks if (entries := self.entries(task=bytes.fromhex(task)))]

    def delete(self, entry: RoundEntry) -> None:
        """Remove an entry; one that isn't there is no fault."""
        path = self._path(entry.task, entry.number, entry.attempt)
        with self._changing, disk_errors(path, "removing a journal entry"):
            path.unlink(missing_ok=True)
            if self._remembered is not None:
                self._remembered.remove(path)

    def with_curves(self, entries: Sequence[RoundEntry], task: bytes | None = None) -> list[RoundEntry]:
        """These entries and the pruned ones that stay for the charts of all tasks or one, in order."""
        kept = self._curve_journal().entries(task=task) if (self.directory / CURVES_FOLDER).is_dir() else ()
        merged = {_SLOT(entry): entry for entry in (*kept, *entries)}
        return sorted(merged.values(), key=_SLOT)

    def set_curves(self, entries: Sequence[RoundEntry]) -> None:
        """Keep exactly these entries for charts, apart from the journal."""
        stored = {_SLOT(entry): entry for entry in self.with_curves(())}
        for entry in entries:
            if stored.pop(_SLOT(entry), None) is None:
                self._curve_journal().write(entry)
        for entry in stored.values():
            self._curve_journal().delete(entry)

    def _curve_journal(self) -> "Journal":
        with self._changing:
            self._curves = self._curves or Journal(self.directory / CURVES_FOLDER)
            return self._curves

    def _index(self) -> _Index:
        if self._remembered is None:
            self._remembered = _Index(self._read_all())
        return self._remembered

    def _read_all(self) -> dict[Path, RoundEntry]:
        with disk_errors(self.directory, "listing the journal"):
            paths = sorted(matching_paths(self.directory, "*.json"), key=lambda path: path.stat().st_mtime_ns)
        entries = ((path, self._read(path)) for path in paths)
        return {path: entry for path, entry in entries if entry is not None}

    def _read(self, path: Path) -> RoundEntry | None:
        """The entry in a file; None where there is no file, or somebody damaged it."""
        with disk_errors(path, "reading a journal entry"):
            try:
                data = path.read_bytes()
            except FileNotFoundError:
                return None
        try:
            return _parse(data)
        except ValueError as error:
            _log.warning("%s is not a valid journal entry (%s): ignoring it", path, error)
            return None

    def _path(self, task: str, number: int, attempt: int) -> Path:
        return self.directory / f"{task[:16]}-{number:06d}-{attempt}.json"


def thinned(entries: Sequence[RoundEntry]) -> list[RoundEntry]:
    """At most `CURVE_POINTS` evenly spaced entries with metrics, of one task's entries in order.

    The spacing is a power of two, so thinning after every round keeps the same entries as thinning once at the end.
    """
    measured = [entry for entry in entries if entry.post_accuracy is not None or entry.reported or entry.comparison]
    if not measured:
        return []
    first = measured[0].number
    spacing = 1 << ((measured[-1].number - first) // CURVE_POINTS).bit_length()
    kept: dict[int, RoundEntry] = {}
    for entry in measured:
        kept.setdefault((entry.number - first) // spacing, entry)
    return list(kept.values())


def _parse(data: bytes) -> RoundEntry:
    """Read an entry; raises ValueError, of which bad JSON and bad UTF-8 are kinds."""
    try:
        content = json.loads(data, parse_constant=_refuse_constant)
    except RecursionError as error:
        raise ValueError("brackets nested too deep") from error
    for name in EVALUATIONS:
        if isinstance(content, dict) and content.get(name) is not None:
            content[name] = _evaluation(content[name])
    if not isinstance(content, dict) or not {"task", "number", "attempt"} <= content.keys() <= _TYPES.keys():
        raise ValueError("unexpected fields in a journal entry")
    reported = _validated(dict[str, dict[str, FiniteFloat]], content.pop("reported", None))
    comparison = _validated(Comparison, content.pop("comparison", None))
    for field in fields(RoundEntry):
        expected = _TYPES[field.name]
        if field.name in content and not isinstance(content[field.name], expected):
            raise ValueError(f"{field.name} is {content[field.name]!r}")
    for name in ("task", "model", "base"):
        bytes.fromhex(content.get(name) or "")
    return RoundEntry(**content, reported=reported, comparison=comparison)


def _evaluation(content: object) -> Evaluation:
    try:
        found: Evaluation = _validated(Evaluation, content)
    except ValidationError as error:
        raise ValueError("an evaluation has unexpected fields") from error
    return found


def _validated(kind: Any, content: object) -> Any:
    return None if content is None else _adapter(kind).validate_python(content)


@cache
def _adapter(kind: Any) -> TypeAdapter[Any]:
    """Built on first use, which most queries of a stopped node never reach."""
    return TypeAdapter(kind)


def _refuse_constant(name: str) -> float:
    """NaN and infinities are no JSON, and could not be handed on as such."""
    raise ValueError(f"{name} is not a JSON number")


def _is_not_finite(fact: object) -> bool:
    return isinstance(fact, float) and not math.isfinite(fact)
