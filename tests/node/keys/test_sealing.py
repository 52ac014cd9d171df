"""A sealed file opens with its key alone, and only as it was."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from nacl.secret import SecretBox

from bflnode.consensus.codec.types import Hash
from bflnode.node.keys.sealing import SealError, open_sealed, seal

KEY = Hash(bytes(range(32)))


@given(st.binary(max_size=200))
def test_what_was_sealed_comes_back(content: bytes) -> None:
    sealed = seal(content, KEY)
    assert open_sealed(sealed, KEY) == content
    assert len(sealed) == len(content) + SecretBox.NONCE_SIZE + SecretBox.MACBYTES


@given(st.binary(max_size=50), st.integers(0))
def test_one_changed_bit_is_noticed(content: bytes, place: int) -> None:
    sealed = bytearray(seal(content, KEY))
    sealed[place % len(sealed)] ^= 1 << place % 8
    with pytest.raises(SealError, match="has changed"):
        open_sealed(bytes(sealed), KEY)


@pytest.mark.parametrize("content", [b"", b"short", bytes(100)])
def test_what_was_never_sealed_is_refused_in_words(content: bytes) -> None:
    with pytest.raises(SealError, match="does not decrypt"):
        open_sealed(content, KEY)


def test_another_key_opens_nothing() -> None:
    with pytest.raises(SealError, match="another one"):
        open_sealed(seal(b"samples", KEY), Hash(bytes(32)))
