"""Proofs that fit into a file: a balance, a model in a global model, a transaction, a task's result.

They are for whoever trusts one block of the chain.

    file = ["bflnode proof", version, body]      body 1 = [light chain, kind of claim, claim]
                                                 body 2 = [light chain, claim of a result]
                                                 body 3 = [light chain, claim of an analysis]
                                                 body 4 = [light chain, claim about an archived task]

The light chain leads to a header (`light`); the claim is proven under that header's roots: the state after the block,
or the block's transactions. All of it is canonical bytes with bounds, since files come from strangers.

What belongs here: the records, and what they prove. Collecting one is `node`'s, which has the chain.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, TypeAlias, TypeVar

from bflnode.consensus.chain.block import Header
from bflnode.consensus.chain.specification import STRATEGY_RULES, Weighting
from bflnode.consensus.chain.task import Aggregation, SettledClient, SettledRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, has_group_models, is_analysis, plan_id
from bflnode.consensus.chain.transaction import MAX_AGGREGATE_BYTES, Fault, Transaction
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.merkle import MAX_PROOF_HASHES, leaf_hash, verify_inclusion
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, AtMost, Between, BlobId, Hash, Unsigned
from bflnode.consensus.rounds.sums import has_failed, state_after
from bflnode.consensus.state.archive import SUMMARIES, TaskSummary
from bflnode.consensus.state.state_proof import MAX_PROOF_BYTES, EntryProof, StateProof, verify_archived, verify_proof
from bflnode.consensus.state.tables import ACCOUNTS, SETTLED, TASKS, Account, settled_key

from .verifier import Clock, LightChain, Trust, VerifiedHeader, verify_light_chain

MAGIC = "bflnode proof"
"""How every proof file begins, so that another kind of file is told from a broken proof."""

BEGINNING = b"\x93" + encode(MAGIC)
"""The first bytes of every file: an array of three, the first of which is `MAGIC`."""

VERSION = 1

RESULT_VERSION = 2
"""Of files that prove the result of a task. Programs that don't know these say that they are of a later version."""

ANALYSIS_VERSION = 3
"""The file version of proofs of an analysis result."""

ARCHIVE_VERSION = 4
"""The file version of proofs about an archived task."""

SELECTED_VERSION = 5
"""A file with a `SelectedClaim`, which versions before 0.5.0 cannot check."""

MAX_PROOF_FILE_BYTES = 8 * 1024 * 1024
"""Largest file: the largest genesis, all steps with 256 validators each, and a record of 256 clients fit."""


class ClaimKind(IntEnum):
    """What a file proves."""

    BALANCE = 1
    MODEL = 2
    TRANSACTION = 3


@dataclass(frozen=True, slots=True)
class ProofFile(Record):
    """The outermost record, the same in all versions; the version says which record `body` is."""

    magic: Annotated[str, AtMost(32)]
    version: Unsigned
    body: Annotated[bytes, AtMost(MAX_PROOF_FILE_BYTES)]


@dataclass(frozen=True, slots=True)
class ProofBody(Record):
    """A claim and the chain to the header that it is proven under; `claim` is the record of its kind."""

    chain: LightChain
    kind: ClaimKind
    claim: Annotated[bytes, AtMost(2 * MAX_PROOF_BYTES)]


@dataclass(frozen=True, slots=True)
class ResultBody(Record):
    """A `ResultClaim` and the chain to the header that it is proven under."""

    chain: LightChain
    claim: Annotated[bytes, AtMost(2 * MAX_PROOF_BYTES)]


@dataclass(frozen=True, slots=True)
class AnalysisBody(Record):
    """An `AnalysisClaim` and the chain to the header that it is proven under."""

    chain: LightChain
    claim: Annotated[bytes, AtMost(MAX_PROOF_FILE_BYTES)]


@dataclass(frozen=True, slots=True)
class SelectedBody(Record):
    """A `SelectedClaim` and the chain to the header that it is proven under."""

    chain: LightChain
    claim: Annotated[bytes, AtMost(MAX_PROOF_FILE_BYTES)]


