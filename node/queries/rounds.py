"""Learning rounds as JSON-ready values: their phases, clients and clusters, and the view of a whole round.

What belongs here: turning records of state into answers. Finding the records is `chain_queries`'s; who was paid
what, and why, is in `queries.rewards`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, is_dataclass, replace
from typing import TYPE_CHECKING, Any, cast

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.screen_records import COSINE_SCALE, ScreenedUpdate
from bflnode.consensus.chain.task import (
    Aggregation,
    Exclusion,
    LearningRound,
    RoundClient,
    SettledClient,
    SettledRound,
    Task,
    held_classes,
)
from bflnode.consensus.chain.terms import NO_BLOB, Election
from bflnode.consensus.chain.transaction import Fault, Slot, model_commitment
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlobId, ChainId, Hash, TransactionId
from bflnode.consensus.economy.reputation import POINT
from bflnode.consensus.economy.round_pay import expected_division
from bflnode.consensus.rounds.aggregator_race import race_weight
from bflnode.consensus.rounds.clustering.spectral import matrix_from_triangle
from bflnode.consensus.rounds.screening.label_check import label_report
from bflnode.consensus.rounds.screening.verdicts import after_screening, verdicts_of
from bflnode.consensus.rounds.sums import has_failed
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, TASKS, current_round, running_rounds, settled_key
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, Stage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api import learning_types
from bflnode.node.api import round_view as view_types
from bflnode.node.api.chain_types import RoundProgress, RunningRoundLine
from bflnode.node.api.named_metrics import STAGES, TRAINING
from bflnode.node.api.task_kinds import analysis_key
from bflnode.node.api.wait_types import Download, Wait
from bflnode.node.chain.task_reputation import task_bars
from bflnode.node.findings.screening import round_findings, spoilt_cause
from bflnode.node.findings.screening_text import label_report_text
from bflnode.node.journal import RoundEntry
from bflnode.node.privacy.guarantee import epsilons_told
from bflnode.node.support.formatting import listed, short
from bflnode.node.task_profile import profile_of
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import MissingError

from .cluster_evidence import tied_centroids
from .rewards import REASONS, pay_text, round_status
from .sum_tasks import SPOILT, strategy_text
from .task_remarks import NO_STATE, UNCHANGED, lone_cluster_sentence, lone_positions, round_remarks, screening_sentences

if TYPE_CHECKING:
    from bflnode.node.duties.waiting import RoundWait

LOST = {
    Exclusion.NO_COMMIT: "did not commit a model in time",
    Exclusion.NO_REVEAL: "did not reveal their models",
    Exclusion.COPY: "revealed a copied model",
    Exclusion.UNAVAILABLE: "had models that too few validators could fetch",
}
"""What became of clients that don't count."""


NO_ROUND: RoundProgress = {
    "task": None,
    "round": None,
    "attempt": None,
    "rounds": None,
    "rule": None,
    "phase": "idle",
    "phase_deadline_ms": None,
    "aggregator": None,
    "clients": 0,
    "committed": 0,
    "revealed": 0,
    "attested": 0,
}
"""What is said between two learning rounds."""

TIMELINE_ROUNDS = 20


def verification_text(validators: int) -> str:
    """What is verified in a round, and by whom."""
    return (
        f"every committee member re-executes every aggregation (the committee is all {validators} validators); "
        "every node executes every block"
    )


def running_json(state: StateReader) -> RoundProgress:
    """The first of the running learning rounds, in short."""
    current = current_round(state)
    return NO_ROUND if current is None else _progress(current, _task_of(state, current))


def all_running_json(state: StateReader) -> list[RunningRoundLine]:
    """Every running learning round, in short."""
    running = ((current, _task_of(state, current)) for current in running_rounds(state))
    return [
        {
            **_progress(current, task),
            "task_name": task.specification.name,
            "task_number": task.number,
            "is_cancelled": task.is_cancelled,
        }
        for current, task in running
    ]


def wait_json(state: StateReader, wait: "RoundWait") -> Wait:
    """The members and downloads that a running round awaits."""
    return {
        "task": wait.slot.task.hex(),
        "task_name": _task_of(state, wait).specification.name,
        "task_number": _task_of(state, wait).number,
        "round": wait.slot.number,
        "phase": wait.phase.name.lower(),
        "awaited": [account_text(account) for account in wait.awaited],
        "downloads": [cast(Download, asdict(one) | {"account": account_text(one.account)}) for one in wait.updates],
        "uploaded_bytes": wait.uploaded_bytes,
    }


