"""Whether an AGGREGATE may be taken, and what every node derives from its matrix: clusters and their centroids.

Whether its similarities and outputs are right is for the committee to say, which has the models.
"""

from collections.abc import Sequence
from functools import lru_cache
from itertools import compress

from bflnode.consensus.chain.screen_records import ScreenedUpdate
from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import Aggregation, LearningRound
from bflnode.consensus.chain.terms import NO_BLOB, optimiser_of, sums_of
from bflnode.consensus.chain.transaction import AggregateBody, ProbeOpening, SumAggregate, probe_commitment
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, TransactionId
from bflnode.consensus.state.task_tables import ClusterHistory
from bflnode.consensus.state.workspace import Workspace
from bflnode.consensus.validators.leaders import head_start_ms

from .aggregator_race import require_place
from .clustering.base_models import allowed_clusters
from .clustering.cluster_count import cluster_updates, round_history
from .clustering.roster import Roster, result_source, round_roster
from .clustering.spectral import centroids, cluster, matrix_from_triangle
from .screening.verdicts import claimed_verdicts
from .sums import accept_sum, state_among, sum_outputs


def accept_aggregation(
    work: Workspace, current: LearningRound, sender: AccountId, body: AggregateBody, transaction: TransactionId
) -> Aggregation:
    """Check an AGGREGATE as far as integers and hashes tell, and derive what follows from its matrix.

    Raises:
        Premature: the sender's turn hasn't come.
        Rejection: NOT_AGGREGATOR, DUPLICATE, UNSUPPORTED, COMMITMENT_MISMATCH, WRONG_SIZE, WRONG_OUTPUTS.
    """
    task = work.task(current.slot.task)
    specification, common_models = task.specification, 0 if task.terms is None else 1
    start_ms = head_start_ms(work.rules, task)
    if start_ms is None:
        _require_acting(current, sender)
    else:
        require_place(work, current, sender, start_ms)
    _check_opening(work, current, specification.probe_mode, body.opening)
    screened = claimed_verdicts(current, body)
    if sums_of(task.terms) is not None or isinstance(body, SumAggregate):
        return accept_sum(task, current, sender, body, transaction, screened)
    accounts = [current.clients[position].account for position in current.included]
    bases = [current.clients[position].base for position in current.included]
    history, roster = round_history(work.view, task, current), round_roster(work.view, task, current)
    clusters = allowed_clusters(specification, task.terms, current.slot.number)
    labels, representatives = round_clusters(body.triangle, accounts, screened, clusters, history, bases, roster)
    if optimiser_of(task.terms) is not None:
        if len(body.outputs) != 3 or body.outputs != sum_outputs(body.outputs[0], state_among(body.outputs)):
            raise Rejection(Reason.WRONG_OUTPUTS, outputs=len(body.outputs), expected="model, moments, model")
    elif len(body.outputs) != len(representatives) + common_models:
        raise Rejection(Reason.WRONG_OUTPUTS, outputs=len(body.outputs), clusters=len(representatives))
    source = result_source(roster, accounts, bases, screened, labels)
    if source.kept not in (NO_BLOB, body.outputs[-1]):
        raise Rejection(Reason.WRONG_OUTPUTS, result=body.outputs[-1], expected=source.kept)
    return Aggregation(
        transaction=transaction,
        aggregator=sender,
        triangle=body.triangle,
        outputs=body.outputs,
        opening=body.opening,
        labels=labels,
        centroids=representatives,
        screened=screened,
        result_clusters=source.clusters,
        keeps_result=source.kept != NO_BLOB,
    )


def line_position(current: LearningRound, sender: AccountId) -> int:
    """Place of an account in the line of aggregators.

    Raises:
        Rejection: NOT_AGGREGATOR.
    """
    for position, member in enumerate(current.line):
        if member.account == sender:
            return position
    raise Rejection(Reason.NOT_AGGREGATOR, sender=sender, acting=current.aggregator)


def _require_acting(current: LearningRound, sender: AccountId) -> None:
    """Check that it is an account's turn to aggregate, and that it hasn't done so."""
    position = line_position(current, sender)
    if position != current.acting:
        kind = Premature if position > current.acting else Rejection
        raise kind(Reason.NOT_AGGREGATOR, sender=sender, acting=current.aggregator)
    if current.aggregation is not None:
        raise Rejection(Reason.DUPLICATE, sender=sender)


def _check_opening(work: Workspace, current: LearningRound, mode: ProbeMode, opening: ProbeOpening | None) -> None:
    if mode is ProbeMode.PUBLIC:
        if opening is not None:
            raise Rejection(Reason.UNSUPPORTED, fault="the task's probe is public")
        return
    member = current.line[current.acting]
    if opening is None:
        raise Rejection(Reason.COMMITMENT_MISMATCH, sender=member.account, fault="PROBE isn't opened")
    commitment = probe_commitment(work.genesis.chain_id, current.slot, member.account, opening.samples, opening.salt)
    if commitment != member.probe:
        raise Rejection(Reason.COMMITMENT_MISMATCH, sender=member.account, samples=opening.samples)


def round_clusters(
    triangle: bytes,
    accounts: Sequence[AccountId],
    verdicts: Sequence[ScreenedUpdate],
    clusters: int,
    history: ClusterHistory | None,
    bases: Sequence[BlobId] = (),
    roster: Roster | None = None,
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """The labels and centroids of a round's accepted updates.

    Args:
        triangle: the similarities of the accepted updates.
        accounts: the clients of all available updates.
        verdicts: one for each account; empty without screening.
        clusters: the number of clusters, or with a history their maximum.
        history: None if the task keeps none.
        bases: the base model of each account.
        roster: None in a task without stable groups.
    """
    kept = [not verdicts or verdicts[index].is_accepted for index in range(len(accounts))]
    accepted = tuple(compress(accounts, kept))
    if history is None:
        return clustered(triangle, len(accepted), clusters)
    labels, _ = cluster_updates(history, accepted, triangle, clusters, tuple(compress(bases, kept)), roster)
    return labels, centroids(matrix_from_triangle(triangle, len(accepted)), labels)


@lru_cache(maxsize=4)
def clustered(triangle: bytes, clients: int, clusters: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Labels and centroids of a matrix. Remembered: one AGGREGATE is checked, proposed, validated and applied."""
    matrix = matrix_from_triangle(triangle, clients)
    labels = cluster(matrix, clusters)
    return labels, centroids(matrix, labels)