@dataclass(frozen=True, slots=True)
class ArchivedBody(Record):
    """An `ArchivedClaim` and the chain to the header that it is proven under."""

    chain: LightChain
    claim: Annotated[bytes, AtMost(MAX_PROOF_FILE_BYTES)]


@dataclass(frozen=True, slots=True)
class BalanceClaim(Record):
    """An account is in the state, or isn't."""

    account: AccountId
    state: StateProof


@dataclass(frozen=True, slots=True)
class ModelClaim(Record):
    """A client's model is in a global model: the settled learning round and its task are in the state."""

    task: Hash
    number: Unsigned
    client: AccountId
    settled_state: StateProof
    task_state: StateProof


@dataclass(frozen=True, slots=True)
class TransactionClaim(Record):
    """A transaction is in the block.

    `index` and `leaves` guide the walk up the tree, and are not proven: several pairs may fit one path.
    """

    transaction: Annotated[bytes, AtMost(MAX_AGGREGATE_BYTES)]
    index: Annotated[int, Between(0, 2**53)]
    leaves: Annotated[int, Between(0, 2**53)]
    path: Annotated[tuple[Hash, ...], AtMost(MAX_PROOF_HASHES)]


@dataclass(frozen=True, slots=True)
class ResultClaim(Record):
    """A model is the common one of a published task: the settled learning round and the task are in the state."""

    task: Hash
    number: Unsigned
    settled_state: StateProof
    task_state: StateProof


@dataclass(frozen=True, slots=True)
class AnalysisClaim(Record):
    """A learning round of an analysis is in the state, and `files` are the contents of its `analysis_files`."""

    result: ResultClaim
    files: Annotated[tuple[Annotated[bytes, AtMost(MAX_PROOF_FILE_BYTES)], ...], AtMost(3)]


RoundClaim: TypeAlias = ModelClaim | ResultClaim | AnalysisClaim

_ROUND_CLAIMS: tuple[type[RoundClaim], ...] = (ModelClaim, ResultClaim, AnalysisClaim)


@dataclass(frozen=True, slots=True)
class ArchivedClaim(Record):
    """A claim about a round that has left the state.

    Attributes:
        kind: of `claim`: 0 a model, 1 a result, 2 an analysis.
        claim: its `settled_state` proves the task's summary, which has the root of the task's archive.
        settled: the round in that archive.
    """

    kind: Annotated[int, Between(0, len(_ROUND_CLAIMS) - 1)]
    claim: Annotated[bytes, AtMost(MAX_PROOF_FILE_BYTES)]
    settled: EntryProof

    @classmethod
    def of(cls, claim: RoundClaim, settled: EntryProof) -> "ArchivedClaim":
        """Wrap a claim of any of the three kinds."""
        return cls(_ROUND_CLAIMS.index(type(claim)), claim.to_bytes(), settled)


@dataclass(frozen=True, slots=True)
class SelectedClaim(Record):
    """`model` is a cluster model of a result's round, or its task's initial model; `settled` is for archived rounds."""

    result: ResultClaim
    model: BlobId
    settled: EntryProof | None


RecordType = TypeVar("RecordType", bound=Record)

Claim: TypeAlias = (
    BalanceClaim | ModelClaim | TransactionClaim | ResultClaim | AnalysisClaim | ArchivedClaim | SelectedClaim
)

Body: TypeAlias = ProofBody | ResultBody | AnalysisBody | ArchivedBody | SelectedBody

_BODIES: dict[int, type[Body]] = {
    VERSION: ProofBody,
    RESULT_VERSION: ResultBody,
    ANALYSIS_VERSION: AnalysisBody,
    ARCHIVE_VERSION: ArchivedBody,
    SELECTED_VERSION: SelectedBody,
}

CLAIMS: dict[ClaimKind, type[BalanceClaim] | type[ModelClaim] | type[TransactionClaim]] = {
    ClaimKind.BALANCE: BalanceClaim,
    ClaimKind.MODEL: ModelClaim,
    ClaimKind.TRANSACTION: TransactionClaim,
}
_BODY_CLAIMS: dict[type[Body], type[Claim]] = {
    ResultBody: ResultClaim,
    AnalysisBody: AnalysisClaim,
    ArchivedBody: ArchivedClaim,
    SelectedBody: SelectedClaim,
}


