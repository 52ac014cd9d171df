"""The pins of a home's exact analyses and trees: computed from a dataset, found again later, and compared."""

from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Any, TypeVar

from bflnode.fl.analyses.differencing.columns import Columns
from bflnode.fl.analyses.differencing.pins import Comparison, Pin, compare
from bflnode.fl.analyses.differencing.serialisation import pin_files
from bflnode.fl.analyses.differencing.use import Use, read_use
from bflnode.fl.analyses.footprint import footprint
from bflnode.fl.analyses.staged.expansion import member_tasks
from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.home import read_seed
from bflnode.node.ingest.datasets import MAX_REMEMBERED, summary
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.ledger import PIN, Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.durable import is_present

from .cohorts import has_registered_content
from .pin_files import load_pin
from .requests import analysis_task

_Value = TypeVar("_Value")


def use_of(store: DatasetStore, task: TaskView, name: str) -> Use:
    """What a task reads of a dataset; raises `PolicyError` if it cannot use it."""
    return _remembered(_latest_uses, _use_key(store, task, name), lambda: _read_use(store, task, name))


def pin_id(store: DatasetStore, task: TaskView) -> str:
    """The id of a task's pin in the ledger; empty if it has none."""
    found = (
        value for entry in reversed(store.ledger.entries(task.key)) for key, value in entry.footprint if key == PIN
    )
    return next(found, "")


def earlier_pin(store: DatasetStore, task: TaskView) -> Pin | None:
    """A task's pin. If it was never stored or is lost, it is computed again from the unchanged dataset."""
    if pin := load_pin(store.home, pin_id(store, task)):
        return pin
    use = earlier_use(store, task)
    return None if use is None else use.pin


def earlier_use(store: DatasetStore, task: TaskView) -> Use | None:
    """A task's use of a dataset that still has the content that it was registered with, under any name."""
    registration = last_registration(store.ledger.entries(task.key))
    pinned, identifier = dict(registration.footprint if registration else ()), pin_id(store, task)
    for name in sorted(store.names(), key=lambda name: registration is None or name != registration.dataset):
        with suppress(DatasetError, PolicyError):
            if store.misfit(name, task.specification, task.terms):
                continue
            is_same = has_registered_content(store, task, store.describe(Event.MODEL, name))
            if not (is_same or pinned):
                continue
            use = _read_use(store, task, name)
            if is_same or (
                pin_files(use.pin)[0] == identifier if identifier else _has_footprint(store, task, use, pinned)
            ):
                return use
    return None


def comparison(store: DatasetStore, other: TaskView, pin: Pin, use: Use) -> Comparison:
    """Compare another task's pin with the present use."""

    @lru_cache(maxsize=1)
    def earlier() -> Columns | None:
        found = earlier_use(store, other)
        return None if found is None else found.columns

    return compare(pin, use.pin, use.columns, earlier)


def pin_conflicts(
    store: DatasetStore, task: TaskView, name: str, others: Iterable[TaskView]
) -> dict[str, tuple[str, ...] | None]:
    """The other tasks whose rows or values differ from a task's, by key, with the reasons; None for an unknown pin.

    Raises:
        PolicyError: the task cannot use the dataset.
    """

    def start() -> dict[str, tuple[str, ...] | None]:
        use_of(store, task, name)
        return {}

    # Adding an earlier task's dataset again can cure a conflict.
    known = _remembered(_results, (*_use_key(store, task, name), _datasets_state(store)), start)
    conflicts = {}
    for other in others:
        identifier = pin_id(store, other) or other.key
        if identifier not in known:
            pin = earlier_pin(store, other)
            found = None if pin is None else comparison(store, other, pin, use_of(store, task, name))
            known[identifier] = None if found is None else found.differences
            if pin and found and not found.differences and task.profile.has_model and other.profile.has_model:
                known[identifier] = _other_split(pin, found, use_of(store, task, name))
        if known[identifier] != ():
            conflicts[other.key] = known[identifier]
    return conflicts


def common_row_changes(store: DatasetStore, task: TaskView, name: str, other: TaskView) -> tuple[str, ...] | None:
    """How the data of two tasks differs; None if a pin is unknown, or if they have no row in common."""

    def compute() -> tuple[str, ...] | None:
        with suppress(PolicyError):
            if (pin := earlier_pin(store, other)) is not None:
                found = comparison(store, other, pin, use_of(store, task, name))
                return found.differences if (found.positions >= 0).any() else None
        return None

    key = (*_use_key(store, task, name), _datasets_state(store), pin_id(store, other) or other.key)
    return _remembered(_results, key, compute)


def remembered_for(
    store: DatasetStore, task: TaskView, name: str, key: Hashable, compute: Callable[[], _Value]
) -> _Value:
    """A result that depends only on a task's use of a dataset, the home's datasets and a key."""
    return _remembered(_results, (*_use_key(store, task, name), _datasets_state(store), key), compute)


def _other_split(pin: Pin, found: Comparison, use: Use) -> tuple[str, ...]:
    """Two models of the same rows still differ by the rows that only one of them held out for testing."""
    moved = use.moved_rows(pin, found.positions)
    return (f"it trains on other rows ({moved} have moved between the training and the test split)",) * bool(moved)


def _datasets_state(store: DatasetStore) -> tuple[object, ...]:
    return tuple((name, store.path(name).stat().st_mtime_ns) for name in store.names())


def _has_footprint(store: DatasetStore, task: TaskView, use: Use, pinned: dict[str, str]) -> bool:
    """Version 0.3.0 recorded digests of the rows in their stored order."""
    analysis = analysis_task(store, task)
    return not analysis.plan and footprint(analysis, use.shard) == pinned


def _use_key(store: DatasetStore, task: TaskView, name: str) -> tuple[Hashable, ...]:
    return store.path(name), version_of(store.path(name)), _salt(store), task.specification, task.terms


def _salt(store: DatasetStore) -> bytes:
    """A secret of the home. Without a data key there are no row keys either; `store.keyed` creates it."""
    path = store.home.data_key_file
    return b"pins/" + read_seed(path) if is_present(path) else b""


def _read_use(store: DatasetStore, task: TaskView, name: str) -> Use:
    shard, source = store.keyed(store.view(name, task.terms)), None
    if summary(store.path(name)).is_table:
        masks = {one.column: mask for one, mask in store.filtered_rows(name, task.terms).items()}
        source = store.keyed(store.path(name)), masks
    try:
        members = () if task.profile.has_model else member_tasks(analysis_task(store, task))
        analyses = [one.task for one in members if not one.task.analysis.evaluates_model]
        return read_use(analyses, shard, _salt(store), source)
    except ValueError as error:
        raise PolicyError(f"dataset {name} cannot be analysed: {error}") from error


@lru_cache(maxsize=4)
def _latest_uses(_key: Hashable) -> list[Any]:
    return []


@lru_cache(maxsize=MAX_REMEMBERED)
def _results(_key: Hashable) -> list[Any]:
    """The gate compares a task with all earlier ones at every step, and for every status."""
    return []


def _remembered(cache: Callable[[Hashable], list[Any]], key: Hashable, compute: Callable[[], _Value]) -> _Value:
    if not (slot := cache(key)):
        slot.append(compute())
    value: _Value = slot[0]
    return value
