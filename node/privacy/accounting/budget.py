"""Privacy accounting: the budget spent and reserved, from the ledger and from what the chain knows beyond it.

All amounts are mu² of Gaussian differential privacy, which adds up. The chain fills the gaps that a restored backup
leaves in the ledger, always in favour of privacy.
"""

from bisect import insort
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from math import sqrt

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.dp.accounting import cost_at, delta_for, epsilon_at
from bflnode.fl.tables.views.derivation import NotDerivableError
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.datasets.sent_data import Sent, sent_without_noise
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry

from .history import IMPORT_NOTE

EVERY_BUDGET = "*"
"""The budget of a charge whose dataset is not known."""

MIN_SIGNAL = 6
"""Standard deviations of its noise that a count must reach to say something about a dataset's size."""

MODELS = (Event.MODEL, Event.RECOVERED)

TOLERANCE = 1 + 1e-9
"""Allows for floating-point rounding when the rounds of a task add up to exactly its cost."""


@dataclass(frozen=True, slots=True)
class Balance:
    """The state of one privacy budget.

    Attributes:
        spent: by releases so far.
        reserved: for the remaining rounds of approved and registered tasks.
        counts: the part of `spent` that published counts took.
        count: the largest count registered for a private task; 0 if there is none.
        delta: at which the limit holds, and at which epsilons are shown.
        limit: infinite if the owner has set none.
        unprotected: ids of tasks that got a registration or more without noise; `tasks_without_noise` selects those
            that got data. A founder's member file belongs to the founding task, and is listed, as `NO_TASK`, only
            until a task is.
        has_unprotected_member_file: whether the member file or the founding task's files left without noise.
        is_estimate: whether `spent` includes costs that only the chain knew.
    """

    spent: float
    reserved: float
    counts: float
    count: int
    delta: float
    limit: float
    unprotected: tuple[str, ...]
    has_unprotected_member_file: bool = False
    is_estimate: bool = False

    @property
    def committed(self) -> float:
        """The privacy loss once all approved and registered tasks have ended."""
        return self.spent + self.reserved

    @property
    def left(self) -> float:
        """The amount available for further tasks."""
        return max(0.0, self.limit - self.committed)

    def covers(self, cost: float) -> bool:
        """Whether a further amount stays within the limit."""
        return self.committed + cost <= self.limit * TOLERANCE

    def epsilon(self, cost: float) -> float:
        """An amount as epsilon at this budget's delta."""
        return epsilon_at(cost, self.delta)


@dataclass(slots=True)
class _Sums:
    """The entries of one budget, added up in their order.

    Attributes:
        registered: the count, whether it is exact, and the task of each entry with a reservation, ascending.
        unprotected: as in `Balance`.
        is_estimate: as in `Balance`.
    """

    spent: float = 0.0
    counts: float = 0.0
    registered: list[tuple[int, bool, str]] = field(default_factory=list)
    unprotected: dict[str, None] = field(default_factory=dict)
    is_estimate: bool = False

    def add(self, entry: LedgerEntry) -> None:
        self.is_estimate |= entry.event is Event.RECOVERED and bool(entry.cost)
        self.spent += entry.cost or 0.0
        self.counts += (entry.cost or 0.0) if entry.event is Event.COUNT else 0.0
        if entry.reserved:
            insort(self.registered, (entry.count, entry.note == IMPORT_NOTE, entry.task))
        if entry.cost is None:
            self.unprotected[entry.task] = None

    def copy(self) -> "_Sums":
        return replace(self, registered=self.registered.copy(), unprotected=self.unprotected.copy())


class _Totals:
    """The running totals of a ledger, and the ended tasks that it does not account for.

    Attributes:
        budgets: the sums of each budget that has an entry of its own, and of `EVERY_BUDGET`.
        checked: the list of ended tasks that was compared with the ledger, and how many of them.
        unaccounted: those among them of which the chain knew more.
    """

    def __init__(self) -> None:
        self.budgets = {EVERY_BUDGET: _Sums()}
        self.checked: tuple[Sequence[TaskView], int] = (), 0
        self.unaccounted: list[TaskView] = []

    def add(self, entry: LedgerEntry) -> None:
        if entry.budget not in self.budgets:
            self.budgets[entry.budget] = self.budgets[EVERY_BUDGET].copy()
        for sums in self.budgets.values() if entry.budget == EVERY_BUDGET else (self.budgets[entry.budget],):
            sums.add(entry)


