"""The engine of exact analyses from version 2 on. A task without a plan has one analysis.

    vector:  slot of analysis 0 | its check word | slot of analysis 1 | its check word | ... | the task-wide check

Each analysis passes through its own stages (`members.Stage`), and fails without affecting the others.
"""

import hashlib
from collections.abc import Collection
from dataclasses import replace
from itertools import accumulate

import numpy as np

from bflnode.fl.analyses.layout import Parts, pack, packed_length, unpack
from bflnode.fl.analyses.regressions.site_check import CONTRADICTING
from bflnode.fl.analyses.state import AnalysisError, Finished, ObjectionError, State, Status
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.sums.engine import RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.ring import LIMIT, SpoiltSumError, Total, Vector
from bflnode.fl.sums.task import SumTask

from .expansion import member_tasks
from .members import Member, Stage
from .objections import random_slot
from .own_fits import site_estimate_parts
from .site_rules import SiteRules
from .state import TaskState
from .task_check import TaskCheck, subset_check, task_check

MAX_LENGTH = 640_000
"""Words of a task's vector: two of the largest regressions. The final state then still fits into a proof."""

CHECKED = "task_check"
"""The array of the shared state that holds the sums of the task-wide check, for one round."""

_CHECK_ROUND = int(Stage.TASK_CHECK)
"""Successful rounds before the task-wide check. No analysis skips an earlier stage."""

_OUT_OF_RANGE = "one of its sums is not finite or too large: check the columns' values, and their scales in the schema"