def _task_of(state: StateReader, current: "LearningRound | RoundWait") -> Task:
    task = TASKS.get(state, current.slot.task)
    assert task is not None, "a learning round has a task"
    return task


def _progress(current: LearningRound, task: Task) -> RoundProgress:
    return {
        "task": task.id.hex(),
        "round": current.slot.number,
        "attempt": current.slot.attempt,
        "rounds": max(task.specification.rounds, current.slot.number),  # an evaluation round follows the last
        "rule": strategy_text(task),
        "phase": current.phase.name.lower(),
        "phase_deadline_ms": current.deadline_header_ms,
        "aggregator": account_text(current.aggregator),
        "clients": len(current.clients),
        "committed": sum(client.committed is not None for client in current.clients),
        "revealed": sum(client.revealed is not None for client in current.clients),
        "attested": len(current.attestations),
    }


def round_json(
    found: LearningRound | SettledRound,
    task: Task,
    told: Mapping[AccountId, float] | None = None,
    own: Sequence[RoundEntry] = (),
    state: StateReader = NO_STATE,
) -> learning_types.Round:
    """A learning round with all its clients.

    Args:
        found: the round.
        task: whose round it is.
        told: epsilon of what clients' models have told by then; nothing where training is ordinary.
        own: what this node measured in it.
        state: tells whether a finding has led to an expulsion.
    """
    found = after_screening(found) if isinstance(found, LearningRound) else found
    common: learning_types.RoundDetails = {
        "task": task.id.hex(),
        "task_name": task.specification.name,
        "task_number": task.number,
        "number": found.slot.number,
        "rounds": max(task.specification.rounds, found.slot.number),
        "rule": strategy_text(task),
        "attempt": found.slot.attempt,
        **analysis_key(task.terms),  # type: ignore[typeddict-item]  # ChainQueries adds the optional `view`
        "expelled": [],
        "publishes_count": profile_of(task).publishes_count,
        "problem": "" if isinstance(found, LearningRound) else _problem(found, task),
        "remarks": round_remarks(found, task, state),
        "findings": [one.to_json() for one in round_findings(state, found)],
        "opened_height": found.opened_height,
        "opened_ms": found.opened_header_ms,
        "clients": [_client_json(found, position, told or {}) for position in range(len(found.clients))],
        "included": len(found.included),
        "probe_seed": found.probe_seed.hex(),
        "clusters": [] if found.aggregation is None else _clusters(found, found.aggregation),
        "aggregate": None if found.aggregation is None else found.aggregation.transaction.hex(),
        "attestations": [
            {
                "account": account_text(vote.account),
                "fault": vote.fault.name.lower(),
                "transaction": vote.transaction.hex(),
            }
            for vote in found.attestations
        ],
        "own": [entry_json(entry) for entry in own],
    }
    if isinstance(found, LearningRound):
        return {
            **common,
            "status": "running",
            "phase": found.phase.name.lower(),
            "deadline_ms": found.deadline_header_ms,
            "is_in_grace": found.is_in_grace,
            "is_extended": found.is_extended,
            "aggregator": account_text(found.aggregator),
            "line": [account_text(member.account) for member in found.line],
            "committee": [account_text(member.account) for member in found.committee],
            "voted_available": [account_text(vote.account) for vote in found.availability],
        }
    return {
        **common,
        "status": "void" if found.aggregation is None else "settled",
        "phase": "settled",
        "height": found.height,
        "settled_ms": found.settled_header_ms,
        "duration_ms": found.settled_header_ms - found.opened_header_ms,
        "aggregator": None if found.aggregation is None else account_text(found.aggregation.aggregator),
        "reward": found.reward,
        "aggregator_income": found.aggregator_income,
        "aggregator_balance_before": found.aggregator_balance_before,
    }


def _problem(settled: SettledRound, task: Task) -> str:
    if settled.aggregation is not None:
        if screened := spoilt_cause(settled):
            cause, remedy = screened
            return f"The round changed nothing, because {cause}: {remedy}. Two such rounds in a row cancel the task."
        return SPOILT if has_failed(settled) else ""
    committed = sum(client.committed is not None for client in settled.clients)
    return why_void(settled, max(task.fewest_clients, committed if profile_of(task).needs_all_updates else 0))


