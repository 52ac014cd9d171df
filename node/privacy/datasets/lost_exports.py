"""The tasks whose persons a restored or damaged home does not know, and the gate's check of a dataset's persons.

The chain commits to the content that each task registered. If the home has neither recorded nor stored that content,
anybody in a later export may have been in it, so no other budget can take further persons. The owner ends that hold by
importing the export again, or by confirming its loss. Functions raise as `DatasetStore` does.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain

from bflnode.fl.data.overlap import fingerprints, shared_records, shared_units, without_known
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.linkage.row_matching import NOBODY, without_rows
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.ingest.datasets import MAX_REMEMBERED
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.ledger import RELEASES, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.formatting import listed, short

from .row_units import forms_without_unit
from .store import DatasetStore, budget_name
from .used_data import may_lack_tasks, predates_ledger
from .used_persons import Use, file_state, use_of
from .withdrawal_checks import identified_keys, withdrawals

MAX_LISTED_TASKS = 6
"""Tasks that a message names. The owner starts with the oldest, and the next message has the others."""

MAX_TRIED_WITHDRAWALS = 20
"""Earlier forms of an export that an import compares with the lost ones. Each costs one writing of the dataset."""

_overlaps: dict[object, tuple[str, bool] | None] = {}
"""Results of `used_elsewhere`: each round and each status asks the gate again, and must not load the dataset."""


@dataclass(frozen=True, slots=True)
class LostExport:
    """A task whose persons are not recorded.

    Attributes:
        task: its hexadecimal id.
        dataset: the name of the dataset that it used; empty if the home cannot tell.
        budget: None if the home cannot tell; the task's cost then counts against every budget.
    """

    task: str
    dataset: str
    budget: str | None


def check_persons(store: DatasetStore, context: GateContext, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if another budget has used, or may have used, a person of a release or an approval.

    The messages have no counts, because callers of the RPC port can read the obstacles of pending tasks.
    """
    used, name, budget = store.used_persons, entry.dataset, entry.budget
    budgets = used.used_budgets()
    if not entry.version or {budget, *budgets} == {""}:
        return
    if overlap := used_elsewhere(store, name, budget, use_of(entry)[0]):
        other, has_identifiers = overlap
        command = f"`bflnode data add {name} FILE --force{' --new-persons' * has_identifiers}`"
        raise PolicyError(
            f"dataset {name} has {'persons' if has_identifiers else 'records'} that {budget_name(other)} has used: "
            f"leave them out {'with' if has_identifiers else 'of its source, and run'} {command}"
        )
    if use_of(entry) in used.known_uses():
        return
    if budget and budget not in budgets and entry.event in RELEASES and may_lack_tasks(store.home):
        raise PolicyError(f"this home was restored, so {budget_name(budget)} waits until the node has caught up")
    if holding := holding_exports(store, lost_exports(store, context), budget):
        raise PolicyError(f"dataset {name} cannot be used yet, because {lost_text(store, holding)}")


def persons_obstacle(store: DatasetStore, context: GateContext, name: str) -> str:
    """Why `check_persons` would refuse any task on a stored dataset; empty if it would not."""
    try:
        check_persons(store, context, store.describe(Event.APPROVED, name))
    except PolicyError as refusal:
        return str(refusal)
    return ""


def used_elsewhere(store: DatasetStore, name: str, budget: str, version: str = "") -> tuple[str, bool] | None:
    """Another budget that has used persons of a stored dataset, and whether their identifiers show that."""
    used = store.used_persons
    others = {other: path for other, path in used.files().items() if other != budget}
    if not others or (path := store.files(name).get(version or store.version(name))) is None:
        return None
    state = tuple(map(file_state, (path, *others.values()))), used.key()
    with suppress(KeyError):  # another thread may clear the results at any time
        return _overlaps[state]
    own, known = used.fingerprints_of(path), used.by_budget()
    found = ((other, shared_units(own, known[other]) > 0) for other in others if shared_records(own, known[other]))
    if len(_overlaps) >= MAX_REMEMBERED:
        _overlaps.clear()
    _overlaps[state] = overlap = next(found, None)
    return overlap


def lost_exports(store: DatasetStore, context: GateContext) -> list[LostExport]:
    """The tasks whose persons are not recorded, oldest first, without the losses that the owner has confirmed."""
    used = store.used_persons
    known, stored = used.known_uses(), [version for name in store.names() for version in store.files(name)]
    found = [LostExport(one.task, one.dataset, one.budget) for one in used.lost_releases()]
    found += (lost for task in context.tasks for lost in _lost_registration(store, task, known, stored))
    confirmed = used.confirmed_losses()
    return [one for one in dict.fromkeys(found) if (one.task, one.budget) not in confirmed]


def _lost_registration(
    store: DatasetStore, task: TaskView, known: Collection[Use], stored: Sequence[str]
) -> Iterator[LostExport]:
    """A stored version counts as recorded, because the gate completes the record before any release."""
    if task.participant is None:
        return
    commitment = task.participant.data_commitment
    entries = (one for one in store.ledger.entries(task.key) if one.event is Event.REGISTRATION)
    registration = next((one for one in entries if one.commitment == commitment.hex()), None)
    if registration and use_of(registration) in known and store.commits_to(task.id, commitment, registration.version):
        return
    origin = (registration.dataset, registration.budget) if registration else store.recognise(task.id, commitment)
    if origin is None:
        if not predates_ledger(store.home, store.ledger, task.key):
            yield LostExport(task.key, "", None)
        return
    versions = (*stored, *(version for version, budget in known if version and budget == origin[1]))
    if not any(store.commits_to(task.id, commitment, version) for version in versions):
        yield LostExport(task.key, *origin)


