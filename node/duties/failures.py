"""Records the duties whose last try failed, whatever the cause. `runtime.health.duty_health` reports them.

`Retries` does the same for work on the site's own models, which is postponed when it fails.
"""

from dataclasses import dataclass, replace

import trio

from bflnode.consensus.chain.task import Task, TaskStatus, is_dropped
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.rounds.duties import (
    AcceptTask,
    Admit,
    Aggregate,
    Duty,
    JudgeLosses,
    MaskUpdate,
    PostProbe,
    Register,
    ReleaseUpdate,
    RevealModel,
    Train,
    UnsealData,
    ValueModels,
)
from bflnode.consensus.state.tables import PARTICIPANTS, TASKS, participant_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.workers.handle import JobError, WorkerError
from bflnode.node.workers.jobs import RefusalReason
from bflnode.storage.errors import MissingError, QuotaError, StorageError

PERSISTENT_FAILURES = 2
"""Failures in a row that make a node unhealthy. A single one is usually repaired by the retry."""

MAX_ERROR_LENGTH = 600
"""Characters of an error that are kept; the log has all of it."""

FIRST_RETRY_S, MAX_RETRY_S = 10.0, 86_400.0
"""The pause before postponed work is tried again. It doubles, so that a job that always fails costs little."""

_ROTATING_DUTIES = frozenset(kind.__name__ for kind in (Aggregate, PostProbe))
_CLIENT_DUTIES = frozenset(kind.__name__ for kind in (Train, RevealModel, MaskUpdate, ReleaseUpdate, PostProbe))


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """Consecutive failures of one kind of duty in one task.

    Attributes:
        duty: the duty's class name.
        task: None for a duty that belongs to no task.
        round: the learning round of the last failure; 0 outside learning rounds.
        count: failures in a row.
        error_type: the exception's class name; empty if the duty missed its deadline.
        error: the exception's first line. It may quote private data, so only the owner may see it.
        remedy: the next step, for errors that do not state one.
        is_abandoned: whether the duty is still owed but is not tried again.
        is_dormant: whether the duty rotates among validators, and is another's now.
    """

    duty: str
    task: Hash | None
    round: int
    count: int
    error_type: str = ""
    error: str = ""
    remedy: str = ""
    is_abandoned: bool = False
    is_dormant: bool = False

    @property
    def is_persistent(self) -> bool:
        """Whether retries have not helped, or there are none."""
        return self.is_abandoned or (self.count >= PERSISTENT_FAILURES and not self.is_dormant)


class FailureLog:
    """The failures that are not over, one for each kind of duty and task."""

    def __init__(self) -> None:
        self._failures: dict[tuple[str, Hash | None], Failure] = {}

    def all(self) -> tuple[Failure, ...]:
        """The failures, oldest first."""
        return tuple(self._failures.values())

    def record(self, duty: Duty, error: BaseException | None, *, is_abandoned: bool = False, remedy: str = "") -> None:
        """Count a failure. Without an error, the duty missed its deadline."""
        key = name, task = _key(duty)
        self._failures[key] = Failure(
            duty=name,
            task=task,
            round=_position(duty)[1],
            count=self._failures[key].count + 1 if key in self._failures else 1,
            error_type="" if error is None else type(error).__name__,
            error="" if error is None else error_line(error),
            remedy=remedy or _remedy(error),
            is_abandoned=is_abandoned,
        )

    def clear(self, duty: Duty) -> None:
        """The duty has succeeded."""
        self._failures.pop(_key(duty), None)

    def expire(self, state: StateReader, account: AccountId, owed: tuple[Duty, ...]) -> None:
        """Forget the failures of duties that are neither owed nor about to be owed again."""
        for key in self._failures.keys() - set(map(_key, owed)):
            if _may_recur(state, account, self._failures[key]):
                self._failures[key] = replace(
                    self._failures[key], is_abandoned=False, is_dormant=key[0] in _ROTATING_DUTIES
                )
            else:
                del self._failures[key]