@dataclass(frozen=True, slots=True)
class ProvenBalance:
    """An account after the block; `record` is None if there was none."""

    account: AccountId
    record: Account | None


@dataclass(frozen=True, slots=True)
class ProvenModel:
    """What a settled learning round did with one client's model.

    Attributes:
        task: the task that it was for.
        settled: the learning round; its attempt is the one that was settled.
        client: the client in it, with its cluster and payout.
        model: id of the model that the client revealed.
        output: id of the global model that it is in.
        members: how many models that was made of: all, if the task mixes the global model into its clusters'
            models, otherwise the cluster's.
        weight: of the model in a mean of all of them, as numerator and denominator. How much of a model there is in
            another combination, and in a row of one class, depends on the models; where clusters differ, a
            representation has more of its own members.
        approvals: committee members that attested the aggregation as good.
    """

    task: Task
    settled: SettledRound
    client: SettledClient
    model: BlobId
    output: BlobId
    members: int
    weight: tuple[int, int]
    approvals: int


@dataclass(frozen=True, slots=True)
class ProvenTransaction:
    """A transaction of the block."""

    transaction: Transaction


@dataclass(frozen=True, slots=True)
class ProvenResult:
    """What a learning round of a published task gave its requester.

    Attributes:
        task: with its terms.
        settled: the learning round.
        output: id of the common model.
        members: how many clients' models it was made of.
        approvals: committee members that attested the aggregation as good.
        cluster: its number, if `output` is a cluster model instead.
        is_initial: whether `output` is the task's initial model instead.
    """

    task: Task
    settled: SettledRound
    output: BlobId
    members: int
    approvals: int
    cluster: int | None = None
    is_initial: bool = False

    @property
    def round(self) -> int:
        """The learning round that made `output`; 0 for the initial model."""
        return 0 if self.is_initial else self.settled.slot.number


@dataclass(frozen=True, slots=True)
class ProvenAnalysis:
    """A learning round of an analysis, with the contents of its `analysis_files`."""

    result: ProvenResult
    files: tuple[bytes, ...]


Proven: TypeAlias = ProvenBalance | ProvenModel | ProvenTransaction | ProvenResult | ProvenAnalysis


@dataclass(frozen=True, slots=True)
class CheckedProof:
    """What a file proves, under which header, because of which trusted block."""

    verified: VerifiedHeader
    proven: Proven


def encode_proof(chain: LightChain, claim: Claim) -> bytes:
    """The bytes of a proof file."""
    if isinstance(claim, ArchivedClaim):
        return ProofFile(MAGIC, ARCHIVE_VERSION, ArchivedBody(chain, claim.to_bytes()).to_bytes()).to_bytes()
    if isinstance(claim, SelectedClaim):
        return ProofFile(MAGIC, SELECTED_VERSION, SelectedBody(chain, claim.to_bytes()).to_bytes()).to_bytes()
    if isinstance(claim, AnalysisClaim):
        return ProofFile(MAGIC, ANALYSIS_VERSION, AnalysisBody(chain, claim.to_bytes()).to_bytes()).to_bytes()
    if isinstance(claim, ResultClaim):
        return ProofFile(MAGIC, RESULT_VERSION, ResultBody(chain, claim.to_bytes()).to_bytes()).to_bytes()
    kind = next(kind for kind, record_type in CLAIMS.items() if isinstance(claim, record_type))
    return ProofFile(MAGIC, VERSION, ProofBody(chain, kind, claim.to_bytes()).to_bytes()).to_bytes()


