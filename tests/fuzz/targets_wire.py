"""What peers send: canonical records, frames, proofs, weights."""

from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace
from functools import cache, partial
from types import SimpleNamespace

import numpy as np
import trio
from libp2p.io.exceptions import IOException
from libp2p.stream_muxer.exceptions import MuxedStreamEOF

from bflnode.consensus.chain.block import (
    NIL,
    Block,
    BlockCommit,
    ProposalMessage,
    Vote,
    VoteKind,
    sign_proposal,
    sign_vote,
)
from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.transaction import MAX_AGGREGATE_BYTES, Approval, Decide, Transaction
from bflnode.consensus.codec.blob import CHUNK_BYTES, MAX_MANIFEST_BYTES, BlobManifest, manifest_of
from bflnode.consensus.codec.encoding import decode, encode
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.rounds.clustering.spectral import centroids, cluster, matrix_from_triangle, triangle_from_matrix
from bflnode.consensus.state.state_proof import MAX_PROOF_BYTES, StateProof, prove, verify_proof
from bflnode.consensus.tendermint.messages import MAX_STATUS_BYTES, ConsensusStatus, RoundStatus, Step, Tally
from bflnode.fl.tensors.compression import DecodedModel, encoded, update_format
from bflnode.fl.tensors.weights import InvalidWeights, Tensor, parse, read_table, serialize, table_of
from bflnode.node.membership.decisions.relay import DecisionOffer
from bflnode.node.membership.decisions.revocations import Revocation
from bflnode.node.membership.invitations.invitation import DialBackRequest, JoinMessage, JoinStep, JoinTerms, Role
from bflnode.node.p2p.about import chain_fault, genesis_digests, version_fault
from bflnode.node.p2p.messages import (
    MAX_ABOUT_BYTES,
    MAX_ACCOUNT_LIST_BYTES,
    MAX_CERTIFICATE_BYTES,
    MAX_PUSH_BYTES,
    About,
    AboutAnswer,
    AboutRequest,
    AccountList,
    Batch,
    BlocksRequest,
    Certificate,
    ChunkRequest,
    FinalBlock,
    FinalBlocks,
    FollowRequest,
    FollowResponse,
    Hello,
    LocateRequest,
    ManifestRequest,
    MembershipRequest,
    PeerAddresses,
    PushedBlock,
    RangeRequest,
    hello_payload,
)
from bflnode.node.p2p.transport.records import LargeCipher, RecordReader
from bflnode.node.p2p.transport.streams import MAX_REQUEST_BYTES, FrameStream, TransportError, framed
from bflnode.node.p2p.transport.yamux import YamuxStream
from bflnode.node.runtime.health.presence import LinkReport, LinkReports
from bflnode.node.sync.sharing import MAX_HOLDINGS_BYTES, Holdings
from tests.consensus.harness import Harness, learned
from tests.fuzz.rule import Target, require_readable

PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
ROLE = Role("south", 5, 7, True)
CLIENTS = 5
"""Of the matrix target: a triangle of ten entries."""


@cache
def chain() -> Harness:
    """A chain with a learning round of every kind of transaction that such a round has."""
    harness = learned(actors=4, probe_mode=ProbeMode.AGGREGATOR)
    harness.block(harness.transfer(0, harness.account(1), 5), harness.leave(2))
    return harness


def blocks() -> Sequence[Block]:
    return chain().blocks


def transactions() -> Sequence[Transaction]:
    """One of each kind."""
    kinds = {item.kind: item for block in blocks() for item in block.transactions}
    return tuple(kinds.values())


def votes(block: Block) -> tuple[Vote, ...]:
    """Prevotes of all validators."""
    harness = chain()
    keys = [harness.keys[actor] for actor in harness.validators]
    return tuple(sign_vote(key, harness.chain_id, VoteKind.PREVOTE, block.height, 1, block.id) for key in keys)


def proposals() -> Sequence[ProposalMessage]:
    """A first proposal and a re-proposal with its certificate."""
    key, block = chain().keys[0], blocks()[-1]
    make = partial(sign_proposal, key, chain().chain_id, height=block.height, block_id=block.id)
    first = ProposalMessage(make(round_=0, valid_round=-1), block, ())
    return (first, ProposalMessage(make(round_=2, valid_round=1), block, votes(block)))


def statuses() -> Sequence[ConsensusStatus]:
    block = blocks()[-1]
    tally = Tally(block.id, b"\x0f")
    rounds = (RoundStatus(0, (block.id,), (tally, Tally(NIL, b"\x01")), ()), RoundStatus(1, (), (tally,), (tally,)))
    return (ConsensusStatus(block.height, 1, Step.PREVOTE, rounds), ConsensusStatus(1, 0, Step.PROPOSE, ()))


