"""A site's part in the leverage rule across tasks: its history of row sets, its sums and its verdict.

The history comes from the site's own ledger and chain, never from the requester. The ledger records three steps of
each task, with the indices of the task's sets:

    sent      in the matrix, with the open tasks that the matrix includes
    judged    accepted by this site, with the open tasks that all sites included
    summed    not objected to by any site, so that values over them have left

Two tasks that run at the same time both include each other, or else the later one includes the earlier. The tally in
the pooled sums shows whether all sites did. A site objects unless one verified matrix covers all tasks it has accepted.

The check of the subsets, before the counts, records one more step: the tasks whose sets were final by then.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import chain

from pydantic import TypeAdapter

from bflnode.consensus.chain.task import TaskStatus
from bflnode.fl.analyses.differencing.columns import Positions
from bflnode.fl.analyses.differencing.empty_cells import rows_set_apart
from bflnode.fl.analyses.differencing.history import Earlier, Isolated, history_of, newly_isolated
from bflnode.fl.analyses.differencing.overlaps import SUBSET_CHECK_VERSION, SiteRows, SubsetOverlaps, omitted_tasks
from bflnode.fl.analyses.differencing.pins import Pin
from bflnode.fl.analyses.differencing.use import Use
from bflnode.fl.analyses.site_counts.isolation import isolating_analyses
from bflnode.fl.analyses.staged.engine import CHECKED, StagedEngine
from bflnode.fl.analyses.staged.expansion import member_tasks
from bflnode.fl.analyses.staged.members import Stage
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.analyses.state import State, Status
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.views.derivation import listed
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import PIN, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError

from .cohorts import released_cohort
from .exact import has_row_sets, is_evaluation, other_analyses
from .filters import filter_objections
from .pin_files import save_pin
from .requests import analysis_task
from .risks import CHANGED_DATA, EMPTY_CELLS, OVERLAPPING_GROUPS, is_accepted, is_already_approved, risk_error
from .row_pins import comparison, earlier_pin, earlier_use, pin_id, remembered_for, use_of

MATRIX_ROUND = int(Stage.TASK_CHECK) + 1
"""The round of the matrix, unless a round before it has failed."""

_OVERTAKEN = "another analysis on these people ran at the same time, and their row sets were not checked together"

_OBJECTION = "Unless other sites have such people too, the node will object, but {when} after the counts have left"

_NO_OBJECTION = (
    f"With the risk {OVERLAPPING_GROUPS} accepted, the node does NOT object: unless other sites have such people too, "
    "members can compute their values by subtraction"
)

_LOST = "this home has lost its record of the row sets that it sent"

_AGAIN = "ask the requester to publish the task again"

_FEWER_GROUPS = "ask the requester for larger or fewer groups"

_ACCEPT = f"to accept the risk, approve the next task with `--exact --allow {OVERLAPPING_GROUPS}`"

_SUBSETS, _SENT, _JUDGED, _SUMMED = "subsets", "sent", "judged", "summed"


@dataclass(frozen=True, slots=True)
class _Step:
    """A recorded step.

    Attributes:
        sets: indices among the task's sets.
        tasks: the number of tasks that the chain had.
        open: for each other open analysis, the sets that were included; None if the task was left out.
        is_complete: whether the matrix covered every other task that the site had accepted.
    """

    sets: tuple[int, ...]
    round: int
    tasks: int = 0
    open: Mapping[str, tuple[int, ...] | None] = field(default_factory=dict)
    is_complete: bool = False


_STEP = TypeAdapter(_Step)


def with_overlaps(
    rules: SiteRules, store: DatasetStore, context: GateContext, task: TaskView, *, entry: LedgerEntry, state: bytes
) -> SiteRules:
    """Apply the rules on row sets to a round: object to small filters, and take the leverage rule's next step.

    Args:
        rules: the site's rules for the round.
        store: the home's datasets.
        context: the chain and the settings.
        task: a task on sums.
        entry: the gate's plan for the round.
        state: the solver state that the round starts from.

    Returns:
        The rules with the site's sums or objections, in the rounds that have them.
    """
    if refused := filter_objections(store, task, entry):
        members = enumerate(member_tasks(analysis_task(store, task)))
        rules = replace(
            rules, filter_reasons=tuple((at, refused[one.name]) for at, one in members if one.name in refused)
        )
    if not has_row_sets(task) or _step(store, task, _SUMMED) is not None:
        return rules
    engine = StagedEngine(analysis_task(store, task))
    try:
        (step, _, pooled), current = engine.overlap_step(state), engine.read_state(state)
        subsets = engine.subset_check if step == "before" else None
        if subsets is not None and current.shared.rounds:
            pooled = current.shared[CHECKED]
    except ValueError, LookupError:
        return rules  # the engine reports the malformed state
    if step == "before" and subsets is None:
        return rules
    check, states = _Check(store, context, task, entry), current.analyses
    if subsets is not None and pooled is not None:
        return replace(rules, overlap_reasons=tuple(check.judge_subsets(subsets, pooled, states).items()))
    if subsets is not None:
        return replace(rules, overlap_sums=check.send_subsets(subsets, states).astype("<f8").tobytes())
    if step == "send":
        return replace(rules, overlap_sums=check.send(states).astype("<f8").tobytes())
    if pooled is not None:
        return replace(rules, overlap_reasons=tuple(check.judge(pooled, states).items()))
    check.record_summed(states)
    return rules


def warnings(
    store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry, *, has_override: bool = False
) -> list[str]:
    """The people whom a task would isolate, for the owner to read before approving it. Raises `PolicyError`.

    `has_override` says that the approval accepts overlapping groups, which turns off the objection.
    """
    if not has_row_sets(task):
        return []
    check = _Check(store, context, task, entry)
    use, people, found = check.use, check.isolated(), []
    assert task.sums is not None, "an analysis sums vectors"
    when = "only" if task.sums.version < SUBSET_CHECK_VERSION else "in some cases only"
    consequence = f"{_NO_OBJECTION if has_override else _OBJECTION.format(when=when)}. To send nothing, reject the task"
    stopped = filter_objections(store, task, entry)
    if names := isolating_analyses(use.overlaps, use.sets, check.min_cell, with_levels=False, skipped=stopped):
        found.append(
            f"the rows of {listed(names)} and of the plan's other analyses differ so little that they single out fewer "
            f"than {check.min_cell} of this site's people. {consequence}"
        )
    if people.by_overlap:
        found.append(
            f"the differences between its rows or groups and those of other analyses single out {people.by_overlap} of "
            f"this site's people. {consequence}"
        )
    return found


def check_empty_cells(store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `RiskError` if empty cells set a few people apart.

    An approved or registered task is not checked again: it is for a later task to be compared with it.
    """
    if not has_row_sets(task) or entry.event not in (Event.APPROVED, Event.REGISTRATION):
        return
    if task.takes_part and last_registration(store.ledger.entries(task.key)) is not None:
        return
    if is_accepted(store, task, entry, EMPTY_CELLS) or is_already_approved(store, task, entry):
        return
    check = _Check(store, context, task, entry)
    if people := check.isolated().by_empty_cells:
        finding = (
            f"empty cells set {people} of this site's people apart, in groups of fewer than {check.min_cell} (in "
            f"{check.empty_cell_places()}). Unless other sites have such people too, members can compute their values "
            f"by subtraction. To prevent that, {check.empty_cell_remedy()}"
        )
        raise risk_error(store, task, entry, EMPTY_CELLS, finding)


