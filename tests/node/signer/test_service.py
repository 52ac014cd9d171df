"""A key that was moved to a signer: asked over a real socket, away for a while, never held in the node's home."""

import json
import os
import socket
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.block import NIL, VoteKind, vote_payload
from bflnode.consensus.codec.types import ChainId
from bflnode.node.cli.admin.signer import ACTS
from bflnode.node.config.home import Home, HomeError
from bflnode.node.keys import remote_signer as remote_key
from bflnode.node.keys.async_signing import KeyWatch, asked
from bflnode.node.keys.signer_messages import LENGTH, MAX_REQUEST_BYTES, SignerAwayError, SignerError
from bflnode.node.signer import service
from bflnode.node.signer.moving import move_key, remote_key_file
from bflnode.node.signer.permissions import Act
from bflnode.node.signer.service import run_signer, socket_path
from tests.node.command_line import complaint, read, run
from tests.node.drivers import genesis_of, key_of
from tests.node.stored_homes import home_with
from tests.waiting import DEADLINE_S

from .signers import moved_key, signing

GENESIS = genesis_of(1)


async def test_a_moved_key_signs_and_isn_t_in_the_node_s_home_any_more(short_path: Path) -> None:
    node, signer, _ = moved_key(short_path, GENESIS, key_of(0))
    files = [path.read_bytes() for path in node.root.rglob("*") if path.is_file()]
    assert not any(key_of(0).seed.hex().encode() in content or key_of(0).seed in content for content in files)
    key = node.load_account_key()
    payload = vote_payload(VoteKind.PREVOTE, 1, 0, NIL)
    async with signing(signer):
        assert socket_path(signer).stat().st_mode & 0o777 == 0o600
        assert await asked(lambda: key.sign("vote", GENESIS.chain_id, payload)) == key_of(0).sign(
            "vote", GENESIS.chain_id, payload
        )
        assert await asked(lambda: key.derive_salt("data", b"task")) == key_of(0).derive_salt("data", b"task")
        with pytest.raises(SignerError, match="refuses: this signer is for chain"):
            await asked(lambda: key.sign("vote", ChainId(NIL), payload))


async def test_a_node_finds_a_signer_again_that_was_started_anew(short_path: Path) -> None:
    _, signer, key = moved_key(short_path, GENESIS, key_of(0))
    watch, found = KeyWatch(key), trio.Event()

    async def note() -> None:
        found.set()

    async with signing(signer):
        await asked(key.look)
    with pytest.raises(SignerAwayError, match=r"doesn't answer .*: start it with `bflnode signer start`"):
        await asked(key.look)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run, note)
        with trio.fail_after(DEADLINE_S):
            while watch.problem is None:  # noqa: ASYNC110 - it is for people to read
                await trio.sleep(0.005)
            async with signing(signer):
                await found.wait()
        assert watch.problem is None
        nursery.cancel_scope.cancel()


async def test_one_that_hangs_is_given_up_in_time_and_holds_up_nobody(
    short_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote_key, "TIMEOUT_S", 0.2)
    _, signer, key = moved_key(short_path, GENESIS, key_of(0))
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as silent:
        silent.bind(str(socket_path(signer)))
        silent.listen()
        with trio.move_on_after(0.01) as impatient:
            await asked(key.look)
        assert impatient.cancelled_caught
        with pytest.raises(SignerAwayError, match=r"an earlier request is still pending|timed out"):
            await asked(key.look)


async def test_whoever_breaks_the_protocol_loses_the_connection_and_others_go_on(short_path: Path) -> None:
    _, signer, key = moved_key(short_path, GENESIS, key_of(0))
    async with signing(signer):
        for sent in (LENGTH.pack(MAX_REQUEST_BYTES + 1), LENGTH.pack(100) + b"torn"):
            stream = await trio.open_unix_socket(socket_path(signer))
            await stream.send_all(sent)
            await stream.send_eof()
            assert await stream.receive_some() == b""
        await asked(key.look)


async def test_another_user_s_processes_are_refused(short_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _, signer, key = moved_key(short_path, GENESIS, key_of(0))
    monkeypatch.setattr(service, "_owner", lambda _: os.getuid() + 1)
    async with signing(signer):
        with pytest.raises(SignerError, match=r"it only serves user \d+,"):
            await asked(key.look)


async def test_a_signer_whose_log_is_lost_signs_only_beyond_what_it_may_have_signed(short_path: Path) -> None:
    _, signer, key = moved_key(short_path, GENESIS, key_of(0))
    signer.signer_wal.unlink()
    with pytest.raises(HomeError, match="run `bflnode signer begin HEIGHT`"):
        await run_signer(signer)
    assert run("signer", "begin", 7, "--home", signer.root).exit_code == 0
    async with signing(signer):
        with pytest.raises(SignerError, match="has been signed already"):
            await asked(lambda: key.sign("vote", GENESIS.chain_id, vote_payload(VoteKind.PREVOTE, 7, 0, NIL)))
        await asked(lambda: key.sign("vote", GENESIS.chain_id, vote_payload(VoteKind.PREVOTE, 8, 0, NIL)))


def test_a_new_home_takes_over_a_key_that_is_at_a_signer(short_path: Path) -> None:
    node, signer, key = moved_key(short_path, GENESIS, key_of(0))
    arguments = ("--genesis", node.genesis_file, "--account-key", remote_key_file(signer))
    run("init", "--home", short_path / "new", *arguments)
    assert Home(short_path / "new").load_account_key().account == key.account


def test_the_command_moves_a_key_once_and_says_why_not(short_path: Path) -> None:
    node = home_with(short_path / "node", GENESIS, key_of(0))
    answer = read("signer", "init", "--from", node.root, "--home", short_path / "signer")
    assert answer["socket"] == str(short_path / "signer" / "run" / "signer.sock")
    again = run("signer", "init", "--from", node.root, "--home", short_path / "other")
    assert "refers to a key held by a remote signer: run this command on the signer's" in complaint(again, 1)
    assert "is a node's home" in complaint(run("signer", "start", "--home", node.root), 1)
    assert "signer init --from" in complaint(run("signer", "allow", "bond", "--home", short_path / "none"), 1)
    assert "refers to a key held by a remote signer" in complaint(run("keys", "protect", "--home", node.root), 1)
    with pytest.raises(HomeError, match="is already a home"):
        move_key(home_with(short_path / "second", GENESIS, key_of(1)), Home(short_path / "signer"))


def test_a_permission_ends_by_itself(short_path: Path) -> None:
    _, signer, _ = moved_key(short_path, GENESIS, key_of(0))
    allowed = service.permissions(signer)
    assert tuple(Act) == (*ACTS, "decide")
    assert not allowed.allows(Act.BOND)
    assert run("signer", "allow", "bond", "unbond", "--home", signer.root).exit_code == 0
    assert [allowed.allows(act) for act in (Act.TRANSFER, Act.BOND, Act.UNBOND)] == [False, True, True]
    path = signer.root / "config" / "allowed.json"
    for text in (json.dumps({**json.loads(path.read_text()), "until_s": 1}), "", "[]", '{"acts": 5}'):
        path.write_text(text)
        assert not allowed.allows(Act.BOND)
