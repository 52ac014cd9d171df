"""Validators whose signers are away: blocks go on where enough others vote, and no vote is lost where it is needed."""

from pathlib import Path

import pytest
import trio

from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import ChainId, Signature
from bflnode.node.keys.signer_messages import SignerAwayError, SignerError
from tests.node.drivers import Site, genesis_of, include, sites
from tests.node.networks import eventually


class Interrupted(SecretKey):
    """A key whose signer answers only at times.

    Attributes:
        error: what it says instead.
    """

    error: SignerError | None = None

    def sign(self, kind: str, chain_id: ChainId, payload: bytes) -> Signature:
        if Interrupted.error is not None:
            raise Interrupted.error
        return SecretKey.sign(self, kind, chain_id, payload)


def interrupt(sites: list[Site], monkeypatch: pytest.MonkeyPatch, error: SignerError) -> None:
    monkeypatch.setattr(Interrupted, "error", error)
    for site in sites:
        monkeypatch.setattr(site.wal, "_key", Interrupted(site.key.seed))


async def test_a_validator_without_its_signer_takes_blocks_and_votes_on_the_next_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with sites(tmp_path, genesis_of(4), 4) as (_, made):
        interrupt(made[:1], monkeypatch, SignerAwayError("away"))
        await include(made)
        assert made[0].wal.mark[0] == 0
        monkeypatch.setattr(Interrupted, "error", None)
        await made[0].driver.sign_again()
        await include(made)
        await eventually(lambda: made[0].wal.mark[0] == 2)


async def test_a_block_that_needs_a_vote_comes_once_the_signer_is_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with sites(tmp_path, genesis_of(4), 4) as (_, made):
        interrupt(made[:2], monkeypatch, SignerAwayError("away"))
        transaction = made[3].transfer()
        for site in made:
            site.submit(transaction)
        await eventually(lambda: made[2].wal.mark[0] == 1)
        await trio.sleep(0.5)
        assert {site.chain.height for site in made} == {0}
        monkeypatch.setattr(Interrupted, "error", None)
        for site in made[:2]:
            await site.driver.sign_again()
        for site in made:
            await site.until_included(transaction)


async def test_a_refused_vote_is_not_cast_and_the_node_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with sites(tmp_path, genesis_of(4), 4) as (_, made):
        interrupt(made[:1], monkeypatch, SignerError("it refuses"))
        while "it refuses" not in caplog.text:  # who hears of a decision first isn't asked to vote on it
            await include(made)
        assert made[0].wal.mark[0] == 0
