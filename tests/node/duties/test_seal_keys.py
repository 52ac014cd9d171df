"""The key of a sealed validation set stays in its requester's home until learning is over."""

from pathlib import Path

import pytest

from bflnode.consensus.chain.terms import seal_of
from bflnode.consensus.chain.transaction import TaskUnseal
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.rounds.duties import UnsealData
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.duties.seal_keys import SealKeys

TASK, KEY = Hash(bytes(32)), Hash(bytes(range(32)))


def test_a_key_is_found_by_its_seal_and_readable_by_its_owner_alone(tmp_path: Path) -> None:
    SealKeys(tmp_path / "seals").keep(KEY)
    assert SealKeys(tmp_path / "seals").unseal(UnsealData(TASK, seal_of(KEY))) == TaskUnseal(TASK, KEY)
    (file,) = (tmp_path / "seals").iterdir()
    assert (file.stat().st_mode & 0o077, file.parent.stat().st_mode & 0o077) == (0, 0)


def test_a_key_that_is_lost_is_named_with_what_follows(tmp_path: Path) -> None:
    with pytest.raises(CannotFulfilError, match="restore it from a backup"):
        SealKeys(tmp_path / "seals").unseal(UnsealData(TASK, seal_of(KEY)))
