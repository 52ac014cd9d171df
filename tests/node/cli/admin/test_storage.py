"""The verbs `chain export`, `import`, `prune`, `rollback`, `check`, `model pin` and `unpin` as a person has them."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import plyvel
import pytest

from bflnode.consensus.state.tables import ACCOUNTS, Account
from bflnode.node.config.home import Home
from bflnode.storage.home_lock import HomeLock
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of, learning_home

BLOCKS = 16
"""Of three learning rounds."""

MOUNTING = ["unshare", "--map-root-user", "--mount", "--"]
"""Runs a command that may mount what nobody else sees."""

PRUNE_ON_A_FULL_DISK = """
set -e
mount -t tmpfs -o size=4m tmpfs "$1"
cp -r "$2" "$1/home"
cat /dev/zero > "$1/other" 2>/dev/null || true
if echo more > "$1/more"; then exit 9; fi 2>/dev/null
"$3" -P -m bflnode.node.cli health --home "$1/home" || test $? = 3
"$3" -P -m bflnode.node.cli chain prune --keep-rounds 1 --home "$1/home"
"$3" -P -m bflnode.node.cli chain check --home "$1/home"
"""


@pytest.fixture(scope="module")
def learned(tmp_path_factory: pytest.TempPathFactory) -> Home:
    """A stopped home with three learning rounds; tests that change something work on copies."""
    return learning_home(tmp_path_factory.mktemp("learned") / "home", rounds=3)


@pytest.fixture
def home(learned: Home, tmp_path: Path) -> Home:
    return Home(Path(shutil.copytree(learned.root, tmp_path / "home")))


@pytest.fixture
def fresh(learned: Home, tmp_path: Path) -> Home:
    """A home of the same network without a chain."""
    shutil.copytree(learned.root / "config", tmp_path / "fresh" / "config")
    return Home(tmp_path / "fresh")


def test_a_chain_is_exported_and_imported(learned: Home, fresh: Home, tmp_path: Path) -> None:
    archive = tmp_path / "all.chain"
    done = read("chain", "export", archive, "--home", learned.root)
    assert {**done, "seconds": 0} == {
        "file": str(archive),
        "chain_id": done["chain_id"],
        "first": 1,
        "last": BLOCKS,
        "blocks": BLOCKS,
        "seconds": 0,
    }
    assert "already exists" in complaint(run("chain", "export", archive, "--home", learned.root), 1)
    assert run("chain", "export", archive, "--force", "--home", learned.root).exit_code == 0
    result = run("chain", "import", archive, "--home", fresh.root)
    assert result.stdout.startswith(f"imported up to block {BLOCKS}: {BLOCKS} blocks in ")
    assert "blocks/s; 0 already stored" in result.stdout
    heads = [read("chain", "head", "--home", root) for root in (learned.root, fresh.root)]
    assert heads[0] == heads[1]
    again = read("chain", "import", archive, "--home", fresh.root)
    assert {**again, "seconds": 0} == {"before": BLOCKS, "after": BLOCKS, "known": BLOCKS, "appended": 0, "seconds": 0}


def test_a_part_goes_through_standard_streams(learned: Home, fresh: Home) -> None:
    exported = run("chain", "export", "-", "--to", 5, "--home", learned.root)
    assert exported.exit_code == 0
    assert exported.stderr.startswith("exported blocks 1 to 5: 5 blocks in")
    imported = run("chain", "import", "-", "--home", fresh.root, typed=exported.stdout_bytes)
    assert imported.exit_code == 0, imported.output
    assert read("chain", "head", "--home", fresh.root)["height"] == 5
    torn = run("chain", "import", "-", "--home", fresh.root, typed=exported.stdout_bytes[:-1])
    assert "standard input: it is truncated: the commit of block 5 begins at byte" in complaint(torn, 1)


def test_a_file_that_can_not_be_imported_is_one_line(learned: Home, fresh: Home, tmp_path: Path) -> None:
    assert "not a chain archive" in complaint(run("chain", "import", learned.genesis_file, "--home", fresh.root), 1)
    missing = tmp_path / "nowhere.chain"
    assert "nowhere.chain: opening the archive failed" in complaint(
        run("chain", "import", missing, "--home", fresh.root), 1
    )
    archive = tmp_path / "all.chain"
    run("chain", "export", archive, "--home", learned.root)
    data = bytearray(archive.read_bytes())
    data[len(data) // 2] ^= 1
    archive.write_bytes(data)
    assert "all.chain: " in complaint(run("chain", "import", archive, "--home", fresh.root), 4)
    archive.write_bytes(bytes(data) + b"more")


def test_every_verb_wants_a_stopped_node(home: Home, tmp_path: Path) -> None:
    verbs: list[list[object]] = [
        ["export", tmp_path / "x.chain"],
        ["import", home.genesis_file],
        ["prune"],
        ["rollback", "--yes"],
        ["check"],
    ]
    with HomeLock(home.root):
        for verb in verbs:
            assert "stop it with `bflnode stop --home " in complaint(run("chain", *verb, "--home", home.root), 1)
    for verb in verbs:
        assert "is not the home of a node" in complaint(run("chain", *verb, "--home", tmp_path / "nowhere"), 1)


def test_old_models_are_pruned_and_verification_says_from_when_on_it_could(home: Home) -> None:
    by_default = read("chain", "prune", "--home", home.root)
    assert (by_default["keep_rounds"], by_default["models"]) == (50, [])
    dry = read("chain", "prune", "--keep-rounds", 1, "--dry-run", "--home", home.root)
    assert (dry["is_dry_run"], len(dry["models"]), dry["size_bytes"], dry["journal_entries"]) == (True, 9, 9 * 5192, 0)
    assert list(dry["kept_from"].values()) == [3]
    assert read("chain", "check", "--home", home.root)["models"] == 18
    result = run("chain", "prune", "--keep-rounds", 1, "--home", home.root)
    assert result.stdout == "removed 9 models and sample files, 45.6 KiB, and 0 journal entries\n"
    verified = run("chain", "verify", "--reexecute", "--home", home.root)
    assert verified.exit_code == 0
    assert "1 of 3 learning rounds recomputed; models of older rounds are no longer stored, complete from round 3" in (
        verified.stdout
    )
    assert verified.stdout.endswith("the chain is valid, but 2 of 3 learning rounds remain unchecked\n")


@pytest.mark.slow
def test_a_full_disk_is_named_and_old_models_are_pruned_on_it(learned: Home, tmp_path: Path) -> None:
    if subprocess.run([*MOUNTING, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("this machine lets nobody but root mount a small disk")
    disk = tmp_path / "disk"
    disk.mkdir()
    command = [*MOUNTING, "bash", "-c", PRUNE_ON_A_FULL_DISK, "-", disk, learned.root, sys.executable]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("removed 9 models and sample files, 45.6 KiB, and 0 journal entries\n")
    assert f"1 to {BLOCKS}, complete and linked" in done.stdout
    assert "only 0 MB of disk are free there; free some space (`bflnode chain prune --home" in done.stderr


def test_a_node_that_never_ran_has_nothing_to_prune(fresh: Home) -> None:
    pruned = run("chain", "prune", "--home", fresh.root)
    assert pruned.exit_code == 0
    assert pruned.stdout == "removed 0 models and sample files, 0 bytes, and 0 journal entries\n"


def test_settings_decide_what_is_pruned(home: Home) -> None:
    with home.configuration_file.open("a") as file:
        file.write("\n[storage]\nkeep_rounds = 0\n")
    assert "keeps everything" in run("chain", "prune", "--home", home.root).stdout
    home.configuration_file.write_text(
        home.configuration_file.read_text().replace("keep_rounds = 0", "keep_rounds = 2")
    )
    assert len(read("chain", "prune", "--home", home.root)["models"]) == 3


def test_a_pinned_model_is_not_pruned(home: Home) -> None:
    oldest = read("chain", "prune", "--keep-rounds", 1, "--dry-run", "--home", home.root)["models"][0]
    assert read("model", "pin", oldest[:8], "--home", home.root) == {
        "id": oldest,
        "is_pinned": True,
        "is_changed": True,
    }
    assert read("model", "pin", "--home", home.root) == {"pinned": [oldest]}
    assert run("model", "pin", oldest, "--home", home.root).stdout == f"{oldest} is pinned, as before\n"
    left = read("chain", "prune", "--keep-rounds", 1, "--home", home.root)["models"]
    assert (oldest in left, len(left)) == (False, 8)
    assert read("model", "unpin", oldest[:8], "--home", home.root)["is_changed"] is True
    assert read("chain", "prune", "--keep-rounds", 1, "--home", home.root)["models"] == [oldest]
    assert "no pinned model begins with" in complaint(run("model", "unpin", oldest, "--home", home.root), 1)
    assert complaint(run("model", "pin", "12", "--home", home.root), 1)


def test_blocks_are_taken_off_and_come_back(learned: Home, home: Home, tmp_path: Path) -> None:
    log = home.signer_wal
    log.write_bytes(b"what this key has signed")
    done = read("chain", "rollback", "--yes", "--home", home.root)
    assert (done["before"], done["after"]) == (BLOCKS, BLOCKS - 1)
    assert read("chain", "rollback", "--to", 7, "--yes", "--home", home.root)["after"] == 7
    assert read("chain", "head", "--home", home.root)["state_root"]
    assert read("chain", "verify", "--home", home.root)["verified"] == 7
    assert log.read_bytes() == b"what this key has signed"
    archive = tmp_path / "all.chain"
    run("chain", "export", archive, "--home", learned.root)
    assert read("chain", "import", archive, "--home", home.root)["appended"] == BLOCKS - 7
    assert read("chain", "verify", "--reexecute", "--home", home.root)["is_valid"] is True


@pytest.mark.parametrize("stakes", [(10,), (10,) * 4])
def test_the_commands_that_rollbacks_print_restore_every_block(tmp_path: Path, stakes: tuple[int, ...]) -> None:
    harness = Harness(actors=4, stakes=stakes, specifications=())
    for _ in range(6):
        harness.block()
    home = home_of(tmp_path / "my home", harness)
    head = read("chain", "head", "--home", home.root)
    assert Path(read("chain", "rollback", "--to", 4, "--yes", "--home", home.root)["archive"]).is_file()
    said = run("chain", "rollback", "--to", 0, "--yes", "--home", home.root).stdout
    assert ("the only validator" in said) == (len(stakes) == 1)
    for command in re.findall(r"`bflnode (.+?)`", said):
        assert run(*shlex.split(command)).exit_code == 0
    assert read("chain", "head", "--home", home.root) == head


def test_a_rollback_that_cannot_save_its_blocks_removes_none(home: Home) -> None:
    home.chain.with_name("chain.rolled-back").touch()
    assert "saving the blocks" in complaint(run("chain", "rollback", "--yes", "--home", home.root), 1)
    assert read("chain", "head", "--home", home.root)["height"] == BLOCKS


def test_a_rollback_asks_first_and_knows_where_the_chain_ends(home: Home) -> None:
    assert "cannot prompt without a terminal: give --yes" in complaint(run("chain", "rollback", "--home", home.root), 2)
    beyond = run("chain", "rollback", "--to", 99, "--yes", "--home", home.root)
    assert "ends with block 16: --to 99 is beyond it" in complaint(beyond, 1)
    assert read("chain", "head", "--home", home.root)["height"] == BLOCKS


def test_a_broken_state_is_found_and_computed_again(home: Home) -> None:
    database = plyvel.DB(str(home.chain))
    key = next(key for key, _ in database.iterator(prefix=b"s" + ACCOUNTS.prefix))
    database.put(key, Account(123_456, 0).to_bytes())
    database.close()
    assert "the stored state has the root" in complaint(run("chain", "check", "--home", home.root), 4)
    assert complaint(run("status", "--home", home.root), 1)
    repaired = read("chain", "rollback", "--to", BLOCKS, "--yes", "--home", home.root)
    assert (repaired["before"], repaired["after"]) == (BLOCKS, BLOCKS)
    assert read("chain", "verify", "--home", home.root)["is_valid"] is True


def test_a_sound_home_passes_the_check_and_a_changed_model_does_not(home: Home) -> None:
    done = read("chain", "check", "--models", "--home", home.root)
    assert {**done, "seconds": 0} == {
        "height": BLOCKS,
        "base": 0,
        "models": 18,
        "models_checked": True,
        "corrupt_models": [],
        "missing_results": [],
        "seconds": 0,
    }
    assert "1 to 16, complete and linked" in run("chain", "check", "--home", home.root).stdout
    model = next(home.blobs.glob("[0-9a-f][0-9a-f]/*"))
    model.write_bytes(b"")  # as a power cut may leave it
    assert read("chain", "check", "--models", "--home", home.root)["corrupt_models"] == []
    model.write_bytes(b"something else")
    changed = run("chain", "check", "--models", "--home", home.root)
    assert "1 models were corrupt or truncated" in complaint(changed, 4)
    assert model.name in changed.stdout or not model.exists()
    database = plyvel.DB(str(home.chain))
    database.delete(b"c" + (3).to_bytes(8))
    database.close()
    assert "commit 3 should follow, but 4 does" in complaint(run("chain", "check", "--home", home.root), 4)