def why_void(settled: SettledRound, needed: int) -> str:
    """Why no attempt at a learning round ended with an aggregation; empty for one that has one.

    Args:
        settled: the round, as its last attempt left it.
        needed: how many clients must count.
    """
    if settled.aggregation is not None:
        return ""
    reasons = Counter(client.exclusion for client in settled.clients)
    usable = reasons.pop(Exclusion.NONE, 0)
    if usable >= needed:
        return (
            "Enough models were available, but no validator aggregated them in time, or the committee rejected the "
            "aggregation: `bflnode validator` shows which validators are offline."
        )
    lost = ", ".join(f"{count} {LOST[exclusion]}" for exclusion, count in sorted(reasons.items()))
    return (
        f"In the last attempt {usable} of {len(settled.clients)} clients had a valid model, and {needed} were needed: "
        f"{lost}. `bflnode health` on their nodes says what is wrong."
    )


def entry_json(entry: RoundEntry) -> learning_types.JournalEntry:
    """What a node measured in an attempt."""
    fields, measured = _fields(entry), entry.metrics
    del fields["reported"]
    metrics = {stage: measured.get(stage, {}) for stage in STAGES}
    metrics |= {stage: named for stage, named in (entry.reported or {}).items() if stage == TRAINING}
    return cast(learning_types.JournalEntry, {**fields, "metrics": metrics})


def _fields(record: Any) -> dict[str, Any]:
    """As `asdict`, which takes four times as long because it copies every number. Tuples hold values of one type."""
    found = {name: getattr(record, name) for name in record.__dataclass_fields__}
    for name, value in found.items():
        if value is None or isinstance(value, (float, int, str)):
            continue
        if is_dataclass(value):
            found[name] = _fields(value)
        elif isinstance(value, tuple) and value and is_dataclass(value[0]):
            found[name] = tuple(map(_fields, value))
    return found


def round_line(settled: SettledRound) -> learning_types.RoundLine:
    """A settled learning round in a list."""
    aggregation = settled.aggregation
    return {
        "number": settled.slot.number,
        "attempt": settled.slot.attempt,
        "status": round_status(settled),
        "is_spoilt": aggregation is not None and has_failed(settled),
        "height": settled.height,
        "opened_ms": settled.opened_header_ms,
        "settled_ms": settled.settled_header_ms,
        "duration_ms": settled.settled_header_ms - settled.opened_header_ms,
        "clients": len(settled.clients),
        "included": len(settled.included) if aggregation else 0,
        "clusters": []
        if aggregation is None
        else [aggregation.labels.count(label) for label in range(len(aggregation.centroids))],
        "aggregator": None if aggregation is None else account_text(aggregation.aggregator),
        "reward": settled.reward,
        "aggregate": None if aggregation is None else aggregation.transaction.hex(),
    }


def clusters_json(found: LearningRound | SettledRound, aggregation: Aggregation) -> learning_types.Clusters:
    """Clusters with their members, and the similarity matrix in units of 1e-4; summed vectors have none."""
    found = after_screening(found) if isinstance(found, LearningRound) else found
    accounts = [account_text(found.clients[position].account) for position in found.included]
    is_compared = bool(aggregation.triangle) or len(accounts) == 1
    return {
        "task": found.slot.task.hex(),
        "number": found.slot.number,
        "attempt": found.slot.attempt,
        "clients": accounts,
        "labels": list(aggregation.labels),
        "clusters": _clusters(found, aggregation),
        "similarities": matrix_from_triangle(aggregation.triangle, len(accounts)).tolist() if is_compared else [],
        "aggregator": account_text(aggregation.aggregator),
        "aggregate": aggregation.transaction.hex(),
    }