def hellos() -> Sequence[Hello]:
    key, chain_id = chain().keys[0], chain().chain_id
    address = f"/ip4/127.0.0.1/tcp/26656/p2p/{PEER}"
    signature = key.sign("hello", chain_id, hello_payload(PEER, key.account))
    return (Hello(chain_id, "1.0", key.account, 7, 1_700_000_000_000, (address,) * 2, signature),)


def about(protocol: int) -> About:
    """What a node says of itself to anybody."""
    digests = genesis_digests(chain().genesis)
    return About(protocol, protocol, "1.0", chain().chain_id, digests, 1_700_000_000_000, 7, 3, 64)


def _about_answer(data: bytes) -> bytes:
    """What another node says of itself, and what is told to the operator about the difference."""
    answer = AboutAnswer.from_bytes(data, max_bytes=MAX_ABOUT_BYTES)
    for fault in (version_fault(about(1), answer.about), chain_fault(about(1), answer.about)):
        if fault is not None:
            require_readable(fault)
    return answer.to_bytes()


def finals() -> Sequence[FinalBlock]:
    after = blocks()[1:]
    return tuple(FinalBlock(block, following.last_commit) for block, following in zip(blocks(), after, strict=False))


def commits() -> Sequence[BlockCommit]:
    return tuple(final.commit for final in finals())


def manifests() -> Sequence[BlobManifest]:
    return (manifest_of([b"x" * (2 * CHUNK_BYTES + 5)]), manifest_of([]))


def of_record(record_type: type[Record], seeds: Sequence[Record], limit_bytes: int = 64 * 1024) -> Target:
    """A record read from its canonical bytes. A copy is encoded, since the record keeps the value that was read."""
    return Target(
        decode=lambda data: deepcopy(record_type.from_bytes(data, max_bytes=limit_bytes)).to_bytes(),
        refusals=(Rejection,),
        seeds=lambda: [seed.to_bytes() for seed in seeds],
        limit_bytes=limit_bytes,
    )


def _canonical(data: bytes) -> bytes:
    return encode(decode(data, max_bytes=64 * 1024))


def _final_blocks(data: bytes) -> bytes:
    """An answer to BLOCKS, with the blocks in it."""
    answer = FinalBlocks.from_bytes(data, max_bytes=MAX_PUSH_BYTES)
    inner = [deepcopy(FinalBlock.from_bytes(block, max_bytes=MAX_PUSH_BYTES)).to_bytes() for block in answer.blocks]
    return FinalBlocks(tuple(inner)).to_bytes()


@cache
def _proofs() -> tuple[tuple[bytes, StateProof, bytes | None], ...]:
    tree = chain().tree
    present = [key for key, _ in tree.scan(b"")][::7]
    keys = (*present, b"account/none", b"cell/zzz")
    return tuple((key, prove(tree, key), tree.get(key)) for key in keys)


def _proof(data: bytes) -> bytes:
    """Whatever a proof is changed to, what it proves is true."""
    proof = StateProof.from_bytes(data, max_bytes=MAX_PROOF_BYTES)
    for key, _, value in _proofs():
        try:
            shown = verify_proof(chain().tree.root, key, proof)
        except Rejection:
            continue
        assert shown == value, f"a proof shows {shown!r} under {key!r}, the state has {value!r}"
    return proof.to_bytes()


def _triangle(data: bytes) -> bytes:
    return triangle_from_matrix(matrix_from_triangle(data, CLIENTS))


def _triangles() -> Sequence[bytes]:
    entries = CLIENTS * (CLIENTS - 1) // 2
    values = (0, 10_000, -10_000, 3_217)
    return [np.full(entries, value, dtype=">i2").tobytes() for value in values]


def _clusters(data: bytes) -> bytes:
    """A number of clusters, and a triangle of up to 16 clients: whatever it says, everybody finds clusters in it."""
    wanted, triangle = 1 + data[0] % 6 if data else 1, data[1:]
    clients = next((count for count in range(1, 17) if count * (count - 1) == len(triangle)), CLIENTS)
    matrix = matrix_from_triangle(triangle, clients)
    labels = cluster(matrix, wanted)
    found = max(labels) + 1
    assert len(labels) == clients
    assert list(dict.fromkeys(labels)) == list(range(found)), labels
    assert found <= max(wanted, 1) or clients < wanted
    assert [labels[client] for client in centroids(matrix, labels)] == list(range(found))
    assert cluster(matrix, wanted) == labels
    return data[:1] + triangle_from_matrix(matrix)


