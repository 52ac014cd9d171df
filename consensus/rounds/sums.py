"""How a learning round differs where vectors are summed, and especially where they are masked.

Masks cancel only in the sum over everybody who committed: the cohort. Two readable sums over different cohorts would
expose their difference. Hence:

- Clients serve their vectors only once all have revealed. Until then a failed attempt is repeated with new keys.
- After that the round is never masked again. It is aggregated from the same vectors, or is used up without a result.
- Without noise even the sums of different rounds can be subtracted, so the first release pins the task's cohort.

The masks are those of Bonawitz et al. 2017 without drop-out recovery. How a round ends is in `settlement`.
"""

from nacl.bindings import crypto_scalarmult
from nacl.exceptions import CryptoError

from bflnode.consensus.chain.screen_records import ScreenedUpdate
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import STOPPABLE, Aggregation, Exclusion, LearningRound, SettledRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, is_masked, sums_of
from bflnode.consensus.chain.transaction import (
    AggregateBody,
    Commit,
    MaskedCommit,
    SumAggregate,
    SumOutcome,
    TaskAbstain,
)
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, Hash, TransactionId
from bflnode.consensus.state.membership import current_key
from bflnode.consensus.state.tables import (
    ABSTENTIONS,
    PARTICIPANTS,
    SETTLED,
    TASKS,
    Abstention,
    current_edition,
    participant_key,
    settled_key,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import EventKind, Workspace

MAX_RETRIES = 200
"""Attempts at one round that do not count as void; with those that do, they stay below a slot's 256."""

_ANY_SCALAR = bytes([8] * 32)
"""X25519 clears the cofactor, so with any scalar a small-order key gives zero, which libsodium refuses."""


def masking_key(task: Task, current: LearningRound, body: Commit) -> Hash | None:
    """The X25519 public key of a COMMIT; None if the task is not masked.

    Raises:
        Rejection: UNSUPPORTED (the other kind of COMMIT), MALFORMED (small order), DUPLICATE (another client's key).
    """
    if isinstance(body, MaskedCommit) != is_masked(task.terms):
        raise Rejection(Reason.UNSUPPORTED, fault="masked tasks take MASKED_COMMIT, and all others take COMMIT")
    if not isinstance(body, MaskedCommit):
        return None
    try:
        crypto_scalarmult(_ANY_SCALAR, body.key)
    except CryptoError as error:
        raise Rejection(Reason.MALFORMED, key=body.key, fault="the key has small order") from error
    if any(client.committed is not None and client.committed.key == body.key for client in current.clients):
        raise Rejection(Reason.DUPLICATE, key=body.key)
    return body.key


def accept_sum(
    task: Task,
    current: LearningRound,
    sender: AccountId,
    body: AggregateBody,
    transaction: TransactionId,
    verdicts: tuple[ScreenedUpdate, ...] = (),
) -> Aggregation:
    """The aggregation of a sum task, in which all accepted clients form one cluster.

    `verdicts` are those of screening: one for each included vector, or under masks one for their total.

    Raises:
        Rejection: UNSUPPORTED (the other kind of AGGREGATE, or an early end that is no analysis'), WRONG_OUTPUTS.
    """
    sums, outputs = sums_of(task.terms), body.outputs
    if sums is None or not isinstance(body, SumAggregate) or body.triangle:
        raise Rejection(Reason.UNSUPPORTED, fault="only sum tasks take SUM_AGGREGATE, which has no similarities")
    if body.outcome is SumOutcome.FINISHED and not sums.is_analysis:
        raise Rejection(Reason.UNSUPPORTED, fault="only an analysis ends early")
    if len(outputs) < 2 or outputs != sum_outputs(outputs[0], state_among(outputs)):
        raise Rejection(Reason.WRONG_OUTPUTS, outputs=len(outputs), expected="model, optional solver state, model")
    if body.outcome is SumOutcome.SPOILT and outputs != sum_outputs(current.clients[0].base, current.state):
        raise Rejection(Reason.WRONG_OUTPUTS, fault="a spoilt round keeps its model and solver state")
    if verdicts and not any(verdict.is_accepted for verdict in verdicts) and body.outcome is not SumOutcome.SPOILT:
        raise Rejection(Reason.WRONG_OUTPUTS, fault="a round without an accepted sum is spoilt")
    screened, total = ((), verdicts[0]) if verdicts and sums.is_masked else (verdicts, None)
    labels = (0,) * (len(current.included) - sum(not verdict.is_accepted for verdict in screened))
    return Aggregation(transaction, sender, b"", outputs, None, labels, labels[:1], body.outcome, screened, total=total)


def sum_outputs(model: BlobId, state: BlobId) -> tuple[BlobId, ...]:
    """The outputs of a sum. As in other tasks, the first is cluster 0's model and the last is the global model."""
    return (model, model) if state == NO_BLOB else (model, state, model)


def state_among(outputs: tuple[BlobId, ...]) -> BlobId:
    """The solver state among `sum_outputs`; `NO_BLOB` if there is none."""
    return outputs[1] if len(outputs) == 3 else NO_BLOB


def state_after(settled: SettledRound | None) -> BlobId:
    """The solver state that a round of a sum task leaves; an analysis' result is derived from its last one."""
    if settled is None:
        return NO_BLOB
    return settled.state if settled.aggregation is None else state_among(settled.aggregation.outputs)


def previous_round(reader: StateReader, task: Task) -> SettledRound | None:
    """The round before the one that runs or comes next."""
    return SETTLED.get(reader, settled_key(task.id, task.round - 1))


def has_failed(settled: SettledRound | None) -> bool:
    """Whether a round was used up without a result."""
    return settled is not None and (settled.aggregation is None or settled.aggregation.outcome is SumOutcome.SPOILT)


def retry_without_dropouts(task: Task, current: LearningRound) -> Task | None:
    """The task for another masked attempt without those who did not reveal; None if the cohort cannot shrink."""
    dropouts = tuple(client.account for client in current.clients if client.exclusion is Exclusion.NO_REVEAL)
    remaining = sum(client.revealed is not None for client in current.clients)
    if not (is_masked(task.terms) and dropouts) or remaining < task.fewest_clients or task.retries == MAX_RETRIES:
        return None
    present = {client.account for client in current.clients}
    earlier = (account for account in task.sitting_out if account not in present)
    return replace(task, retries=task.retries + 1, sitting_out=(*earlier, *dropouts)[-task.specification.clients_max :])


def pin_cohort(work: Workspace, current: LearningRound) -> None:
    """At the first release of a masked task without noise, fix its cohort; all other participants leave."""
    task = work.task(current.slot.task)
    if task.terms is None or not is_masked(task.terms) or task.terms.epsilon_milli or task.cohort:
        return
    cohort = tuple(sorted(current_key(work.view, client.account) for client in current.clients if client.is_candidate))
    others = {entry.account for _, entry in PARTICIPANTS.scan(work.view, task.id)} - set(cohort)
    work.put_task(without_clients(work, replace(task, cohort=cohort), others, "not in the pinned cohort"))


def abstain(work: Workspace, sender: AccountId, body: TaskAbstain) -> None:
    """Record a site's consent to being left out of an exact analysis or of trees. Only other sites' nodes act on it.

    Raises:
        Rejection: UNSUPPORTED (the edition, or another kind of task), UNKNOWN_TASK, NOT_OPEN, DUPLICATE.
    """
    if not work.rules.has_abstentions:
        advice = "see `bflnode chain upgrade`"
        raise Rejection(Reason.UNSUPPORTED, kind="TASK_ABSTAIN", edition=current_edition(work.view), advice=advice)
    task = TASKS.get(work.view, body.task)
    if task is None:
        raise Rejection(Reason.UNKNOWN_TASK, task=body.task)
    sums = sums_of(task.terms)
    if (
        task.terms is None
        or sums is None
        or task.terms.epsilon_milli
        or not (sums.is_analysis or sums.method is Method.TREES)
    ):
        raise Rejection(Reason.UNSUPPORTED, task=body.task, fault="the task is not an exact analysis")
    if task.status not in STOPPABLE:
        raise Rejection(Reason.NOT_OPEN, task=body.task, status=task.status.name)
    key = participant_key(task.id, sender)
    if ABSTENTIONS.get(work.view, key) is not None:
        raise Rejection(Reason.DUPLICATE, task=body.task, account=sender)
    ABSTENTIONS.put(work.view, key, Abstention(sender))


def without_clients(work: Workspace, task: Task, accounts: set[AccountId], why: str) -> Task:
    """Take participants out of a task, and return the task."""
    for key, participant in PARTICIPANTS.scan(work.view, task.id):
        if participant.account in accounts and not participant.is_leaving:
            PARTICIPANTS.put(work.view, key, replace(participant, is_leaving=True))
            work.note(EventKind.CLIENT_LEFT, task.slot, why, account=participant.account)
            task = replace(task, clients=task.clients - 1)
    return task
