"""Collecting proofs from a chain: of a balance, of a client's model in a global model, of a result, of a transaction.

What belongs here: finding what a proof needs on a running node or in a stopped home, all of it from one moment. What a
proof is, and checking one, is `consensus.lightclient.proof_file`'s; files and words are `cli.proofs.proof`'s.

The state is at hand only as it is after the last block, so balances and models are proven as of then; a transaction is
proven under its own block.
"""

from dataclasses import dataclass

from bflnode.consensus.chain.block import Header
from bflnode.consensus.chain.task import LearningRound
from bflnode.consensus.codec.merkle import inclusion_proof
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import Hash, TransactionId
from bflnode.consensus.lightclient.proof_file import (
    AnalysisClaim,
    ArchivedClaim,
    BalanceClaim,
    Claim,
    ModelClaim,
    ResultClaim,
    RoundClaim,
    SelectedClaim,
    TransactionClaim,
    describe_model,
    describe_result,
    encode_proof,
)
from bflnode.consensus.lightclient.verifier import SignedHeader, make_light_chain
from bflnode.consensus.state.archive import SUMMARIES, is_archived
from bflnode.consensus.state.state_proof import StateProof, prove, prove_archived
from bflnode.consensus.state.tables import ACCOUNTS, SETTLED, TASKS, Validators, settled_key
from bflnode.consensus.state.tree import StateTree
from bflnode.node.api import chain_types
from bflnode.node.api.errors import InspectionError, ParameterError
from bflnode.node.privacy.disclosure.proof_contents import proof_contents
from bflnode.node.support.formatting import hex_digits
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import MissingError

from .analyses import locate_analysis, stored_files
from .chain_queries import ChainQueries


@dataclass(frozen=True, slots=True)
class Collected:
    """A claim and the header that it is proven under: all of a proof but the way to that header."""

    kind: str
    claim: Claim
    header: Header


def commit(queries: ChainQueries, *, height: int) -> chain_types.SignedHeader | None:
    """What makes a block final, as canonical records: header with commit, and its validators; None if unknown."""
    store = queries.sources.store
    if not max(1, store.base) <= height <= store.tip().height:
        return None
    header = store.header(height)
    validators = store.validator_set(header.validators_hash)
    if validators is None:
        return None
    signed = SignedHeader(header, store.commit(height))
    return {"signed": signed.to_bytes().hex(), "validators": Validators(validators.validators).to_bytes().hex()}


def proof(
    queries: ChainQueries, *, kind: str, reference: str = "", number: str = "latest", task: str = "", start: int = 0
) -> chain_types.Proof:
    """Make a proof of a chain that stands still; see `collect` and `finish`."""
    collected = collect(queries, kind=kind, reference=reference, number=number, task=task)
    return finish(queries.sources.store, collected, start)


def collect(queries: ChainQueries, *, kind: str, reference: str, number: str, task: str) -> Collected:
    """Take what is proven from the state, in one go: a running node calls this where its state doesn't move.

    Args:
        queries: of the chain.
        kind: "balance", "model", "result", "analysis" or "tx".
        reference: the account whose balance, the client whose model, or the transaction. For a result, the whole id
            of a cluster's model selects that model.
        number: of the learning round, for a model or a result.
        task: of the learning round, for a model or a result.

    Raises:
        ParameterError: no such kind.
        InspectionError: there is nothing to prove.
    """
    match kind:
        case "balance":
            return Collected(kind, _balance(queries, reference), _head(queries))
        case "model":
            return Collected(kind, _with_archive(queries, _model(queries, reference, number, task)), _head(queries))
        case "result":
            return Collected(kind, _result(queries, reference, number, task), _head(queries))
        case "analysis":
            return Collected(kind, _with_archive(queries, _analysis(queries, task)), _head(queries))
        case "tx":
            return Collected(kind, *_transaction(queries, reference))
        case _:
            raise ParameterError(
                f"there is no proof of kind {kind[:40]!r}: kinds are balance, model, result, tx, analysis"
            )


def finish(store: ChainStore, collected: Collected, start: int) -> chain_types.Proof:
    """Add the way from a block to the header: reads the store alone, and much of it where validators changed often.

    Args:
        store: the chain.
        collected: what is proven.
        start: height of the block that the proof starts from; 0 for the genesis.

    Returns:
        The file's bytes as `proof`, hexadecimal, with the height, block and time that it is about, and the
        information about sites that it holds.

    Raises:
        InspectionError: it can't be proven from this start.
    """
    header = collected.header
    if not 0 <= start <= header.height:
        raise InspectionError(
            f"the proof is about block {header.height}: it can start from blocks 0 to {header.height}"
        )
    try:
        chain = make_light_chain(store, store.genesis, start, header.height, between=store.height_between)
    except MissingError as error:
        remedy = f"{error.remedy}, or give --from {store.base} or a later height"
        raise MissingError(error.path, error.cause, remedy) from error
    except Rejection as rejection:
        if rejection.reason is Reason.PRUNED:
            unknown = rejection.values["validators"]
            assert isinstance(unknown, bytes), "the hash of the set that is missing"
            raise InspectionError(
                f"validators {unknown.hex()[:16]} are not known here, since this node began with a later block: "
                "ask another node, or give --from a later height"
            ) from rejection
        raise InspectionError(f"validators changed too often ({rejection}): give --from a later height") from rejection
    data = encode_proof(chain, collected.claim)
    return {
        "kind": collected.kind,
        "chain_id": header.chain_id.hex(),
        "start": start,
        "height": header.height,
        "block": header.id.hex(),
        "time_ms": header.time_ms,
        "proof": data.hex(),
        "in_proof": proof_contents(data),
    }