def timeline_json(state: StateReader, task: Task, last: int) -> learning_types.Timeline:
    """The `TIMELINE_ROUNDS` settled rounds up to `last`, for every participant and aggregator."""
    numbers = range(max(1, last - TIMELINE_ROUNDS + 1), last + 1)
    rounds = [found for number in numbers if (found := SETTLED.get(state, settled_key(task.id, number))) is not None]
    accounts = {participant.account for _, participant in PARTICIPANTS.scan(state, task.id)}
    accounts.update(client.account for settled in rounds for client in settled.clients)
    accounts.update(settled.aggregation.aggregator for settled in rounds if settled.aggregation is not None)
    members: dict[AccountId, learning_types.TimelineMember] = {}
    for account in sorted(accounts):
        valued = SHAPLEY_VALUES.get(state, task.id + account)
        contribution_pay = 0 if valued is None else valued.amount
        members[account] = {
            "account": account_text(account),
            "cells": [],
            "pay": 0,
            "contribution_pay": contribution_pay,
        }
    for settled in rounds:
        _add_round(members, settled)
    return {
        "task": task.id.hex(),
        "has_clusters": profile_of(task).has_clusters,
        "rounds": [settled.slot.number for settled in rounds],
        "members": list(members.values()),
    }


def _add_round(members: Mapping[AccountId, learning_types.TimelineMember], settled: SettledRound) -> None:
    clients, aggregation = {client.account: client for client in settled.clients}, settled.aggregation
    places = () if aggregation is None else aggregation.centroids
    centroids = {settled.clients[settled.included[place]].account for place in places}
    tied = _tied_accounts(settled)
    for account, member in members.items():
        client = clients.get(account)
        is_aggregator = aggregation is not None and aggregation.aggregator == account
        member["cells"].append(
            {
                "cluster": None if client is None or client.cluster < 0 else client.cluster,
                "is_centroid": account in centroids,
                "is_tied": account in tied,
                "is_aggregator": is_aggregator,
                "exclusion": learning_types.NO_CLIENT if client is None else client.exclusion.name.lower(),
            }
        )
        if client is not None:
            member["pay"] += client.gross - client.fee
        if is_aggregator:
            member["pay"] += settled.aggregator_income


def _tied_accounts(found: LearningRound | SettledRound) -> set[AccountId]:
    """The clients that are as central as their cluster's recorded centroid, without that one."""
    clusters = () if found.aggregation is None else tied_centroids(found.aggregation)
    return {found.clients[found.included[at]].account for tied in clusters for at in tied[1:]}


def _client_json(
    found: LearningRound | SettledRound, position: int, told: Mapping[AccountId, float]
) -> learning_types.RoundClient:
    client: RoundClient | SettledClient = found.clients[position]
    label = None
    if found.aggregation is not None and position in found.included:
        label = found.aggregation.labels[found.included.index(position)]
    return {
        "account": account_text(client.account),
        "samples": client.samples,
        "classes": list(held_classes(client.classes)),
        "base": client.base.hex(),
        "exclusion": client.exclusion.name.lower(),
        "reason": REASONS.get(client.exclusion, UNCHANGED if client.is_unchanged else ""),
        "is_unchanged": client.is_unchanged,
        "commit": None if client.committed is None else client.committed.transaction.hex(),
        "commit_order": None if client.committed is None else client.committed.order,
        "reveal": None if client.revealed is None else client.revealed.transaction.hex(),
        "model": None if client.revealed is None else client.revealed.model.hex(),
        "cluster": label,
        "epsilon": told.get(client.account),
        "screening": _screening_json(verdicts_of(found).get(position)),
        "label_report": label_report(client.revealed),
        "label_report_text": label_report_text(found, position),
    }


def _screening_json(update: ScreenedUpdate | None) -> learning_types.Screening | None:
    if update is None:
        return None
    return {
        "norm": update.norm / update.norm_scale,
        "limit": update.limit / update.norm_scale,
        "maximum": update.maximum / update.norm_scale,
        "agreement": update.agreement / COSINE_SCALE,
        "is_clipped": update.is_clipped,
        "disagrees": update.disagrees,
        "is_opposed": update.is_opposed,
        "fails_label_check": update.fails_label_check,
        "has_outlying_statistics": update.has_outlying_statistics,
    }


def _clusters(found: LearningRound | SettledRound, aggregation: Aggregation) -> list[learning_types.Cluster]:
    accounts = [account_text(found.clients[position].account) for position in found.included]
    return [
        {
            "label": label,
            "size": aggregation.labels.count(label),
            "members": [name for name, own in zip(accounts, aggregation.labels, strict=True) if own == label],
            "centroid": accounts[centroid],
            "output": aggregation.outputs[label].hex(),
        }
        for label, centroid in enumerate(aggregation.centroids)
    ]