def _cluster_inputs() -> Sequence[bytes]:
    """One cluster, none, and two that are plain; of 5 and of 12 clients."""
    generator = np.random.default_rng(3)
    sizes = [clients * (clients - 1) // 2 for clients in (1, 2, 5, 12)]
    plain = [np.full(size, value) for size in sizes for value in (10_000, -10_000)]
    drawn = [generator.integers(-10_000, 10_001, size) for size in sizes]
    return [bytes([1]) + entries.astype(">i2").tobytes() for entries in (*plain, *drawn)]


def _weights(data: bytes) -> bytes:
    """Weights against the table that they state, and against another."""
    table = read_table(data)
    tensors = parse(data, table)
    if table != table_of(_TENSORS):
        try:
            parse(data, table_of(_TENSORS))
        except InvalidWeights:
            pass
        else:
            raise AssertionError("weights of one table were taken for those of another")
    return serialize(tensors)


_TENSORS: dict[str, Tensor] = {
    "layer.bias": np.array([0.5, -2.0], dtype=np.float32),
    "layer.weight": np.arange(6, dtype=np.float32).reshape(2, 3),
    "norm.count": np.array(3, dtype=np.int64),
}


_UPDATES = update_format(table_of(_TENSORS), frozenset(["layer.bias"]))


def _update(data):
    """A compressed update that passes its check decodes to a valid model."""
    decoded = DecodedModel(_UPDATES, data, _TENSORS)
    assert all(np.isfinite(tensor).all() for tensor in decoded.values())


class _ByteStream(YamuxStream):
    """The reading side of a stream that holds some bytes and then ends; pieces are small, as a network's are."""

    PIECE = 7

    def __init__(self, data: bytes) -> None:
        super().__init__(1, SimpleNamespace(hold=lambda size: None), 0)  # type: ignore[arg-type]  # it only counts
        self._data = data
        self._position = 0

    async def read(self, n: int | None = None) -> bytes:
        if self._position == len(self._data):
            raise MuxedStreamEOF("the stream ended")
        piece = self._data[self._position : self._position + min(n or self.PIECE, self.PIECE)]
        self._position += len(piece)
        return piece


def _frames(data: bytes) -> bytes:
    """All frames of a stream that ends between two of them."""

    async def read() -> list[bytes]:
        stream = FrameStream(_ByteStream(data))  # type: ignore[arg-type]  # the library's layer adds nothing to it
        frames = []
        while (frame := await stream.receive(MAX_REQUEST_BYTES)) is not None:
            frames.append(frame)
        return frames

    return b"".join(framed(frame) for frame in trio.run(read))


def _sealed_records(contents):
    cipher = LargeCipher(bytes(32), b"")
    return b"".join(part for content in contents for part in cipher.seal(content))


def _records(data):
    """What is accepted of a connection's bytes is their start, and the rest is held."""
    reader, view = RecordReader(LargeCipher(bytes(32), b"")), memoryview(data)
    contents = [one for start in range(0, len(data), 61) for one in reader.feed(view[start : start + 61])]
    accepted = _sealed_records(contents)
    assert len(data) - len(accepted) - reader.held_bytes in (0, LargeCipher.length_bytes)
    return accepted + data[len(accepted) :]


def wire_targets() -> dict[str, Target]:
    """By name."""
    harness, first = chain(), replace(blocks()[0], transactions=())
    block = blocks()[-1]
    return {
        "canonical": Target(
            decode=_canonical,
            refusals=(Rejection,),
            seeds=lambda: [block.encoded, encode((1, -1, True, "x", b"y", ()))],
        ),
        "transaction": of_record(Transaction, transactions(), MAX_AGGREGATE_BYTES),
        "batch": of_record(Batch, (Batch(tuple(transactions())[:3]), Batch(()))),
        "block": of_record(Block, (block, first), MAX_PUSH_BYTES),
        "final-block": of_record(FinalBlock, finals()[-2:], MAX_PUSH_BYTES),
        "blocks-answer": Target(
            decode=_final_blocks,
            refusals=(Rejection,),
            seeds=lambda: [FinalBlocks(tuple(final.to_bytes() for final in finals()[:2])).to_bytes()],
            limit_bytes=MAX_PUSH_BYTES,
        ),
        "follow-request": of_record(FollowRequest, (FollowRequest(7, False, True, (block.header.proposer,)),)),
        "follow-response": of_record(FollowResponse, (FollowResponse(7, 1, (block.header.proposer,), (), ("/a",)),)),
        "pushed-block": of_record(PushedBlock, (PushedBlock(7, finals()[-1].to_bytes()),), MAX_PUSH_BYTES),
        "vote": of_record(Vote, votes(block), 512),
        "certificate": of_record(Certificate, (Certificate(votes(block)),), MAX_CERTIFICATE_BYTES),
        "proposal": of_record(ProposalMessage, proposals(), MAX_PUSH_BYTES),
        "commit": of_record(BlockCommit, (harness.last_commit, *commits()[-1:])),
        "status": of_record(ConsensusStatus, statuses(), MAX_STATUS_BYTES),
        "hello": of_record(Hello, hellos(), 16 * 1024),
        "about": of_record(AboutRequest, (AboutRequest(about(1), harness.account(0)),), MAX_ABOUT_BYTES),
        "about-answer": Target(
            decode=_about_answer,
            refusals=(Rejection,),
            seeds=lambda: [AboutAnswer(about(version), True).to_bytes() for version in (1, 9)],
            limit_bytes=MAX_ABOUT_BYTES,
        ),
        "peer-addresses": of_record(PeerAddresses, (PeerAddresses((f"/ip4/127.0.0.1/tcp/1/p2p/{PEER}",)),), 16 * 1024),
        "blocks-request": of_record(BlocksRequest, (BlocksRequest(1, 32),), 64),
        "manifest-request": of_record(ManifestRequest, (ManifestRequest(manifests()[0].id),), 256),
        "account-list": of_record(AccountList, (AccountList((bytes(32),)),), MAX_ACCOUNT_LIST_BYTES),
        "locate-request": of_record(LocateRequest, (LocateRequest(bytes(32), (bytes(32),)),), MAX_ACCOUNT_LIST_BYTES),
        "dial-back": of_record(
            DialBackRequest,
            (DialBackRequest(JoinMessage(JoinStep.APPLY, bytes(32), bytes(32), bytes(64), 0), "192.0.2.7", 26656),),
            512,
        ),
        "join-request": of_record(JoinMessage, (JoinMessage(JoinStep.APPLY, bytes(32), bytes(32), bytes(64), 0),), 256),
        "join-terms": of_record(JoinTerms, (JoinTerms(ROLE, bytes(32), True, ((bytes(32), ROLE),)),)),
        "decision-offer": of_record(DecisionOffer, (DecisionOffer(Decide(2, 9, ROLE.actions(b"a" * 32)), 1, True),)),
        "revocation": of_record(
            Revocation, (Revocation(Decide(2, 9, ROLE.actions(b"a" * 32)), 1, Approval(bytes(32), bytes(64))),)
        ),
        "membership-request": of_record(MembershipRequest, (MembershipRequest(bytes(64)),), 128),
        "chunk-request": of_record(ChunkRequest, (ChunkRequest(manifests()[0].id, 3),), 256),
        "holdings": of_record(Holdings, (Holdings(b"\x05", b"\x02"),), MAX_HOLDINGS_BYTES),
        "link-reports": of_record(LinkReports, (LinkReports((LinkReport(bytes(32), "0.6.0", 7, (b"a" * 32,)),)),)),
        "range-request": of_record(RangeRequest, (RangeRequest(manifests()[0].id, 3, 4),), 256),
        "manifest": of_record(BlobManifest, manifests(), MAX_MANIFEST_BYTES),
        "state-proof": Target(
            decode=_proof, refusals=(Rejection,), seeds=lambda: [proof.to_bytes() for _, proof, _ in _proofs()]
        ),
        "similarities": Target(decode=_triangle, refusals=(Rejection,), seeds=_triangles),
        "clusters": Target(
            decode=_clusters, refusals=(Rejection,), seeds=_cluster_inputs, limit_bytes=241, cpu_per_byte_s=2e-3
        ),
        "weights": Target(decode=_weights, refusals=(InvalidWeights,), seeds=lambda: [serialize(_TENSORS)]),
        "update": Target(
            decode=_update,
            refusals=(InvalidWeights,),
            seeds=lambda: [encoded(_UPDATES, {name: 2 * own for name, own in _TENSORS.items()}, _TENSORS)],
        ),
        "records": Target(
            decode=_records, refusals=(IOException,), seeds=lambda: [_sealed_records([b"", b"abc", b"x" * 300])]
        ),
        "frames": Target(
            decode=_frames,
            refusals=(Rejection, TransportError),
            seeds=lambda: [framed(b"") + framed(b"abc") + framed(b"x" * 300)],
            limit_bytes=16 * 1024,
            cpu_per_byte_s=3e-5,  # an empty frame has four bytes and costs an await
        ),
    }