def decode_proof(data: bytes) -> Body:
    """Read a proof file without believing it.

    Raises:
        Rejection: TOO_LARGE, MALFORMED, or UNSUPPORTED for a later version.
    """
    if not data.startswith(BEGINNING):
        raise Rejection(Reason.MALFORMED, fault="this is not a proof file")
    file = ProofFile.from_bytes(data, max_bytes=MAX_PROOF_FILE_BYTES)
    if file.version not in _BODIES:
        raise Rejection(Reason.UNSUPPORTED, version=file.version, expected=max(_BODIES))
    return _BODIES[file.version].from_bytes(file.body, max_bytes=MAX_PROOF_FILE_BYTES)


def check_proof(body: Body, trust: Trust, clock: Clock) -> CheckedProof:
    """Say what a proof proves to somebody who trusts one block.

    Raises:
        Rejection: the first fault: of the chain to the header as `verify_light_chain` says, MALFORMED or WRONG_ROOT of
            the claim, NOT_PARTICIPANT if the client's model is in no global model of that learning round, WRONG_ROUND
            if there is no such learning round or common model, WRONG_HASH if an analysis' files are not the chain's.
    """
    verified = verify_light_chain(body.chain, trust, clock)
    return CheckedProof(verified, _proven(verified.header, read_claim(body)))


def read_claim(body: Body) -> Claim:
    """Decode what a proof claims, without checking it."""
    kind = CLAIMS[body.kind] if isinstance(body, ProofBody) else _BODY_CLAIMS[type(body)]
    return kind.from_bytes(body.claim, max_bytes=len(body.claim))


def _proven(header: Header, claim: Claim, archived: EntryProof | None = None) -> Proven:
    if isinstance(claim, ArchivedClaim):
        inner = _ROUND_CLAIMS[claim.kind].from_bytes(claim.claim, max_bytes=len(claim.claim))
        return _proven(header, inner, claim.settled)
    if isinstance(claim, SelectedClaim):
        return describe_result(*_proven_round(header, claim.result, claim.settled), claim.model)
    if isinstance(claim, BalanceClaim):
        value = verify_proof(header.state_root, ACCOUNTS.prefix + claim.account, claim.state)
        return ProvenBalance(claim.account, None if value is None else read_record(Account, value))
    if isinstance(claim, TransactionClaim):
        verify_inclusion(leaf_hash(claim.transaction), claim.index, claim.leaves, claim.path, header.transactions_root)
        return ProvenTransaction(Transaction.from_bytes(claim.transaction, max_bytes=len(claim.transaction)))
    if isinstance(claim, AnalysisClaim):
        return _proven_analysis(header, claim, archived)
    task, settled = _proven_round(header, claim, archived)
    return (
        describe_result(task, settled)
        if isinstance(claim, ResultClaim)
        else describe_model(task, settled, claim.client)
    )


def _proven_analysis(header: Header, claim: AnalysisClaim, archived: EntryProof | None) -> ProvenAnalysis:
    task, settled = _proven_round(header, claim.result, archived)
    if not is_analysis(task.terms):
        raise Rejection(Reason.MALFORMED, fault="the task is not an analysis")
    if tuple(manifest_of([content]).id for content in claim.files) != analysis_files(task, settled):
        fault = "the plan, schema, manifest or solver state is not the one on the chain"
        raise Rejection(Reason.WRONG_HASH, fault=fault)
    return ProvenAnalysis(describe_result(task, settled), claim.files)


def analysis_files(task: Task, settled: SettledRound | None) -> tuple[BlobId, ...]:
    """The files that determine an analysis' result after a round: any schema, manifest or plan, and the state."""
    assert task.terms is not None, "an analysis has terms"
    files = (task.terms.schema, task.terms.manifest, plan_id(task.terms), state_after(settled))
    return tuple(blob for blob in files if blob != NO_BLOB)


def _proven_round(
    header: Header, claim: ModelClaim | ResultClaim, archived: EntryProof | None
) -> tuple[Task, SettledRound]:
    settled_entry = SETTLED.prefix + settled_key(claim.task, claim.number)
    if archived is None:
        settled_value = verify_proof(header.state_root, settled_entry, claim.settled_state)
    else:
        summary = verify_proof(header.state_root, SUMMARIES.prefix + claim.task, claim.settled_state)
        settled_value = summary and verify_archived(read_record(TaskSummary, summary), settled_entry, archived)
    task_value = verify_proof(header.state_root, TASKS.prefix + claim.task, claim.task_state)
    if settled_value is None or task_value is None:
        raise Rejection(Reason.WRONG_ROUND, fault="no such learning round is settled", number=claim.number)
    return read_record(Task, task_value), read_record(SettledRound, settled_value)


