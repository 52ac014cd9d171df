"""Pairwise masks (Bonawitz et al. 2017, without drop-out recovery) from libsodium's X25519 and ChaCha20.

    view       = H("mask-view", chain id, slot, base model, solver state, each account and public key of the cohort)
    seed(i, j) = H("mask", X25519(i, j), view, account i, account j)                  for account i < account j
    piece k    = randombytes_buf_deterministic(H("mask-piece", seed, k as 8 bytes, big-endian))

Client i adds the mask, and client j subtracts it. When a masked vector may leave the node is decided in `masking`.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from nacl.bindings import crypto_scalarmult, crypto_scalarmult_base, randombytes_buf_deterministic

from bflnode.consensus.chain.selection_terms import Report
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import AccountId, BlobId, ChainId, Hash
from bflnode.consensus.rounds.duties import CohortMember
from bflnode.fl.sums.ring import Words
from bflnode.fl.sums.site_vector import MaskStream, with_masks

KEY_BYTES = 32


def public_key(secret: bytes) -> Hash:
    """The X25519 public key of a secret key."""
    return Hash(crypto_scalarmult_base(secret))


def view_of(chain_id: ChainId, slot: Slot, base: BlobId, state: BlobId, cohort: Sequence[CohortMember]) -> Hash:
    """The hash of a client's view of an attempt. Masks cancel only among clients with equal views."""
    members = tuple((member.account, member.key) for member in cohort)
    return tagged_hash("mask-view", encode((chain_id, slot.to_bytes(), base, state, members)))


def masked(
    words: Iterable[Words], account: AccountId, secret: bytes, cohort: Sequence[CohortMember], view: Hash
) -> Iterator[bytes]:
    """A vector with one mask for each other member of the cohort, in pieces as in `with_masks`."""

    def stream(peer: CohortMember) -> MaskStream:
        pair = sorted((account, peer.account))
        return partial(_piece, tagged_hash("mask", crypto_scalarmult(secret, peer.key), view, *pair))

    added = [stream(peer) for peer in cohort if peer.account > account]
    return with_masks(words, added, [stream(peer) for peer in cohort if peer.account < account])


def masked_report(
    report: Report, account: AccountId, secret: bytes, cohort: Sequence[CohortMember], view: Hash
) -> Report:
    """A report with one mask for each other member of the cohort, which is independent of the vector's."""
    for peer in cohort:
        if peer.account != account:
            pair = sorted((account, peer.account))
            mask = Report.from_bytes(tagged_hash("mask-report", crypto_scalarmult(secret, peer.key), view, *pair))
            report += mask if peer.account > account else -mask
    return report


def _piece(seed: Hash, index: int, size_bytes: int) -> bytes:
    return randombytes_buf_deterministic(size_bytes, tagged_hash("mask-piece", seed, index.to_bytes(8, "big")))
