"""Queries and help texts start quickly, because they import no slow package that they do not need."""

import subprocess
import sys

import pytest
import trio

from bflnode.node.daemon import _started, _write_address_file
from bflnode.node.rpc import server
from tests.node.command_line import read
from tests.node.membership.invitations import test_joining
from tests.node.membership.invitations.test_joining import IDLE, approve, codes, invite, join
from tests.node.networks import eventually
from tests.node.nodes import by_command, opened, running
from tests.node.stored_homes import learning_home

founder = test_joining.founder
pytestmark = pytest.mark.slow

HEAVY = {
    *("numpy", "torch", "httpx", "trio", "pydantic", "rich", "nacl", "plyvel", "libp2p"),
    *("bflnode.consensus.chain", "bflnode.node.cli.training"),
}

HEAVIEST = {"numpy", "torch", "sklearn", "pydantic", "trio", "libp2p", "bflnode.consensus.chain.transaction"}

UNUSED_OFFLINE = {
    *("torch", "sklearn", "scipy", "pandas", "PIL", "trio", "asyncio", "libp2p", "httpx", "pydantic_settings"),
    *("bflnode.fl.recipes", "bflnode.fl.images", "bflnode.fl.loaders.datasets", "bflnode.node.workers.jobs"),
    *("bflnode.node.membership.founding.genesis", "bflnode.node.privacy.datasets.store", "bflnode.node.tasks.assembly"),
}
"""The chain's records and the settings model need numpy and pydantic, but none of these."""

EVERY_HELP = """
import contextlib, io, sys, click
from bflnode.node.cli.root import bflnode as root

def paths(command, *path):
    yield path
    for name, below in getattr(command, "commands", {}).items():
        yield from paths(below, *path, name)

def show(chosen):
    for path in chosen:
        with contextlib.redirect_stdout(io.StringIO()):
            root.main([*path, "--help"], standalone_mode=False)
    print(*sys.modules)

with_settings = [("testnet", name) for name in ("init", "run", "up")]
show(path for path in paths(root) if path not in with_settings)
show(with_settings)
"""

PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
from bflnode.node.cli.__main__ import main
main()
"""


def imported(*arguments, exit_code=0):
    """The modules that a command imports in a new interpreter."""
    done = subprocess.run(
        [sys.executable, "-P", "-c", PROGRAM, *arguments], capture_output=True, text=True, check=False
    )
    assert done.returncode == exit_code, done.stderr
    return {*done.stderr.splitlines()[-1].split()}


async def heavy_imports(node, *queries, heavy=HEAVY):
    """The heavy modules that each query imports. `{}` stands for the folder above the home."""
    found = {}
    async with trio.open_nursery() as nursery:
        _write_address_file(node.home, _started(node, await nursery.start(server.serve, node)))
        for query in queries:
            words = query.format(node.home.root.parent).split() + ["--home", node.home.root] * ("{}" not in query)
            modules = await trio.to_thread.run_sync(imported, *words)
            assert "bflnode.node.api.client" in modules
            found[query] = sorted(heavy & modules)
        nursery.cancel_scope.cancel()
    return {query: modules for query, modules in found.items() if modules}


async def test_queries_import_nothing_heavy(tmp_path):
    home = learning_home(tmp_path / "home")
    aggregate = read("tx", read("round", "1", "--home", home.root)["aggregate"], "--home", home.root)
    queries = ("status --full", "block latest", f"block {aggregate['height']}", "round latest", "round current")
    async with opened([home]) as [node]:
        assert await heavy_imports(node, *queries) == {}
        (tmp_path / "testnet.json").write_text('{"options": {}, "nodes": ["home"]}')
        queries = ("task show", "model", "rounds --home {}")
        assert await heavy_imports(node, *queries, heavy=HEAVIEST) == {}
        # The advice of a node without peers has account names, whose files pydantic reads.
        assert await heavy_imports(node, "testnet status {}", heavy={"numpy", "trio"}) == {}


def test_no_help_imports_more_than_the_settings_that_it_lists():
    done = subprocess.run([sys.executable, "-P", "-c", EVERY_HELP], capture_output=True, text=True, check=True)
    others, with_settings = ({*line.split()} for line in done.stdout.splitlines())

    assert (HEAVIEST | UNUSED_OFFLINE) & others == set()
    assert UNUSED_OFFLINE & with_settings == set()


def test_queries_of_a_stopped_node_import_nothing_that_trains_or_connects(tmp_path):
    home = learning_home(tmp_path / "home")
    aggregate = read("tx", read("round", "1", "--home", home.root)["aggregate"], "--home", home.root)
    unused = UNUSED_OFFLINE | {"bflnode.fl.tables", "bflnode.node.tasks.task_file"}

    for query in (f"block {aggregate['height']}", "round latest", "reward"):
        assert (query, unused & imported(*query.split(), "--home", home.root)) == (query, set())


def test_the_error_without_a_home_imports_nothing_heavy(tmp_path):
    assert HEAVY & imported("status", "--home", tmp_path / "absent", exit_code=1) == set()


async def test_status_imports_nothing_heavy_for_a_consortiums_past_decisions(founder):
    async with running([founder], **IDLE) as [node]:
        await join("south", await invite(node, "south"))
        assert "A decision needs your review" in (await by_command(node, "status")).stdout
        await approve(node, codes(founder)["south"])
        await eventually(lambda: not founder.may_have_pending_decisions())
        assert (founder.origin_file.exists(), len(list(founder.sent_decisions.glob("*.json")))) == (True, 1)
        assert await heavy_imports(node, "status") == {}