def unaccounted_tasks(store: DatasetStore, context: GateContext) -> Sequence[TaskView]:
    """The tasks that may cost more than the ledger says: the open ones, and ended ones of which it lacks something.

    The ledger only grows, so an ended task that it accounts for is not looked at again.
    """
    index = context.task_index()
    if index is None:
        return context.tasks
    with store.ledger.tally(_Totals) as totals:
        source, start = totals.checked
        if source is not index.ended:
            totals.unaccounted, start = [], 0
        elif start > index.ended_count:  # another thread has a newer snapshot
            return context.tasks
        candidates = (*totals.unaccounted, *index.ended[start : index.ended_count])
        totals.unaccounted = [task for task in candidates if not _is_accounted(store, task)]
        totals.checked = index.ended, index.ended_count
        return (*totals.unaccounted, *index.open)


def _is_accounted(store: DatasetStore, task: TaskView) -> bool:
    if task.participant is None:
        return True
    known = store.ledger.entries(task.key)
    return is_registration_recorded(task, known) and bool(last_registration(known)) and not missing_rounds(task, known)


def is_registration_recorded(task: TaskView, entries: Sequence[LedgerEntry]) -> bool:
    """Whether a task's entries have the very registration that the chain has."""
    assert task.participant is not None, "the account has registered"
    wanted = task.participant.data_commitment.hex(), task.participant.samples
    return any((entry.commitment, entry.count) == wanted for entry in entries)


def balance(store: DatasetStore, context: GateContext, budget: str, planned: LedgerEntry | None = None) -> Balance:
    """Add up one budget, optionally as it would be with one more entry."""
    extra = () if planned is None else (planned,)
    # The tasks' entries come first: what is recorded meanwhile then counts twice, instead of not at all.
    tasks = [(task, store.ledger.entries(task.key)) for task in unaccounted_tasks(store, context)]
    with store.ledger.tally(_Totals) as totals:
        sums = totals.budgets.get(budget, totals.budgets[EVERY_BUDGET]).copy()
    if planned is not None and planned.budget in (budget, EVERY_BUDGET):
        sums.add(planned)
    spent, reserved = sums.spent, 0.0
    registered = reversed(sums.registered)
    counts = [next((n for n, is_exact, task in registered if is_exact or _is_precise(n, context.task(task))), 0)]
    for task, recorded in tasks:
        is_planned = planned is not None and planned.task == task.key
        known = (*recorded, *extra) if is_planned else recorded
        registration = last_registration(known)
        if task.participant is not None and registration is None:
            recognised = store.recognise(task.id, task.participant.data_commitment)
            if recognised is None or recognised[1] == budget:
                if task.is_private:
                    sums.is_estimate = True
                    spent += unrecorded_cost(task, (*store.ledger.entries(), *extra), store) - _recorded(known)
                    counts += [task.participant.samples] if _is_precise(task.participant.samples, task) else []
                else:
                    sums.unprotected[task.key] = None
            continue
        if registration is not None and registration.budget == budget:
            spent += recovered_cost(task, known)
        if task.is_open and (task.participant is None or task.takes_part or is_planned):
            reserved += _reservation(task, known, budget)
    count = max(counts)
    delta = context.delta or delta_for(count, is_fixed=context.began_with_fixed_delta)
    return Balance(
        spent=spent,
        reserved=reserved,
        counts=sums.counts,
        count=count,
        delta=delta,
        limit=cost_at(context.limit, delta) if context.limit else float("inf"),
        unprotected=tuple(key for key in sums.unprotected if key != NO_TASK.hex()) or tuple(sums.unprotected),
        has_unprotected_member_file=NO_TASK.hex() in sums.unprotected,
        is_estimate=sums.is_estimate,
    )


def tasks_without_noise(store: DatasetStore, context: GateContext, found: Balance) -> list[str]:
    """The ids of the tasks that received a budget's data without noise, which no epsilon covers.

    A task that the chain does not show counts. The member file is listed, as `NO_TASK`, if no task is.
    """
    tasks = {task.key: task for task in context.tasks} if found.unprotected else {}

    def has_received_data(key: str) -> bool:
        task, entries = tasks.get(key), store.ledger.entries(key)
        if task is None or task.is_private or any(entry.event is Event.PUBLISHED for entry in entries):
            return True
        return sent_without_noise(task, entries) is not Sent.NOTHING

    keys = [key for key in found.unprotected if has_received_data(key)]
    return keys or ([NO_TASK.hex()] if found.has_unprotected_member_file else [])