class Retries:
    """The tasks whose work of one kind is postponed, each with its cause and the time of its next try."""

    def __init__(self) -> None:
        self._problems: dict[Hash, str] = {}
        self._pauses_s: dict[Hash, float] = {}
        self._due_s: dict[Hash, float] = {}

    def __contains__(self, task: object) -> bool:
        return task in self._problems

    @property
    def problems(self) -> list[str]:
        """The causes, for the owner only."""
        return list(self._problems.values())

    def postpone(self, task: Hash, work: str, error: BaseException, *, backs_off: bool = True) -> bool:
        """Schedule the next try, and return whether the cause is new. A try that costs nothing need not back off."""
        pause_s = FIRST_RETRY_S
        if backs_off:
            pause_s = self._pauses_s.get(task, FIRST_RETRY_S)
            self._pauses_s[task] = min(2 * pause_s, MAX_RETRY_S)
        self._due_s[task] = trio.current_time() + pause_s
        earlier = self._problems.get(task)
        self._problems[task] = (
            f"{work} of task {task.hex()[:12]} is postponed: {error_line(error)}; the node tries again later, and at "
            "once after a restart"
        )
        return self._problems[task] != earlier

    def is_due(self, task: Hash) -> bool:
        """Whether the task's pause is over, or it has none."""
        return task not in self._due_s or trio.current_time() >= self._due_s[task]

    def clear(self, task: Hash) -> None:
        """Forget a task's cause and backoff."""
        for values in (self._problems, self._pauses_s, self._due_s):
            values.pop(task, None)


def error_line(error: BaseException) -> str:
    """An error in one printable line."""
    line = str(error).partition("\n")[0].removesuffix(" ends with:")[:MAX_ERROR_LENGTH]
    return "".join(letter if letter.isprintable() else " " for letter in line)


def is_disk_failure(error: BaseException) -> bool:
    """Whether an error stops the node: after a failed write, only a restart finds out what is durable."""
    return isinstance(error, StorageError) and not isinstance(error, (MissingError, QuotaError))


def is_learning(task: Task) -> bool:
    """Whether a task is in a learning round or waits for one."""
    return task.status in (TaskStatus.REGISTRATION, TaskStatus.RUNNING)


def is_enrolled(state: StateReader, task: Hash, account: AccountId) -> bool:
    """Whether an account is a client of a task, or was dropped for missed rounds and is going to register again."""
    participant = PARTICIPANTS.get(state, participant_key(task, account))
    if participant is None:
        return False
    return not participant.is_leaving or is_dropped(participant.misses, is_leaving=participant.is_leaving)


def task_of(duty: Duty) -> Hash | None:
    """The id of a duty's task, if it has one."""
    return _position(duty)[0]


def _position(duty: Duty) -> tuple[Hash | None, int]:
    if isinstance(duty, Admit):
        return None, 0
    if isinstance(duty, ReleaseUpdate):
        return duty.task, duty.number
    if isinstance(duty, (Register, AcceptTask, UnsealData, ValueModels, JudgeLosses)):
        return duty.task, 0
    return duty.slot.task, duty.slot.number


def _key(duty: Duty) -> tuple[str, Hash | None]:
    return type(duty).__name__, task_of(duty)


def _may_recur(state: StateReader, account: AccountId, failure: Failure) -> bool:
    task = TASKS.get(state, failure.task) if failure.task and failure.round else None
    if task is None or not is_learning(task):
        return False
    if failure.duty in _CLIENT_DUTIES:  # a client that registers again skips a round
        return is_enrolled(state, task.id, account) and task.round <= failure.round + 2
    return task.round <= failure.round + 1


def _remedy(error: BaseException | None) -> str:
    if isinstance(error, JobError) and error.gpu_fault:
        return 'check the GPU with `nvidia-smi`, lower training.parallel_jobs, or set training.device to "auto"'
    if isinstance(error, JobError) and error.reason is not RefusalReason.OUT_OF_MEMORY:
        return "correct the cause in the error; trainer.log in the home's run folder has the traceback"
    if isinstance(error, WorkerError):
        return "if memory ran out (`journalctl -k`), free some, or lower training.parallel_jobs"
    return ""
