"""No query creates a chain store, and none vouches for a chain that is missing or has no blocks."""

import shutil
from pathlib import Path

import pytest

from bflnode.node.chain.recovery import open_chain
from bflnode.node.chain.stored import LostChainError
from bflnode.node.config.home import Home
from bflnode.node.diagnosis.doctor import inspect_node
from bflnode.node.diagnosis.stored_copies import stored_copy_checks
from bflnode.storage.signer_wal import SignerWal
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, read, run
from tests.node.nodes import small_network
from tests.node.stored_homes import home_of, home_with

BLOCKS = 3
CHECKS = ("chain verify", "chain check", "reward audit", "chain export out.chain", "chain rollback --yes")
OTHERS = ("status", "chain head", "snapshot list", "snapshot create", "chain prune")


@pytest.fixture(scope="module")
def harness() -> Harness:
    made = Harness(actors=4, specifications=())
    for _ in range(BLOCKS):
        made.block()
    return made


@pytest.fixture
def home(harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    """The home of a validator that has run."""
    monkeypatch.chdir(tmp_path)
    made = home_of(tmp_path / "home", harness)
    with SignerWal(made.signer_wal, harness.keys[0], harness.genesis.chain_id) as wal:
        wal.abstain(BLOCKS)
    return made


def unmount(home: Home, folder: str, leaves: str) -> Path:
    path = home.root / folder
    path.rename("other-disk")
    if leaves == "folder":
        path.mkdir()
    elif leaves == "link":
        path.symlink_to("nowhere")
    return path


def verdicts(home: Home) -> list[tuple[str, str]]:
    return [(check.name, check.verdict.value) for check in stored_copy_checks(inspect_node(home, None))]


UNMOUNTED = [(folder, leaves) for folder in ("data/chain", "data") for leaves in ("folder", "link")]


@pytest.mark.parametrize(("folder", "leaves"), [*UNMOUNTED, ("data/chain", "nothing")])
def test_every_command_says_that_the_chain_is_missing_and_writes_none(home: Home, folder: str, leaves: str) -> None:
    path = unmount(home, folder, leaves)
    cause = "is a broken link" if leaves == "link" else "the chain is missing"
    for command in (*CHECKS, *OTHERS):
        assert cause in complaint(run(*command.split(), "--home", home.root), 1), command
    assert leaves == "link" or verdicts(home) == [("stored-chain", "failed")]  # no settings load beside a broken link
    assert (path.exists(), list(path.glob("*"))) == (leaves == "folder", [])


@pytest.mark.parametrize(("folder", "leaves"), UNMOUNTED)
def test_a_node_starts_without_its_disk_only_once_the_advice_is_followed(home: Home, folder: str, leaves: str) -> None:
    path = unmount(home, folder, leaves)
    with pytest.raises(LostChainError, match=f"Mount its disk.*remove the (empty )?{leaves}"):
        open_chain(home, home.load_account())
    path.rmdir() if leaves == "folder" else path.unlink()
    with open_chain(home, home.load_account()) as store:
        assert store.tip().height == 0


def test_a_lost_chain_is_imported_from_an_archive(home: Home) -> None:
    read("chain", "export", "all.chain", "--home", home.root)
    assert verdicts(home) == []
    shutil.rmtree(home.chain)
    assert read("chain", "import", "all.chain", "--home", home.root)["after"] == BLOCKS


def test_a_chain_that_is_being_fetched_again_is_not_vouched_for(home: Home, caplog: pytest.LogCaptureFixture) -> None:
    shutil.rmtree(home.chain)
    open_chain(home, home.load_account()).close()
    assert "is missing, although this node has run" in caplog.text
    for command in CHECKS:
        assert "no block" in complaint(run(*command.split(), "--home", home.root), 1), command
    assert verdicts(home) == [("stored-chain", "warning")]


def test_a_home_that_was_rebuilt_from_its_key_has_lost_no_chain(tmp_path: Path) -> None:
    [home] = small_network(tmp_path).homes
    place = ("--home", tmp_path / "rebuilt")
    peer = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
    read("init", "--genesis", home.genesis_file, "--account-key", home.account_key_file, "--peer", peer, *place)
    rebuilt = Home(tmp_path / "rebuilt")
    assert rebuilt.signer_wal.exists()
    assert read("status", *place)["height"] == 0
    read("data", "list", *place)

    SignerWal(
        rebuilt.signer_wal, rebuilt.load_account_key(), home.load_genesis().chain_id
    ).close()  # as a follower does
    assert "although this node has run" in complaint(run("status", *place), 1)


def test_a_new_home_answers_from_its_genesis_and_gets_no_store(harness: Harness, tmp_path: Path) -> None:
    home = home_with(tmp_path, harness.genesis, harness.keys[0])
    assert read("status", "--home", home.root)["height"] == 0
    assert read("snapshot", "list", "--home", home.root) == []
    assert f"{home.chain}: this home has no blocks" in complaint(run("chain", "verify", "--home", home.root), 1)
    assert (verdicts(home), home.chain.exists()) == ([], False)