def describe_result(task: Task, settled: SettledRound, model: BlobId = NO_BLOB) -> ProvenResult:
    """What a settled learning round gave a task's requester; `model` is as in `SelectedClaim`.

    Raises:
        Rejection: WRONG_ROUND if it made no global model, WRONG_HASH if `model` is neither of the two.
    """
    aggregation = settled.aggregation
    if task.terms is None or aggregation is None or not aggregation.outputs:
        why = "a genesis task has none" if task.terms is None else "no attempt was aggregated"
        raise Rejection(Reason.WRONG_ROUND, fault=f"there is no global model: {why}", number=settled.slot.number)
    majority = _member_labels(aggregation, aggregation.outputs[-1]) if has_group_models(task.terms) else []
    grouped = [label for label in aggregation.labels if label in aggregation.result_clusters]
    found = ProvenResult(
        task=task,
        settled=settled,
        output=aggregation.outputs[-1],
        members=0 if aggregation.keeps_result else len(grouped or majority or settled.included),
        approvals=_approvals(settled),
    )
    if model == NO_BLOB:
        return found
    if model == task.specification.initial_model:
        return replace(found, output=model, members=0, is_initial=True)
    labels = _member_labels(aggregation, model)
    if not labels:
        raise Rejection(Reason.WRONG_HASH, fault="the model is neither the initial one nor a cluster's of this round")
    return replace(found, output=model, members=len(labels), cluster=labels[0])


def _member_labels(aggregation: Aggregation, model: BlobId) -> list[int]:
    """The label of each client whose cluster has this model."""
    return [label for label in aggregation.labels if aggregation.outputs[label : label + 1] == (model,)]


def describe_model(task: Task, settled: SettledRound, account: AccountId) -> ProvenModel:
    """What a settled learning round did with a client's model.

    Raises:
        Rejection: NOT_PARTICIPANT if it is in no global model; MALFORMED for a round that no ledger writes.
    """
    client = next((client for client in settled.clients if client.account == account), None)
    aggregation = settled.aggregation
    if client is None or client.cluster < 0 or aggregation is None:
        left_out = "not a client of this round" if client is None else client.exclusion.name.lower()
        raise Rejection(Reason.NOT_PARTICIPANT, client=account, number=settled.slot.number, left_out=left_out)
    if has_failed(settled):
        raise Rejection(Reason.NOT_PARTICIPANT, client=account, number=settled.slot.number, left_out="spoilt_sum")
    if client.revealed is None or client.cluster >= len(aggregation.outputs):
        raise Rejection(Reason.MALFORMED, fault="the learning round contradicts itself", number=settled.slot.number)
    is_of_all = STRATEGY_RULES[task.specification.rule].mixes_global_model and not has_group_models(task.terms)
    members = [
        other for other in settled.clients if other.cluster >= 0 and (is_of_all or other.cluster == client.cluster)
    ]
    is_by_samples = task.specification.weighting is Weighting.SAMPLES
    weight = (client.samples, sum(other.samples for other in members)) if is_by_samples else (1, len(members))
    return ProvenModel(
        task=task,
        settled=settled,
        client=client,
        model=client.revealed.model,
        output=aggregation.outputs[client.cluster],
        members=len(members),
        weight=weight,
        approvals=_approvals(settled),
    )


def _approvals(settled: SettledRound) -> int:
    return sum(attestation.fault is Fault.NONE for attestation in settled.attestations)


def read_record(kind: type[RecordType], value: bytes) -> RecordType:
    """Decode a record inside a proof, whose size the proof's own limit has already bounded."""
    return kind.from_bytes(value, max_bytes=len(value))