def round_view(
    store: ChainStore, state: StateReader, found: LearningRound | SettledRound, task: Task, own: AccountId
) -> view_types.RoundView:
    """A learning round from its commitments to its pay, for the node with the account `own`.

    The round's record is enough for all of it but the heights of its transactions and the size of a past committee.
    """
    found = after_screening(found) if isinstance(found, LearningRound) else found
    aggregation = found.aggregation
    aggregator = found.aggregator if isinstance(found, LearningRound) else None
    aggregator = aggregator if aggregation is None else aggregation.aggregator
    clients = [_view_client(store, state, found, task, position) for position in range(len(found.clients))]
    epsilons, tied = epsilons_told(state, task, found.slot.number), _tied_accounts(found)
    validators = round_validators(store, found)
    for position, entry in enumerate(clients):
        account = found.clients[position].account
        entry["is_own"], entry["epsilon"] = account == own, epsilons.get(account)
        entry["is_tied"] = account in tied
    view: view_types.RoundView = {
        "task": task.id.hex(),
        "task_name": task.specification.name,
        "task_number": task.number,
        "repetition": task.number if task.repeats else None,
        "number": found.slot.number,
        "status": round_status(found),
        "own_account": account_text(own),
        "aggregator": None if aggregator is None else account_text(aggregator),
        "aggregate": None if aggregation is None else aggregation.transaction.hex(),
        "aggregate_height": None if aggregation is None else _height_of(store, aggregation.transaction),
        "election": _election(found, task),
        "committed_to": "model",
        "has_clusters": profile_of(task).has_clusters,
        "clients": clients,
        "approval": {
            "approved": [account_text(vote.account) for vote in found.attestations if vote.fault is Fault.NONE],
            "rejected": [account_text(vote.account) for vote in found.attestations if vote.fault is not Fault.NONE],
            "validators": None if validators is None else len(validators),
        },
        "pay": None if isinstance(found, LearningRound) else _round_pay(state, found, task),
        "notes": _view_notes(store, found, task, clients),
        "barred": task_bars(state, task),
        "summary": [],
    }
    if any(client.committed is not None and client.committed.key is not None for client in found.clients):
        view["committed_to"] = "masking key"
    elif isinstance(found, LearningRound) and task.only_evaluates:
        view["committed_to"] = "report"
    view["summary"] = view_types.summary_lines(view)
    return view


def recomputed_commitment(chain_id: ChainId, slot: Slot, client: RoundClient | SettledClient) -> Hash | None:
    """The commitment that follows from a client's reveal; None if it has not revealed.

    An attempt that fails after REVEAL hands its commitments on to the next, and they name the attempt that they were
    made in. So earlier attempts are tried too; without a match, the result is that for `slot`.
    """
    if (revealed := client.revealed) is None:
        return None
    key = None if client.committed is None else client.committed.key
    subject, report = (revealed.model, revealed.report) if key is None else (BlobId(key), b"")

    def commitment_in(attempt: int) -> Hash:
        return model_commitment(
            chain_id, replace(slot, attempt=attempt), client.account, subject, revealed.salt, report
        )

    committed = None if client.committed is None else client.committed.commitment
    recomputed = map(commitment_in, range(slot.attempt, -1, -1))
    return next((one for one in recomputed if one == committed), None) or commitment_in(slot.attempt)


def _view_client(
    store: ChainStore, state: StateReader, found: LearningRound | SettledRound, task: Task, position: int
) -> view_types.ViewClient:
    client: RoundClient | SettledClient = found.clients[position]
    committed, revealed, aggregation = client.committed, client.revealed, found.aggregation
    recomputed = recomputed_commitment(store.genesis.chain_id, found.slot, client)
    is_aggregated = aggregation is not None and position in found.included
    cluster, is_centroid = None, False
    if aggregation is not None and is_aggregated and profile_of(task).has_clusters:
        index = found.included.index(position)
        cluster, is_centroid = aggregation.labels[index], index in aggregation.centroids
    reason = UNCHANGED if client.is_unchanged else ""
    if client.exclusion is not Exclusion.NONE:
        reason = " ".join(screening_sentences(found, position, state)) or REASONS[client.exclusion]
    contribution = SHAPLEY_VALUES.get(state, task.id + client.account)
    return {
        "account": account_text(client.account),
        "is_own": False,
        "samples": client.samples if profile_of(task).publishes_count else None,
        "epsilon": None,
        "model": None if revealed is None or revealed.model == NO_BLOB else revealed.model.hex(),
        "commitment": None if committed is None else committed.commitment.hex(),
        "recomputed": None if recomputed is None else recomputed.hex(),
        "matches": None if recomputed is None else committed is not None and recomputed == committed.commitment,
        "commit": None if committed is None else committed.transaction.hex(),
        "reveal": None if revealed is None else revealed.transaction.hex(),
        "commit_height": None if committed is None else _height_of(store, committed.transaction),
        "reveal_height": None if revealed is None else _height_of(store, revealed.transaction),
        "is_aggregated": is_aggregated,
        "cluster": cluster,
        "is_centroid": is_centroid,
        "is_unchanged": client.is_unchanged,
        "exclusion": client.exclusion.name.lower(),
        "reason": reason,
        "pay": client.gross - client.fee if isinstance(client, SettledClient) else None,
        "contribution_pay": None if contribution is None else contribution.amount,
    }


