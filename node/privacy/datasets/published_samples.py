"""Remembers who is in the probe and validation sets of this home's tasks, so that a withdrawal can name the tasks.

data/privacy/samples/BLOB.json   for the set with this content id; written before it is served, and never sent

A record has person keys that are hashed again with the set's id. With the data key they can only confirm a guess.
"""

import hashlib
import shlex
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.fl.linkage.table_matching import Tokens
from bflnode.fl.tables.values.table import name_key
from bflnode.node.config.home import KEY_MODE
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.held import ensure_folder
from bflnode.node.privacy.ledger import Event
from bflnode.storage.durable import is_regular_file, matching_paths, write_durably
from bflnode.storage.errors import disk_errors

from .store import DatasetStore
from .withdrawal_checks import key_check
from .withdrawal_list import Identifier

SAMPLES = "sample of records"
"""The kind of a published sample set in the ledger."""

_PROBE, _VALIDATION = "probe", "validation"


@dataclass(frozen=True, slots=True)
class SampleRecord:
    """The people in the source of one sample set, of which the task may have drawn a part.

    Attributes:
        name: of the task.
        setting: `probe` or `validation`.
        seal: the hash of a validation set's key.
        key_check: as in `WithdrawalList`.
        people: by the `name_key` of an identifier column; empty if the source had no identifiers.
    """

    name: str
    setting: str
    seal: str
    key_check: int
    people: dict[str, frozenset[str]]


@dataclass(frozen=True, slots=True)
class SampleEffect:
    """A sample set that has, or may have, people who are being withdrawn.

    Attributes:
        task: the task's id; empty if the chain, as far as this home knows it, has no task with the set.
        is_certain: whether their identifiers were in its source.
        key_file: the file whose deletion keeps a still sealed set secret; otherwise empty.
        text: a sentence with the set's state and the next step.
    """

    task: str
    name: str
    setting: str
    is_certain: bool
    key_file: str
    text: str


_RECORD = TypeAdapter(SampleRecord)


def save_sample_record(
    store: DatasetStore, task: TaskPublish, setting: str, identifiers: Sequence[tuple[str, Tokens]]
) -> None:
    """Record the hashed identifiers of a task's sample set, each with its column. Raises `StorageError`."""
    blob, folder = _blobs(task.specification)[setting].hex(), store.home.sample_records
    earlier = _load(store, blob)  # another task can have the same probe set
    people = dict(earlier.people) if earlier else {}
    for column, hashes in identifiers:
        new = (_digest(blob, key) for key in store.person_keys(hashes).tolist())
        people[name_key(column)] = people.get(name_key(column), frozenset()).union(new)
    record = SampleRecord(task.specification.name, setting, task.terms.seal.hex(), key_check(store), people)
    ensure_folder(folder.parent)
    ensure_folder(folder)
    with disk_errors(folder, "recording the people of a sample set"):
        write_durably(folder / f"{blob}.json", _RECORD.dump_json(record), mode=KEY_MODE)


def sample_effects(
    store: DatasetStore, context: GateContext, people: Sequence[Identifier], datasets: Collection[str]
) -> Iterator[SampleEffect]:
    """This home's sample sets with any of these people, who have rows in `datasets`.

    A set whose people are unknown counts if it can still be kept secret, or if it came from one of the datasets.
    """
    if not people:
        return
    blobs = {path.stem for path in matching_paths(store.home.sample_records, "*.json")}
    records = {blob: record for blob in sorted(blobs) if (record := _load(store, blob))}
    published = (one for one in store.ledger.entries() if (one.event, one.note) == (Event.PUBLISHED, SAMPLES))
    from_datasets = {one.task for one in published if one.dataset in datasets}
    sets: list[tuple[TaskView | None, str, str]] = [
        (task, setting, blob.hex())
        for task in context.tasks
        for setting, blob in _blobs(task.specification).items()
        if blob != NO_BLOB
    ]
    on_chain = {blob for _, _, blob in sets}
    sets += [(None, record.setting, blob) for blob, record in records.items() if blob not in on_chain]
    for task, setting, blob in sets:
        record = records.get(blob)
        is_certain = record is not None and _has_any(record, blob, people)
        if task is None:
            key, name, seal = "", records[blob].name, records[blob].seal
        else:
            key, name, seal = task.key, task.specification.name, task.terms.seal.hex() if task.terms else ""
        key_file = store.home.seals.absolute() / f"{seal}.key"
        is_awaited = task is None or task.is_open or task.status is TaskStatus.VALUING
        can_withhold = setting == _VALIDATION and is_awaited and is_regular_file(key_file)
        is_unknown = record is None or not record.people
        if is_certain or (is_unknown and can_withhold) or (key in from_datasets and is_unknown):
            subject = f"task {name!r} ({key[:12] or 'not on the chain so far'})"
            finding = "was drawn from a source with" if is_certain else "has no recorded identifiers, and may have"
            state = _withholding(task, key_file) if can_withhold else _state(task, setting)
            text = f"the {setting} set of {subject} {finding} some of these people. {state}"
            yield SampleEffect(key, name, setting, is_certain, str(key_file) if can_withhold else "", text)


def sampled_keys(store: DatasetStore, keys: Sequence[int], unit: str) -> list[bool]:
    """Whether each person key is recorded for one of this home's sample sets, in the column `unit` if given."""
    records = {path.stem: _load(store, path.stem) for path in matching_paths(store.home.sample_records, "*.json")}
    people = [Identifier(key=key, column=name_key(unit)) for key in keys]
    return [any(record and _has_any(record, blob, [one]) for blob, record in records.items()) for one in people]


def _withholding(task: TaskView | None, key_file: Path) -> str:
    """Cancelling is not enough: a task that has paid for a round is valued however it ends."""
    state = "It is still sealed, but the node publishes its key after training, even if you cancel in a round"
    if task is not None and not task.is_open:
        state = "Training is over, so this node publishes its key as soon as it runs, and may have done so already"
    marker, key = (shlex.quote(str(path)) for path in (key_file.with_suffix(".withheld"), key_file))
    return (
        f"{state}. To keep it secret, run `touch {marker} && rm {key}` now. The task then waits for the key until a "
        "day after training, and pays its participants equally"
    )


def _state(task: TaskView | None, setting: str) -> str:
    if setting == _PROBE:
        return f"A probe set is not sealed, so members {'have it' if task else 'get it with the task'}"
    if task is None or task.is_open:
        return "It is still sealed, and stays so unless its key is restored to this home"
    if task.status is TaskStatus.CANCELLED:
        return "It stays sealed if the task was cancelled before it paid for a round; otherwise members can read it"
    return "Training is over, so members can read it, unless this node had no key for it or was offline"


def _blobs(specification: TaskSpecification) -> dict[str, bytes]:
    return {_PROBE: specification.probe_set, _VALIDATION: specification.validation_set}


def _digest(blob: str, key: int) -> str:
    return hashlib.blake2b(f"{blob} {key}".encode(), digest_size=8, person=b"bflnode samples").hexdigest()


def _has_any(record: SampleRecord, blob: str, people: Sequence[Identifier]) -> bool:
    return any(
        _digest(blob, one.key) in digests
        for column, digests in record.people.items()
        for one in people
        if one.column in ("", column)
    )


def _load(store: DatasetStore, blob: str) -> SampleRecord | None:
    """None if it is missing, damaged or has another data key: the set's people are then unknown."""
    try:
        record = _RECORD.validate_json((store.home.sample_records / f"{blob}.json").read_bytes())
    except OSError, ValidationError:
        return None
    return record if record.key_check == key_check(store) else None
