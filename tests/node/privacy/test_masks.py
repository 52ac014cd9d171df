"""The bytes of masks, and the size of the noise under them."""

import io
from dataclasses import replace
from hashlib import sha256
from math import sqrt

import numpy as np
import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.rounds.duties import CohortMember
from bflnode.fl.sums.engine import Statistic
from bflnode.fl.sums.noise import noisy_words, variance_share
from bflnode.fl.sums.ring import GRID, OutOfRangeError, SpoiltSumError, encode, total
from bflnode.fl.sums.site_vector import PIECE_WORDS, serialize_update, update_words
from bflnode.node.privacy.outputs.masks import masked, public_key, view_of

SLOT = Slot(b"t" * 32, 1, 0)


def secret(index):
    return sha256(b"%d" % index).digest()


def cohort_of(size):
    return [CohortMember(bytes([index]) * 32, public_key(secret(index)), 1) for index in range(size)]


def view(cohort, slot=SLOT):
    return view_of(b"c" * 32, slot, b"b" * 32, b"s" * 32, cohort)


def blob(values, index, cohort, slot=SLOT):
    return b"".join(masked([encode(values)], cohort[index].account, secret(index), cohort, view(cohort, slot)))


@pytest.mark.parametrize("size", [3, 4, 20, 64])
def test_masks_cancel_exactly_and_only_over_the_whole_cohort_of_one_attempt(size):
    vectors, cohort = np.random.default_rng(0).uniform(-4e9, 4e9, (size, 5)), cohort_of(size)
    blobs = [blob(values, index, cohort) for index, values in enumerate(vectors)]
    assert total(blobs[::-1], 5).values.tolist() == total((encode(one).tobytes() for one in vectors), 5).values.tolist()
    for first in ([], [blob(vectors[0], 0, cohort, replace(SLOT, attempt=1))]):
        with pytest.raises(SpoiltSumError):
            total([*first, *blobs[1:]], 5)


def test_a_masked_vector_has_the_known_bytes():
    assert view(cohort_of(3)).hex() == "b5b38aa8c22bc17138d0d978bf2798efd080a6bb7b992cd48b2476d3c1867f42"
    assert (
        blob(np.array([1.5, -2.0]), 1, cohort_of(3)).hex()
        == "f7c04a0ee9fa780fd9aacebd7d2e74352e4531d6ed098e21ce1c31e596b485dd"
    )


def test_openssl_gives_the_same_masks():
    cohort, values = cohort_of(3), np.arange(40_000.0)

    def mask(peer):
        shared = X25519PrivateKey.from_private_bytes(secret(1)).exchange(X25519PublicKey.from_public_bytes(peer.key))
        seed = sha256(b"bfl1:mask\0" + shared + view(cohort) + b"".join(sorted([peer.account, b"\1" * 32]))).digest()
        keys = (sha256(b"bfl1:mask-piece\0" + seed + piece.to_bytes(8, "big")).digest() for piece in range(2))
        ciphers = (Cipher(algorithms.ChaCha20(key, bytes(4) + b"LibsodiumDRG"), None) for key in keys)
        return np.frombuffer(b"".join(one.encryptor().update(bytes(2**18)) for one in ciphers), "<u8")[:40_002]

    assert blob(values, 1, cohort) == (encode(values) + mask(cohort[2]) - mask(cohort[0])).tobytes()


@pytest.mark.parametrize("size", [4, 20])
def test_shared_noise_has_the_stated_deviation(size):
    statistic = Statistic(np.ones(20_000), np.resize([0.5, 7.0], 20_000))
    variance = variance_share(9.0, 9.0, size - 1, relies_on_peers=True)
    found = total((noisy_words(statistic, variance, secret(index)).tobytes() for index in range(size)), 20_000)
    deviation = 3 * sqrt(size / (size - 1))
    assert sqrt(np.mean(((found.values - size) / statistic.sensitivity) ** 2)) == pytest.approx(deviation, rel=0.02)
    assert sqrt(found.noise_variance) == pytest.approx(deviation, rel=1e-4)


@pytest.mark.parametrize(("needed", "relies", "added"), [(9, True, 3), (20, True, 14), (9, False, 9), (1, False, 3)])
def test_a_site_adds_its_share_and_whatever_more_its_own_guarantee_needs(needed, relies, added):
    assert variance_share(needed, 9, 3, relies_on_peers=relies) == added


def test_noise_covers_rounding_and_an_entry_without_sensitivity_is_never_sent():
    statistic = Statistic(np.ones(5), np.array([1, 1, 1, 1, 0]) / GRID)
    found = total([noisy_words(statistic, 1.0, b"").tobytes()], 5)
    assert (found.noise_variance, found.values[4]) == ((1 + sqrt(4)) ** 2, 0)


@pytest.mark.parametrize("sensitivity", [None, np.array([1e7]), np.array([np.nan])])
def test_a_statistic_that_noise_cannot_protect_is_refused(sensitivity):
    with pytest.raises(OutOfRangeError):
        noisy_words(Statistic(np.ones(1), sensitivity), 1.0, b"")


@pytest.mark.parametrize("length", [1, PIECE_WORDS - 2, PIECE_WORDS - 1, PIECE_WORDS, 2 * PIECE_WORDS + 5])
def test_a_model_update_is_masked_in_pieces_as_it_would_be_whole(length):
    cohort, values = cohort_of(3), np.random.default_rng(0).normal(size=length)
    file = io.BytesIO(b"".join(serialize_update(np.array_split(values, 3), 1.0)))
    pieces = list(masked(update_words(file, 0.75), cohort[1].account, secret(1), cohort, view(cohort, SLOT)))
    assert max(map(len, pieces)) <= 8 * PIECE_WORDS
    assert b"".join(pieces) == blob(0.75 * values, 1, cohort)


@pytest.mark.parametrize("content", [b"", bytes(16), (1).to_bytes(8, "little") + bytes(5)])
def test_a_damaged_update_is_not_masked(content):
    with pytest.raises(ValueError, match=r"damaged|multiple of element size"):
        list(update_words(io.BytesIO(content), 1.0))