def _height_of(store: ChainStore, transaction: TransactionId) -> int | None:
    place = store.place(transaction)
    return None if place is None else place[0]


def _election(found: LearningRound | SettledRound, task: Task) -> view_types.RoundElection:
    """The recorded draw. Before edition 8, only a running round has its order, and none has the weights."""
    method = election_method(task)
    is_race = method == "race"
    candidates: list[view_types.Candidate] = [
        {
            "account": account_text(one.account),
            "is_queued": one.is_queued,
            "stake": one.stake,
            "reputation": one.standing / POINT if is_race else None,
            "weight": race_weight(one.stake, one.standing) if is_race else one.stake,
        }
        for one in found.candidates
    ]
    if not candidates and isinstance(found, LearningRound):
        candidates = [
            {"account": account_text(account), "is_queued": None, "stake": None, "reputation": None, "weight": None}
            for account in found.places
        ]
    return {"method": method, "candidates": candidates}


def election_method(task: Task) -> view_types.ElectionMethod:
    """How a task elects its aggregators."""
    election = Election.CACC if task.terms is None else task.terms.election
    return cast(view_types.ElectionMethod, election.name.lower())


def round_validators(store: ChainStore, found: LearningRound | SettledRound) -> ValidatorSet | None:
    """A round's committee. That of a settled round is the validator set, or None if the set changed meanwhile."""
    if isinstance(found, LearningRound):
        return ValidatorSet(found.committee)
    try:
        at_open = store.validator_set(store.header(found.opened_height).next_validators_hash)
        at_end = store.validator_set(store.header(found.height).validators_hash)
    except MissingError:
        return None
    return at_end if at_open is not None and at_end is not None and at_open.accounts == at_end.accounts else None


def _round_pay(state: StateReader, settled: SettledRound, task: Task) -> view_types.RoundPay:
    valuation = VALUATIONS.get(state, task.id)
    has_centre = valuation is not None and valuation.centre_income > 0
    return {
        "formula": pay_text(task),
        "reward": settled.reward,
        "rho": task.specification.rho,
        "clients": sum(client.gross - client.fee for client in settled.clients),
        "aggregator": settled.aggregator_income,
        "reserved": expected_division(task.specification, task.terms, settled).reserved,
        "is_evaluated": valuation is not None and valuation.stage is Stage.DONE,
        "centre": account_text(valuation.centres[0]) if valuation is not None and has_centre else None,
        "centre_income": 0 if valuation is None else valuation.centre_income,
    }


def _view_notes(
    store: ChainStore, found: LearningRound | SettledRound, task: Task, clients: Sequence[view_types.ViewClient]
) -> list[str]:
    """The round's remarks, without those that an exclusion's reason repeats, its lone clients, and its gaps."""
    excluded = [short(client["account"]) for client in clients if client["exclusion"] != "none"]
    notes = [remark for remark in round_remarks(found, task) if not any(account in remark for account in excluded)]
    if isinstance(found, SettledRound) and (lone := lone_positions(found, task)):
        names = listed([short(clients[position]["account"]) for position in lone])
        notes.append(lone_cluster_sentence(found, task, lone, names))
    if failed := found.slot.attempt:
        attempts = "1 earlier attempt" if failed == 1 else f"{failed} earlier attempts"
        notes.append(f"{attempts} failed; the round's record has only the last attempt.")
    if found.opened_height <= store.base:
        notes.append(
            f"This node has no blocks up to {store.base}, so block numbers are missing. The rest is from the chain's "
            "state."
        )
    return notes
