"""What the state holds of contracts beside their tasks.

    cell/open-tasks                 tasks that haven't ended, and the last ones that have
    requester/<account>             time that a requester's tasks have used, and how many have ended
    book/<requester><account>       what a requester's tasks have shown of an account
    queue/<task>                    a contract's own packing queue
    clusters/<task>                 mean similarities of a running task whose data chooses the number of clusters
    cell/valuing                    tasks that are being valued, and until when; absent while there are none
    valuation/<task>                how far the valuing of a task's models is, and what was found, for ever
    worth/<task><account>           what a client's models were worth, and what it got for that, for ever

What belongs here: tables and their records. What doesn't: rules that change them.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.terms import MAX_CENTRES, MAX_LOSSES_BYTES
from bflnode.consensus.chain.transaction import MAX_TRIANGLE_BYTES
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import (
    MAX_CLIENTS,
    MAX_INTEGER,
    MAX_VALIDATORS,
    AccountId,
    Amount,
    AtMost,
    Between,
    Hash,
    Milliseconds,
    TransactionId,
    Unsigned,
)

from .tables import Queue
from .tree import Cell, Table

MAX_OPEN_TASKS = 64
"""Contracts that haven't ended, of all requesters; the genesis' tasks are beside them."""

MAX_REMEMBERED_TASKS = 64
"""Ended tasks whose last models still tell copies."""

MAX_GOOD = 4
"""Good tasks that count for an account: with more, trust farmed in one's own tasks would be worth more."""

STAND_IN_CENTRES = 3
"""Validators that value where no named centre does."""


@dataclass(frozen=True, slots=True)
class OpenTasks(Record):
    """Ids of tasks: those that haven't ended, by number, and the last ones that have, the latest last."""

    open: Annotated[tuple[Hash, ...], AtMost(2 * MAX_OPEN_TASKS)]
    ended: Annotated[tuple[Hash, ...], AtMost(MAX_REMEMBERED_TASKS)]
    published: Unsigned
    """Tasks that there have ever been: the number of the next one."""
    used_ms: Milliseconds
    """What the requester whose turn came last had used when it began; see `Requester`."""


@dataclass(frozen=True, slots=True)
class Requester(Record):
    """What a requester's tasks have used.

    `used_ms` is the time of its learning rounds: turns go to who has least. Nobody counts as having used less than what
    `OpenTasks` says: time can't be saved up. `ended` counts its tasks that are over.
    """

    used_ms: Milliseconds
    ended: Unsigned


@dataclass(frozen=True, slots=True)
class ReputationEntry(Record):
    """An account's counts of good and bad tasks with one requester; `economy.reputation` derives its score."""

    good: Annotated[int, Between(0, MAX_GOOD)]
    bad: Unsigned
    tasks: Unsigned
    """Of the requester, in which the account took part."""
    noted: Unsigned
    """How many of the requester's tasks had ended when this was written: bad points lapse with each further one."""


class Stage(IntEnum):
    """How far the valuing of a task is."""

    UNSEAL = 1
    """The key of the validation set is waited for."""
    VALUE = 2
    """The acting computing centre has to hand in losses."""
    JUDGE = 3
    """The committee checks them."""
    DONE = 4


@dataclass(frozen=True, slots=True)
class Judgement(Record):
    """A committee member's verdict on the present losses."""

    account: AccountId
    is_good: bool


@dataclass(frozen=True, slots=True)
class ShapleyValue(Record):
    """A client's approximate Shapley value over a whole task, in micro-nats, and the amount paid for it."""

    value: Annotated[int, Between(-MAX_INTEGER, MAX_INTEGER)]
    amount: Amount


@dataclass(frozen=True, slots=True)
class ShapleyEvaluation(Record):
    """The progress and the result of a task's contribution evaluation; see `economy.shapley_phases`."""

    task: Hash
    stage: Stage
    key: Hash | None
    """Of the validation set, from UNSEAL on."""
    centres: Annotated[tuple[AccountId, ...], AtMost(MAX_CENTRES + STAND_IN_CENTRES)]
    """Who may value, the acting one first; who failed is gone. Chosen with the committee once the key is there."""
    committee: Annotated[tuple[Validator, ...], AtMost(MAX_VALIDATORS)]
    losses: Annotated[bytes, AtMost(MAX_LOSSES_BYTES)]
    value: TransactionId | None
    """The TASK_VALUE with these losses; None while there is none, and where nobody's has been found good."""
    judgements: Annotated[tuple[Judgement, ...], AtMost(MAX_VALIDATORS)]
    pot: Amount
    """What the clients got together; 0 before the end."""
    centre_income: Amount
    """What the computing centre got; 0 before the end, and where nothing was valued."""


@dataclass(frozen=True, slots=True)
class Deadline(Record):
    """When the present stage of a task's valuing ends, on the clock of `EvaluationClock`."""

    task: Hash
    deadline_ms: Milliseconds


@dataclass(frozen=True, slots=True)
class EvaluationClock(Record):
    """The clock that all running contribution evaluations share, and their deadlines on it.

    It is stored apart from `ShapleyEvaluation` because it changes with every block. As in `LearningRound`, a block
    advances the clock by a bounded step.
    """

    header_ms: Milliseconds
    clock_ms: Milliseconds
    deadlines: Annotated[tuple[Deadline, ...], AtMost(2 * MAX_OPEN_TASKS)]


@dataclass(frozen=True, slots=True)
class ComparedSite(Record):
    """A site in a `ClusterHistory`."""

    account: AccountId
    weight: Unsigned = 0
    """The capped total weight of the rounds in which its update was compared."""
    absence: Unsigned = 0
    """Settled rounds since its last accepted update."""
    is_outlier: bool = False


@dataclass(frozen=True, slots=True)
class ClusterHistory(Record):
    """The evidence from which `rounds.clustering.cluster_count` chooses a task's number of clusters."""

    sites: Annotated[tuple[ComparedSite, ...], AtMost(MAX_CLIENTS)] = ()
    """In key order."""
    triangle: Annotated[bytes, AtMost(MAX_TRIANGLE_BYTES)] = b""
    """The sites' weighted mean similarities, encoded as in an AGGREGATE."""
    groups: Annotated[int, Between(1, MAX_CLIENTS)] = 1
    """The last number of clusters, without outliers."""
    is_scale_free: bool = False
    """Whether groups are found as in a task with group models, by `rounds.clustering.separation`."""
    is_fixed: bool = False
    """Whether the task fixes the number of clusters, so that the evidence only decides on their members."""
    keeps_absent_sites: bool = False
    """Whether a site stays however long it is absent, as in a task with stable groups."""


OPEN_TASKS = Cell(b"cell/open-tasks", OpenTasks)
REQUESTERS = Table(b"requester/", Requester)
REPUTATIONS = Table(b"book/", ReputationEntry)
TASK_QUEUES = Table(b"queue/", Queue)
CLUSTER_HISTORIES = Table(b"clusters/", ClusterHistory)
VALUING = Cell(b"cell/valuing", EvaluationClock)
VALUATIONS = Table(b"valuation/", ShapleyEvaluation)
SHAPLEY_VALUES = Table(b"worth/", ShapleyValue)


def reputation_key(requester: AccountId, account: AccountId) -> bytes:
    """Key of an entry in REPUTATIONS; a requester's are under its key, in order of account."""
    return requester + account