def last_registration(entries: Sequence[LedgerEntry]) -> LedgerEntry | None:
    """The latest registration among a task's entries."""
    return next((entry for entry in reversed(entries) if entry.event is Event.REGISTRATION), None)


def models_cost(task: TaskView, entries: Sequence[LedgerEntry]) -> float:
    """The privacy loss of all models that this account has released for a task, given the task's entries."""
    return _recorded(entries) + recovered_cost(task, entries)


def round_cost(entries: Sequence[LedgerEntry], update: LedgerEntry) -> float:
    """The privacy loss that an update's budget was charged for its round, given the task's entries."""
    wanted = (Event.MODEL, update.round, update.budget)
    return sum(entry.cost or 0.0 for entry in entries if (entry.event, entry.round, entry.budget) == wanted)


def shared_cost(task: TaskView, entries: Sequence[LedgerEntry]) -> float:
    """The further privacy loss of a task with shared noise if all other sites collude, given its entries.

    A release that only the chain knows counts as shared among everybody who was ever in the cohort.
    """
    profile = task.profile
    if not profile.offers_shared_noise or profile.colluders is None or task.participant is None:
        return 0.0
    unknown = set(task.revealed) - {entry.round for entry in entries if entry.event is Event.MASKED}
    others = max(0, min(len(task.cohort), task.specification.clients_max) - profile.colluders - 1)
    return sum(entry.shared_cost for entry in entries) + others * task.cost(0).models * task.share(unknown)


def missing_rounds(task: TaskView, entries: Sequence[LedgerEntry]) -> list[int]:
    """The rounds in which the chain has a model of this account, and the task's entries have none."""
    return sorted(set(task.revealed) - {entry.round for entry in entries if entry.event in MODELS})


def recovered_cost(task: TaskView, entries: Sequence[LedgerEntry]) -> float:
    """The privacy loss of the rounds that the chain knows and the task's entries lack."""
    missing = missing_rounds(task, entries)
    if task.participant is None or not missing:
        return 0.0
    whole = task.cost(task.participant.samples).models
    return min(whole * task.share(missing), max(0.0, whole - _recorded(entries)))


def unrecorded_cost(task: TaskView, entries: Sequence[LedgerEntry], store: DatasetStore | None = None) -> float:
    """The whole cost of a private task whose registration only the chain knows, given all entries."""
    assert task.participant is not None, "only a registration can be missing from the ledger"
    return task.cost(task.participant.samples).models + unrecorded_count_cost(task, entries, store)


def unrecorded_count_cost(task: TaskView, entries: Sequence[LedgerEntry], store: DatasetStore | None = None) -> float:
    """The cost of the count that such a task registered, unless the ledger has charged that draw of the noise.

    Two draws can give the same number. With `store`, another task's count must also be of the same data.
    """
    assert task.participant is not None, "only a registration has a count"
    count = task.participant.samples
    cost = task.cost(count).count
    equal = (entry for entry in entries if entry.count == count and (entry.cost or 0.0) >= cost)
    is_charged = any(entry.task == task.key or _is_reused(entry, task, store) for entry in equal)
    return 0.0 if is_charged else cost


def _is_reused(count: LedgerEntry, task: TaskView, store: DatasetStore | None) -> bool:
    """Whether a count is of the dataset version and the view that a task has registered."""
    assert task.participant is not None, "only a registration has a count"
    if count.event is not Event.COUNT or store is None:
        return count.event is Event.COUNT
    if not store.commits_to(task.id, task.participant.data_commitment, count.version):
        return False
    try:
        return count.encoding in ("", store.describe_view(Event.COUNT, count.dataset, task.terms).encoding)
    except DatasetError, NotDerivableError:
        return False


def _is_precise(count: int, task: TaskView | None) -> bool:
    """Whether a count may set the limit's delta. A task with a tiny epsilon gets a count that is mostly noise."""
    return task is None or not task.is_private or count * sqrt(task.cost(0).count) >= MIN_SIGNAL


def _recorded(entries: Sequence[LedgerEntry]) -> float:
    return sum(entry.cost or 0.0 for entry in entries if entry.event in MODELS)


def _reservation(task: TaskView, entries: Sequence[LedgerEntry], budget: str) -> float:
    events = (Event.APPROVED, Event.REGISTRATION, Event.REJECTED)
    last = next((entry for entry in reversed(entries) if entry.event in events), None)
    if last is None or last.budget != budget:
        return 0.0
    return max(0.0, last.reserved - models_cost(task, entries))