def _tree(queries: ChainQueries) -> StateTree:
    state = queries.sources.state
    assert isinstance(state, StateTree), "queries on a whole chain read its tree"
    return state


def _head(queries: ChainQueries) -> Header:
    store = queries.sources.store
    if store.tip().height == 0:
        raise InspectionError("the chain has no blocks yet: start the node and wait for the first")
    return store.header(store.tip().height)


def _balance(queries: ChainQueries, reference: str) -> BalanceClaim:
    account = queries.resolve_account(reference)
    return BalanceClaim(account, prove(_tree(queries), ACCOUNTS.prefix + account))


def _model(queries: ChainQueries, reference: str, number: str, task: str) -> ModelClaim:
    found, owner = queries.find_round(number, task)
    if isinstance(found, LearningRound):
        raise InspectionError(
            f"learning round {found.slot.number} is still running: its models can be proven once it settled"
        )
    client = queries.resolve_account(reference)
    try:
        describe_model(owner, found, client)
    except Rejection as rejection:
        if rejection.reason is not Reason.NOT_PARTICIPANT:
            raise
        why = str(rejection.values["left_out"]).replace("_", " ")
        raise InspectionError(
            f"no model of {client.hex()[:12]} is in the global models of learning round {found.slot.number} ({why}): "
            f"see `bflnode round {found.slot.number}`"
        ) from rejection
    return ModelClaim(owner.id, found.slot.number, client, *_round_states(queries, owner.id, found.slot.number))


def _result(queries: ChainQueries, reference: str, number: str, task: str) -> Claim:
    found = queries.find_result(task, "" if number == "latest" else number)
    aggregation = found.settled.aggregation
    for model in () if aggregation is None else aggregation.outputs[: len(aggregation.centroids)]:
        if model != found.output and model.hex() == hex_digits(reference):
            found = describe_result(found.task, found.settled, model)
    owner, settled = found.task.id, found.settled.slot.number
    result = ResultClaim(owner, settled, *_round_states(queries, owner, settled))
    claim = _with_archive(queries, result)
    if found.cluster is None and not found.is_initial:
        return claim
    return SelectedClaim(result, found.output, claim.settled if isinstance(claim, ArchivedClaim) else None)


def _analysis(queries: ChainQueries, task: str) -> AnalysisClaim:
    owner, settled = locate_analysis(queries, task)
    if settled is None or (files := stored_files(queries.sources.blobs, owner, settled)) is None:
        raise InspectionError(f"this node has no result to prove yet: run `bflnode task result {owner.number} --wait`")
    number = settled.slot.number
    return AnalysisClaim(ResultClaim(owner.id, number, *_round_states(queries, owner.id, number)), files)


def _round_states(queries: ChainQueries, task: Hash, number: int) -> tuple[StateProof, StateProof]:
    """Proofs of a settled learning round, or of the summary if it is archived, and of its task."""
    tree = _tree(queries)
    key = SUMMARIES.prefix + task if is_archived(tree, task) else SETTLED.prefix + settled_key(task, number)
    return prove(tree, key), prove(tree, TASKS.prefix + task)


def _with_archive(queries: ChainQueries, claim: RoundClaim) -> Claim:
    """Add the round's place in its task's archive, if it has left the state."""
    about = claim.result if isinstance(claim, AnalysisClaim) else claim
    if not is_archived(queries.sources.state, about.task):
        return claim
    key = SETTLED.prefix + settled_key(about.task, about.number)
    return ArchivedClaim.of(claim, prove_archived(queries.sources.history, about.task, key))


def _transaction(queries: ChainQueries, reference: str) -> tuple[TransactionClaim, Header]:
    store = queries.sources.store
    stored = store.transaction(TransactionId(bytes.fromhex(queries.transaction(reference)["id"])))
    assert stored is not None, "the query has just found it"
    leaves = [transaction.encoded for transaction in store.block(stored.height).transactions]
    path = inclusion_proof(leaves, stored.index)
    claim = TransactionClaim(stored.transaction.encoded, stored.index, len(leaves), path)
    return claim, store.header(stored.height)