def _has_statistics(task: TaskView) -> bool:
    return task.profile.counts_in_pins and not task.profile.has_model


class _Check:
    """The leverage rule for one task at this site."""

    def __init__(self, store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry) -> None:
        self._store, self._context, self._task, self._entry = store, context, task, entry
        self.min_cell = store.policy(entry.dataset).min_cell
        others = filter(_has_statistics, other_analyses(store, context, task, entry.budget))
        self.others = [one for one in others if not is_evaluation(one)]
        self._pins: dict[str, Pin | None] = {}

    @cached_property
    def use(self) -> Use:
        """The task's use of its dataset."""
        return use_of(self._store, self._task, self._entry.dataset)

    def isolated(self) -> Isolated:
        """The people whom the task sets apart at this site. Each status asks again while the task waits."""
        sets = {other.key: self.possible_sets(other) for other in self.others}
        accepted = tuple(self._accepts(CHANGED_DATA, other) for other in self.others)
        approved = tuple((other.key, name) for other, name in self._approved)
        key = (tuple(sets.items()), accepted, approved, self.min_cell)
        return remembered_for(self._store, self._task, self._entry.dataset, key, lambda: self._find_isolated(sets))

    def empty_cell_places(self) -> str:
        """The task's columns with empty cells, or else the other analyses that have some."""
        with_gaps = [one for one in self.others if (pin := self._pin(one)) and pin.has_empty_cells]
        places = [f"the analysis {one.specification.name!r}" for one in reversed(with_gaps)]
        return listed(self.use.columns_with_empty_cells or places) or "the outcome, or another approved analysis"

    def empty_cell_remedy(self) -> str:
        """The alternative to an approval. No setting changes the rows that another task has used."""
        if self.others or self._approved:
            return (
                "reject the task. `complete_rows` gives a plan's analyses the same rows, but helps only if this site's "
                "other analyses of these columns used those rows too"
            )
        return (
            "reject the task, and ask the requester for `complete_rows = true`, which gives all analyses the same rows"
        )

    @cached_property
    def _approved(self) -> list[tuple[TaskView, str]]:
        """The analyses that are approved but not yet registered, each with its dataset."""
        known = {self._task.key, *(one.key for one in self.others)}
        waiting = (one for one in self._context.open_tasks if has_row_sets(one) and _has_statistics(one))
        bindings = ((one, self._store.ledger.binding(one.key)) for one in waiting if one.key not in known)
        return [(one, binding.dataset) for one, binding in bindings if binding and binding.budget == self._entry.budget]

    def _find_isolated(self, sets: Mapping[str, Collection[int]]) -> Isolated:
        use, earlier = self.use, list(self.earlier(sets))
        compared: list[tuple[Use, Positions]] = []
        for other, name in self._approved:
            with suppress(DatasetError, PolicyError):  # its own registration reports that
                theirs = use_of(self._store, other, name)
                positions = comparison(self._store, other, theirs.pin, use).positions
                earlier.append(Earlier(other.id, theirs.pin, tuple(range(len(theirs.sets))), positions))
                compared.append((theirs, positions))
        apart, absent = rows_set_apart(use, use, use.columns.order, self.min_cell)
        for theirs, positions in chain(compared, self._uses_of_other_rows()):
            rows, people = rows_set_apart(use, theirs, positions, self.min_cell)
            apart, absent = apart | rows, max(absent, people)
        found = newly_isolated(use.pin, use.columns, use.persons, earlier, self.min_cell, apart=apart)
        return replace(found, by_empty_cells=max(found.by_empty_cells, absent))

    def _uses_of_other_rows(self) -> Iterator[tuple[Use, Positions]]:
        """The other tasks to which empty cells may give other rows. A failed one has released counts too."""
        own = self.use.pin
        for other in self.others:
            if (pin := self._pin(other)) is None or self._accepts(CHANGED_DATA, other):
                continue
            may_differ = pin.has_empty_cells or own.has_empty_cells or pin.target != own.target
            if may_differ and (theirs := earlier_use(self._store, other)) is not None:
                yield theirs, comparison(self._store, other, theirs.pin, self.use).positions

    def send_subsets(self, subsets: SubsetOverlaps, states: Sequence[State]) -> Vector:
        """The site's sums before the counts. Tasks that run at the same time meet in the full matrix."""
        with self._store.ledger.locked():
            if (sent := _step(self._store, self._task, _SUBSETS)) is None:
                others = filter(self._is_open_analysis, self._context.tasks)
                running = {one.key: self._included(one) if one.round > MATRIX_ROUND + 2 else None for one in others}
                sent = _Step(tuple(subsets.summed(states)), self._entry.round, len(self._context.tasks), running)
                self._record(_SUBSETS, sent)
        return subsets.sums(self._site_rows(sent), [one.id for one in self._accounted(sent)])

    def judge_subsets(self, subsets: SubsetOverlaps, pooled: Vector, states: Sequence[State]) -> dict[int, str]:
        """The site's objections before the counts. The history counts only if all sites have sent the same one."""
        if self._is_overridden():
            return {}
        if (sent := _step(self._store, self._task, _SUBSETS)) is None:
            return dict.fromkeys(range(len(states)), f"{_LOST}: {_AGAIN}")
        site, is_common = self._site_rows(sent), not self._omitted(pooled, sent)
        found = subsets.verdict(pooled, site, subsets.summed(states), self.min_cell, uses_history=is_common)
        return {at: f"{why}: {_FEWER_GROUPS}; {_ACCEPT}" for at, why in found.items()}

    def send(self, states: Sequence[State]) -> Vector:
        """The site's sums. A repeated round includes the same tasks."""
        with self._store.ledger.locked():
            if (sent := _step(self._store, self._task, _SENT)) is None:
                running = {one.key: self._included(one) for one in self._context.tasks if self._is_open_analysis(one)}
                sets = tuple(self.use.overlaps.summed(states))
                sent = _Step(sets, self._entry.round, len(self._context.tasks), running)
                self._record(_SENT, sent)
            self._store_recovered_pins()
        tasks = [one.id for one in self._accounted(sent)]
        return self.use.overlaps.sums(self._site_rows(sent), tasks)

    def judge(self, pooled: Vector, states: Sequence[State]) -> dict[int, str]:
        """The site's objections with their reasons."""
        overlaps, sent = self.use.overlaps, _step(self._store, self._task, _SENT)
        summed, covered = overlaps.summed(states), set[str]()
        everything = [at for at, state in enumerate(states) if state.status is Status.RUNNING]
        if sent is None:
            found = dict.fromkeys(everything, _LOST)
        else:
            found = overlaps.verdict(pooled, self._site_rows(sent), summed, self.min_cell)
            omitted = self._omitted(pooled, sent)
            covered = {one.key for one in self._accounted(sent) if one.id not in omitted}
        with self._store.ledger.locked():
            uncovered = [one for one in self.others if one.key not in covered and self._accepted_sets(one)]
            is_complete = not uncovered and not found
            if uncovered and not any(map(self._has_checked_all, uncovered)):
                found = dict.fromkeys(everything, _OVERTAKEN) | found
            found = {} if self._is_overridden() else found
            sets = tuple(one for one in summed if not any(one in overlaps.spans[at] for at in found))
            running = {key: ones for key, ones in (sent.open if sent else {}).items() if key in covered}
            self._record(_JUDGED, _Step(sets, self._entry.round, open=running, is_complete=is_complete))
        advice = _FEWER_GROUPS
        if sent is not None and any(sent.open.values()):
            advice += ", or to publish the task again once the analyses that run at the same time have ended"
        advice += f"; {_ACCEPT}"
        return {at: f"{why}: {_AGAIN if sent is None or why == _OVERTAKEN else advice}" for at, why in found.items()}

    def record_summed(self, states: Sequence[State]) -> None:
        """After the round of objections, record the sets of the analyses that got through it."""
        passed = [
            span
            for span, state in zip(self.use.overlaps.spans, states, strict=True)
            if not ("stage" in state.arrays and state.number("stage") <= Stage.TASK_CHECK)
            and state.status is not Status.OBJECTED
        ]
        judged = _step(self._store, self._task, _JUDGED)
        is_next = judged is not None and judged.round + 1 == self._entry.round
        sets = judged.sets if judged else tuple(index for span in passed for index in span)
        sets = tuple(one for one in sets if any(one in span for span in passed)) if is_next else sets
        with self._store.ledger.locked():
            self._record(_SUMMED, _Step(sets, self._entry.round))

    def possible_sets(self, other: TaskView) -> tuple[int, ...]:
        """The sets of another task over which values have left or still may."""
        steps = {name: _step(self._store, other, name) for name in (_SUMMED, _JUDGED, _SENT)}
        if summed := steps[_SUMMED]:
            return summed.sets
        judged, sent = steps[_JUDGED], steps[_SENT]
        if not other.is_open and other.status is not None:
            first = judged.round if judged else sent.round + 1 if sent else MATRIX_ROUND + 1
            # No analysis finishes in the round of objections, so a task that is done by then has had only objections.
            last = other.round - (other.status is not TaskStatus.CANCELLED)
            if last < first if has_row_sets(other) else other.round < 2:
                return ()
        if step := judged or sent:
            return step.sets
        if not has_row_sets(other) and (use := earlier_use(self._store, other)):
            return use.overlaps.without_curves()
        pin = self._pin(other)
        return () if pin is None else tuple(range(len(pin.chosen)))

    def earlier(self, sets: Mapping[str, Collection[int]]) -> Iterator[Earlier]:
        """These sets of other tasks, with the places of their rows in the present dataset."""
        compared: dict[int, Earlier] = {}
        for other in self.others:
            if sets.get(other.key) and (pin := self._pin(other)) is not None:
                if id(pin) not in compared:
                    compared[id(pin)] = Earlier(b"", pin, (), comparison(self._store, other, pin, self.use).positions)
                earlier = replace(compared[id(pin)], task=other.id, sets=tuple(sets[other.key]))
                yield replace(earlier, is_change_accepted=self._accepts(CHANGED_DATA, other))

    def _accepts(self, risk: str, other: TaskView | None = None) -> bool:
        return is_accepted(self._store, self._task, self._entry, risk, other)

    def _omitted(self, pooled: Vector, sent: _Step) -> set[bytes]:
        """The tasks in this site's matrix that another site may have left out."""
        cohort = released_cohort(self._store, self._task)
        expected = {bytes(one.id): len(cohort & released_cohort(self._store, one)) for one in self._accounted(sent)}
        return omitted_tasks(pooled, expected)

    def _pin(self, other: TaskView) -> Pin | None:
        if (key := pin_id(self._store, other) or other.key) not in self._pins:
            self._pins[key] = earlier_pin(self._store, other)
        return self._pins[key]

    def _is_open_analysis(self, other: TaskView) -> bool:
        return other.is_open and _has_statistics(other) and other.id != self._task.id

    def _included(self, other: TaskView) -> tuple[int, ...] | None:
        """An open task is included once it has reached its own matrix; before that, its matrix includes this task."""
        has_reached = other.round >= MATRIX_ROUND or not has_row_sets(other) or _step(self._store, other, _SENT)
        if not has_reached:
            return None
        return self.possible_sets(other) if any(other.id == one.id for one in self.others) else ()

    def _accounted(self, sent: _Step) -> list[TaskView]:
        """The other analyses, of any budget, that had this site's sums and that its matrix does not leave out."""
        return [
            other
            for other in self._context.tasks[: sent.tasks]
            if _has_statistics(other) and other.id != self._task.id and sent.open.get(other.key, ()) is not None
            if other.key in sent.open or released_cohort(self._store, other)
        ]

    def _site_rows(self, sent: _Step) -> SiteRows:
        own = {one.key for one in self.others}
        sets = {
            one.key: sent.open[one.key] or () if one.key in sent.open else self.possible_sets(one)
            for one in self._accounted(sent)
            if one.key in own
        }
        history = history_of(self.use.pin, self.use.columns, self.earlier(sets), self.min_cell)
        return SiteRows(self.use.sets, self.use.persons, sent.sets, history)

    def _accepted_sets(self, other: TaskView) -> tuple[int, ...]:
        is_waiting = other.is_open and has_row_sets(other) and _step(self._store, other, _JUDGED) is None
        return () if is_waiting and other.round <= MATRIX_ROUND + 1 else self.possible_sets(other)

    def _has_checked_all(self, other: TaskView) -> bool:
        """Whether another task's matrix covered this one, and every task that the site has accepted since."""
        if (judged := _step(self._store, other, _JUDGED)) is None or not judged.is_complete:
            return False
        verdicts = [
            one.task for one in self._store.ledger.entries() if (one.event, one.note) == (Event.ROW_SETS, _JUDGED)
        ]
        since = set(verdicts[verdicts.index(other.key) :]) - {other.key}
        needed = [one.key for one in self.others if one.key in since and self._accepted_sets(one)]
        return {self._task.key, *needed} <= judged.open.keys()

    def _is_overridden(self) -> bool:
        """The sets of all tasks are mixed in the matrix, so an override must cover each of them."""
        others = (one for one in self.others if self._accepted_sets(one))
        return self._accepts(OVERLAPPING_GROUPS) and all(self._accepts(OVERLAPPING_GROUPS, one) for one in others)

    def _store_recovered_pins(self) -> None:
        """Keep the pins that were computed again, since their datasets may be replaced later."""
        for other in self.others:
            if not pin_id(self._store, other) and (pin := self._pin(other)) is not None:
                binding = self._store.ledger.binding(other.key)
                name = "" if binding is None else binding.dataset
                footprint = ((PIN, save_pin(self._store.home, pin)),)
                self._store.ledger.append(
                    LedgerEntry(event=Event.ROW_SETS, task=other.key, dataset=name, footprint=footprint)
                )

    def _record(self, name: str, step: _Step) -> None:
        footprint = ((name, _STEP.dump_json(step).decode()),)
        entry = LedgerEntry(event=Event.ROW_SETS, task=self._task.key, dataset=self._entry.dataset, footprint=footprint)
        self._store.ledger.append(replace(entry, note=name))


def _step(store: DatasetStore, task: TaskView, name: str) -> _Step | None:
    """A task's recorded step. A round that failed and was repeated adds its sets to those of the first."""
    texts = [text for entry in store.ledger.entries(task.key) for key, text in entry.footprint if key == name]
    steps = [_STEP.validate_json(text) for text in texts]
    return replace(steps[-1], sets=tuple(sorted({index for one in steps for index in one.sets}))) if steps else None