def holding_exports(store: DatasetStore, lost: Sequence[LostExport], budget: str) -> list[LostExport]:
    """All of `lost` if they keep a budget from taking further persons; otherwise none.

    A budget that is in use goes on if it has paid for each of these tasks: its own, and those of an unknown budget.
    """
    is_new = bool(budget) and budget not in store.used_persons.used_budgets()
    return list(lost) if any(is_new or one.budget not in (budget, None) for one in lost) else []


def lost_text(store: DatasetStore, lost: Sequence[LostExport]) -> str:
    """The tasks whose persons are unknown, and both remedies."""
    shown = lost[:MAX_LISTED_TASKS]
    uses = [
        ("the member file" if one.task == NO_TASK.hex() else f"task {short(one.task)}")
        + (f" (dataset {one.dataset})" if one.dataset else "")
        for one in shown
    ]
    uses += [f"{len(lost) - len(uses)} more"] * (len(lost) > len(uses))
    commands = dict.fromkeys(_import_command(store, one) for one in shown)
    unnamed = (
        ". A task without a dataset here counts against every budget, and for good unless you import its dataset under "
        "the earlier name before the next approval"
    )
    return (
        f"this home does not know the persons of {listed(uses)}. Import the export that each one used, oldest first "
        f"and with its earlier options: {', then '.join(commands)}. A backup has no column mappings, so add --answers "
        "if one applied. If an export is gone, add --confirm-lost to the import of a current one; all persons "
        "imported so far then count as used"
    ) + unnamed * any(one.budget is None for one in lost)


def _import_command(store: DatasetStore, lost: LostExport) -> str:
    """`--new-persons` changes nothing in an export that did not need it, so it is advised wherever it may be needed."""
    has_several = lost.budget != "" or store.used_persons.used_budgets() != {""}
    leaves_out = has_several and bool(store.policy(lost.dataset or FIRST).unit)
    return f"`bflnode data add {lost.dataset or 'NAME'} FILE --force{' --new-persons' * leaves_out}`"


def record_earlier_forms(
    store: DatasetStore, context: GateContext, name: str, export: Shard, *, is_private: bool
) -> None:
    """Record an export that has just been imported, if a lost task used it in another form.

    That is with persons who have withdrawn since, whose rows are not kept, or without a privacy unit.
    """
    used, budget = store.used_persons, store.policy(name).budget
    with store.ledger.locked():
        lost = {one.task for one in lost_exports(store, context) if one.budget == budget}
        recorded = {use_of(one)[0] for one in used.lost_releases() if one.budget == budget}
        tasks = [(task.id, task.participant) for task in context.tasks if task.key in lost and task.participant]
        if not lost:
            return
        stored = partial(store.stored_form, name, is_private=is_private)
        for form in chain(_earlier_forms(store, stored(export), budget), map(stored, forms_without_unit(export))):
            version = store.version_for(name, form)
            if version in recorded or any(store.commits_to(task, own.data_commitment, version) for task, own in tasks):
                used.add(budget, fingerprints(store.comparable(form), used.key()), [version])
                used.identify(stored(export), budget)


def _earlier_forms(store: DatasetStore, export: Shard, budget: str) -> Iterator[Shard]:
    """An export as it was stored before each of the latest withdrawals of its persons, and before all of them."""
    owners = withdrawals(store).owners(identified_keys(store, export) or (), export.unit)
    places = sorted(set(owners) - {NOBODY})
    for place in dict.fromkeys((*places[:1], *places[-MAX_TRIED_WITHDRAWALS:])):
        is_gone = [owner != NOBODY and owner < place for owner in owners]
        with suppress(DatasetError, PolicyError):  # no task can have used a form without training rows
            form = without_rows(export, is_gone) if any(is_gone) else export
            yield store.used_persons.without_other_budgets(form, budget)[0]


def confirm_lost(store: DatasetStore, context: GateContext, export: Shard) -> None:
    """Count as used by the lost tasks' budgets everybody in an export, and in all present and former datasets.

    A person who has a budget keeps it. If the tasks had several budgets, none of them can use the other persons.
    """
    used = store.used_persons
    with store.ledger.locked():
        used.complete()
        if not (lost := lost_exports(store, context)):
            return
        imported = [fingerprints(store.comparable(export), used.key())]
        imported += (former.records for name in store.former_names() for former in store.former(name))
        for name in store.names():
            with suppress(DatasetError):  # a damaged dataset can give nobody a budget
                imported.append(used.fingerprints_of(store.path(name)))
        persons = without_known(b"".join(imported), b"".join(used.by_budget().values()))
        for budget in sorted({one.budget or "" for one in lost}):
            used.add(budget, persons)
        used.confirm_losses([(one.task, one.budget) for one in lost])
