"""Real commands on a chain that is damaged, partly written, or intact behind a failing system call."""

import errno
import os
import shutil
import subprocess
import sys

import plyvel
import pytest

from bflnode.consensus.chain.specification import MAX_PHASE_MS
from bflnode.consensus.codec.keys import account_text
from bflnode.node.chain.recovery import open_chain
from bflnode.node.config.home import Home
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import CorruptStore
from bflnode.storage.signer_wal import read_log
from tests.consensus.harness import Harness
from tests.fork_server import forking
from tests.node.cli.test_processes import bflnode
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_with, learning_home
from tests.waiting import DEADLINE_S

FAILING_CALL = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int fails(int descriptor) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, path, sizeof path - 1) < 0 || !strstr(path, getenv("FAILING_FILE"))) return 0;
    errno = atoi(getenv("FAILING_ERRNO"));
    return 1;
}
#define MAP(name) void *name(void *at, size_t size, int mode, int flags, int descriptor, off_t offset) { \
    if (descriptor >= 0 && fails(descriptor)) return (void *)-1; \
    return ((typeof(&name))dlsym(RTLD_NEXT, #name))(at, size, mode, flags, descriptor, offset); }
#define CONTROL(name) int name(int descriptor, int command, void *argument) { \
    if (command == 6 /* F_SETLK */ && fails(descriptor)) return -1; \
    return ((typeof(&name))dlsym(RTLD_NEXT, #name))(descriptor, command, argument); }
MAP(mmap) MAP(mmap64) CONTROL(fcntl) CONTROL(fcntl64)
"""
"""Preloaded, it makes mapping or locking one file fail."""


@pytest.fixture(scope="module")
def learned(tmp_path_factory):
    home = learning_home(tmp_path_factory.mktemp("learned") / "home", rounds=3)
    ChainStore.open(home.chain).close()  # moves the log into a table
    return home


def copied(home, folder):
    return Home(shutil.copytree(home.root, folder / "copy", ignore=shutil.ignore_patterns("*.sock")))


def test_damage_in_the_last_data_block_fails_the_check_and_the_start(learned, tmp_path):
    home = copied(learned, tmp_path)
    (table,) = home.chain.glob("*.ldb")
    with plyvel.DB(str(home.chain)) as database:
        last = next(database.iterator(reverse=True, include_value=False))
    content = bytearray(table.read_bytes())
    content[content.rindex(last[8:24])] ^= 1
    table.write_bytes(content)

    assert "checksum mismatch" in complaint(run("chain", "check", "--home", home.root), 4)
    open_chain(home, home.load_account()).close()
    assert home.chain.with_name("chain.damaged-1").exists()


@pytest.fixture(scope="module")
def failing_call(tmp_path_factory):
    if sys.platform != "linux" or shutil.which("cc") is None:
        pytest.skip("needs Linux and a C compiler")
    library = tmp_path_factory.mktemp("preload") / "failing.so"
    command = ["cc", "-shared", "-fPIC", "-x", "c", "-", "-o", library, "-ldl"]
    subprocess.run(command, input=FAILING_CALL, text=True, check=True)
    return library


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "number", "remedy"),
    [
        ("chain/LOCK", errno.ENOLCK, "gave no lock"),
        (".ldb", errno.ENOMEM, "Free some memory"),
        (".ldb", errno.EINVAL, "Check the disk"),
    ],
)
def test_a_failing_system_call_moves_no_chain_aside(learned, tmp_path, failing_call, *, file, number, remedy):
    home = copied(learned, tmp_path)
    failing = {"LD_PRELOAD": str(failing_call), "FAILING_FILE": file, "FAILING_ERRNO": str(number)}
    command = [sys.executable, "-P", "-m", "bflnode.node.cli", "start", "--home", home.root]

    done = subprocess.run(
        command, env=os.environ | failing, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )

    assert (done.returncode, os.strerror(number) in done.stderr, remedy in done.stderr) == (1, True, True), done.stderr
    assert list(home.chain.parent.glob("chain.damaged-*")) == []
    assert read("chain", "check", "--home", home.root)["height"] == 16


def transfer(home, harness, times=1):
    """Start the node, send tokens and stop; returns the height of the last transfer."""
    command = ("transfer", "--to", account_text(harness.account(1)), "--amount", "0.25", "--home", home.root)
    with forking():
        started = bflnode(home, "start", "--background")
        assert started.returncode == 0, started.stderr
        try:
            return max(read(*command)["height"] for _ in range(times))
        finally:
            run("stop", "--home", home.root)


@pytest.fixture(scope="module")
def sole_validator(tmp_path_factory):
    """Its stopped home, whose log has the last two blocks, and the network's keys."""
    harness = Harness(actors=2, stakes=(10,), deadlines={"registration_ms": MAX_PHASE_MS}, balance=3_000_000)
    home = home_with(tmp_path_factory.mktemp("sole") / "home", harness.genesis, harness.keys[0])
    transfer(home, harness, times=2)
    return home, harness


def end_in_zeros(home, start):
    (log,) = home.chain.glob("*.log")
    content = log.read_bytes()
    log.write_bytes(content[:start].ljust(len(content), b"\0"))


def blocks_of(home, folder):
    with ChainStore.open(copied(home, folder).chain) as store:
        return list(store.blocks(1, store.tip().height + 1))


@pytest.mark.slow
def test_a_sole_validator_decides_the_same_block_again_after_a_write_that_ends_in_zeros(sole_validator, tmp_path):
    home, before = copied(sole_validator[0], tmp_path), blocks_of(sole_validator[0], tmp_path / "before")
    end_in_zeros(home, -100)

    assert transfer(home, sole_validator[1]) > len(before)

    assert blocks_of(home, tmp_path / "after")[: len(before)] == before
    assert f"block {len(before)} was only partly written" in (home.root / "run" / "node.log").read_text()
    assert read("chain", "verify", "--home", home.root)["is_valid"] is True


@pytest.mark.slow
@pytest.mark.parametrize("doubt", ["two blocks", "no precommit", "other damage"])
def test_no_write_is_dropped_unless_the_signer_wal_has_all_that_it_held(sole_validator, tmp_path, doubt):
    home, blocks = copied(sole_validator[0], tmp_path), blocks_of(sole_validator[0], tmp_path / "before")
    (log,) = home.chain.glob("*.log")
    earlier = log.read_bytes().index(blocks[-2].encoded[:200])
    end_in_zeros(home, earlier if doubt == "two blocks" else -100)
    if doubt == "no precommit":
        os.truncate(home.signer_wal, [end for _, end in read_log(home.signer_wal.read_bytes())][-2])
    if doubt == "other damage":
        with log.open("r+b") as file:
            file.seek(earlier)
            file.write(b"damaged")
    content = log.read_bytes()

    with pytest.raises(CorruptStore, match="only validator"):
        open_chain(home, home.load_account())

    assert log.read_bytes() == content