class StagedEngine:
    """The `Engine` of exact analyses. It never changes the model.

    Attributes:
        stages: the rounds that the task needs beyond its `rounds`.
    """

    def __init__(self, task: SumTask) -> None:
        self.task, self.check = task, task_check(task)
        self.subset_check = subset_check(task)
        checks = {int(Stage.ROWS): self.subset_check, _CHECK_ROUND: self.check}
        self._checks: dict[int, TaskCheck] = {done: check for done, check in checks.items() if check is not None}
        self.members = tuple(Member(one, has_task_check=self.check is not None) for one in member_tasks(task))
        self.stages = max(member.extra_stages() for member in self.members)
        self._inputs = [self._find_inputs(index) for index in range(len(self.members))]
        self._offsets = [0, *accumulate(member.length + 1 for member in self.members)]
        check_size = max((check.size for check in self._checks.values()), default=0)
        self.length = self._offsets[-1] + packed_length({CHECKED: check_size})
        if self.length > MAX_LENGTH:
            raise UnsupportedTaskError(
                f"the analyses together need {self.length:,} words per round, but the limit is {MAX_LENGTH:,}: remove "
                "terms, or split the plan into several tasks"
            )

    def budget_share(self, number: int) -> float:
        """Equal parts, although exact sums have no privacy budget."""
        del number
        return 1 / (self.task.rounds + self.stages)

    def read_state(self, data: bytes) -> TaskState:
        """The task's state, with one entry per analysis even before the first round; raises `ValueError`."""
        state = TaskState.from_bytes(data) if data else TaskState(analyses=(State(),) * len(self.members))
        if len(state.analyses) != len(self.members):
            raise ValueError("the solver state has another number of analyses than the task")
        return state

    def overlap_step(self, data: bytes) -> tuple[str, list[int], Vector | None]:
        """Where the round after a state is, relative to the task-wide check.

        Returns:
            "before", "send", "judge" or "after"; the analyses that still run; for "judge", the pooled values.
        """
        state = self.read_state(data)
        running = [index for index, one in enumerate(state.analyses) if one.status is Status.RUNNING]
        since = 2 if self.check is None else min(2, state.shared.rounds - _CHECK_ROUND)
        step = "before" if since < 0 else ("send", "judge", "after")[since]
        return step, running, state.shared[CHECKED] if step == "judge" else None

    def statistic(self, start: RoundStart, shard: Shard, rules: SiteRules | None = None) -> Statistic:
        """The site's vector. The site repeats the disclosure checks instead of relying on the validators' verdict.

        Args:
            start: the round.
            shard: the site's data.
            rules: the owner's thresholds. Without a secret, the site sends nothing where it would object.

        Raises:
            DatasetError: the dataset cannot be used, or the state is malformed or fails the checks.
        """
        try:
            with np.errstate(all="ignore"):  # a value that is not finite becomes an objection
                return self._statistic(start, shard, rules or SiteRules())
        except DatasetError:
            raise
        except AnalysisError as error:
            raise DatasetError(f"the analysis must not continue ({error}), so this site sends nothing") from error
        except (ValueError, LookupError) as error:
            raise DatasetError("the solver state does not fit the analysis: run `bflnode chain verify`") from error

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next state. A failed analysis ends like a finished one, and its state says why.

        Raises:
            SpoiltSumError: no rows can give the sum of a task with one analysis. Among several, that one fails.
        """
        try:
            state = self.read_state(start.state)
        except ValueError as error:
            raise SpoiltSumError(str(error)) from error
        done, is_last = state.shared.rounds, start.number >= self.task.rounds + self.stages
        analyses: list[State] = []
        for index, (member, own) in enumerate(zip(self.members, state.analyses, strict=True)):
            following = own
            if own.status is Status.RUNNING:
                following = self._advanced(index, state, total, is_last=is_last)
            inputs = (analyses[at].status for at in self._inputs[index].values())
            if following.status is Status.RUNNING and not set(inputs) <= {Status.RUNNING, Status.FINISHED}:
                following = member.failed(member.stage(done), following, Status.DEPENDENCY_FAILED)
            elif following.status is Status.RUNNING and is_last:
                following = member.failed(member.stage(done), following, Status.OUT_OF_ROUNDS)
            analyses.append(following)
        is_final = all(one.status is not Status.RUNNING for one in analyses)
        shared = State(Status.FINISHED if is_final else Status.RUNNING, done + 1, total.sites)
        if done in self._checks and not is_final:
            shared = shared.updated(unpack({CHECKED: self._checks[done].size}, total.values[self._offsets[-1] :]))
        return RoundResult(start.model, TaskState(shared, tuple(analyses)).to_bytes(), is_final)

    def _statistic(self, start: RoundStart, shard: Shard, rules: SiteRules) -> Statistic:
        state = self.read_state(start.state)
        if state.is_final or state.shared.rounds >= start.number:
            raise ValueError("the state is not that of an earlier round")
        values, done = np.zeros(self.length), state.shared.rounds
        running = [index for index, one in enumerate(state.analyses) if one.status is Status.RUNNING]
        reasons = dict.fromkeys(rules.refused, "this site's policy does not allow it") | dict(rules.filter_reasons)
        if (judged := self._checks.get(done - 1)) is not None:
            if rules.overlap_reasons is None:
                reasons = {**judged.objections(state.shared[CHECKED], shard, state.analyses, rules.min_cell), **reasons}
            reasons = dict(rules.overlap_reasons or ()) | reasons
        if done in self._checks:
            values[self._offsets[-1] :] = self._check_slot(state, shard, rules, refused=reasons)
        objections, contradicted = [], []
        for index in running:
            member, first, end = self.members[index], self._offsets[index], self._offsets[index + 1]
            try:
                if index in reasons:
                    raise ObjectionError(reasons[index])
                values[first : end - 1], parts = self._site_slot(index, state, start, shard, rules)
                contradicted += [member.source.label] if parts.get(CONTRADICTING) else []
            except ObjectionError as error:
                context = hashlib.sha256(start.state).digest() + index.to_bytes(4, "big")
                values[first:end] = random_slot(rules.secret, context, member.length)
                objections.append(f"{member.source.label}: {error}")
        return Statistic(values, objections=tuple(objections), contradicted=tuple(contradicted))

    def _check_slot(self, state: TaskState, shard: Shard, rules: SiteRules, *, refused: Collection[int]) -> Vector:
        """The site's part of a task-wide check. An objection in the first round also hides the analysis' size here."""
        check, length = self._checks[state.shared.rounds], self.length - self._offsets[-1]
        sums = np.frombuffer(rules.overlap_sums, "<f8")
        sums = sums if len(sums) else check.site_sums(shard, state.analyses)
        words = pack({CHECKED: check.size}, {CHECKED: sums}, length)
        if refused and self.subset_check is not None and check is self.subset_check:
            whole_words = np.flatnonzero(self.subset_check.values_of(refused))
            words[whole_words] = random_slot(rules.secret, CHECKED.encode(), length)[whole_words]
        return words

    def _site_slot(
        self, index: int, state: TaskState, start: RoundStart, shard: Shard, rules: SiteRules
    ) -> tuple[Vector, Parts]:
        member, own = self.members[index], self._with_inputs(index, state)
        if own is None:
            return np.zeros(member.length), {}
        stage = member.stage(state.shared.rounds)
        try:
            parts = member.site_parts(stage, own, start.model, shard, rules)
            if member.sums_site_estimates(stage, own.rounds):
                parts |= site_estimate_parts(
                    self.members, member, own if stage is Stage.OUTCOME else None, shard, rules
                )
        except (ArithmeticError, np.linalg.LinAlgError) as error:
            raise ObjectionError(_OUT_OF_RANGE) from error
        values = pack(member.layout(stage, own.rounds), parts, member.length)
        if not np.abs(values).max() < LIMIT:
            raise ObjectionError(_OUT_OF_RANGE)
        return values, parts

    def _advanced(self, index: int, state: TaskState, total: Total, *, is_last: bool) -> State:
        member, before = self.members[index], replace(state.analyses[index], sites=total.sites)
        stage, slot = member.stage(state.shared.rounds), total.values[self._offsets[index] : self._offsets[index + 1]]
        if slot[-1]:
            return member.failed(stage, before, Status.OBJECTED)
        if (own := self._with_inputs(index, state)) is None:
            return before
        try:
            with np.errstate(all="ignore"):  # a state refuses values that are not finite
                sums = unpack(member.layout(stage, own.rounds), slot[:-1])
                is_last = is_last or own.rounds + 1 >= self.task.rounds
                following = member.advance(stage, replace(own, sites=total.sites), sums, is_last=is_last)
                following.require_finite()
        except (ValueError, LookupError, ArithmeticError) as error:
            # A member can make the sum anything, such as a mean of no rows. That must not stop the validators.
            if len(self.members) == 1:
                raise SpoiltSumError(f"the sum contradicts itself: {error}") from error
            return member.failed(stage, before, Status.CONTRADICTORY)
        return following

    def _with_inputs(self, index: int, state: TaskState) -> State | None:
        """An analysis' state with the results that it depends on; None while it waits for one."""
        own, inputs = state.analyses[index], self._inputs[index]
        if self.members[index].stage(state.shared.rounds) is not Stage.OUTCOME:
            return own
        if any(state.analyses[at].status is not Status.FINISHED for at in inputs.values()):
            return None
        members = {name: (self.members[at], state.analyses[at]) for name, at in inputs.items()}
        return replace(own, inputs={name: Finished(one.task, one.steps, end) for name, (one, end) in members.items()})

    def _find_inputs(self, index: int) -> dict[str, int]:
        """The positions of the analyses that one depends on, by name. Each is not split, or split in the same way."""
        own, found = self.members[index].source, {}
        earlier = {(one.name, one.by, one.level): at for at, one in enumerate(m.source for m in self.members[:index])}
        for name in getattr(self.members[index].steps, "depends_on", ()):
            if (at := earlier.get((name, own.by, own.level), earlier.get((name, None, None)))) is None:
                raise UnsupportedTaskError(
                    f"{own.label} needs the result of {name!r}: put that analysis earlier in the plan, without `by` or "
                    "with the same `by`"
                )
            found[name] = at
        return found
