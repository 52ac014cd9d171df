"""A home at which a release's program has paid for tasks, and whose node and chain have been updated since."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import load_testnet
from tests.fork_server import fork_launcher
from tests.node.command_line import run

from .conftest import launchers
from .shared_releases import preloaded_release


@contextmanager
def paid_by_release(commit: str, folder: Path, program: Path, arguments: Sequence[object] = ()) -> Iterator[Home]:
    """Like `paying_home`, after the release has made the testnet and has run `program HOME ARGUMENTS` on it."""
    old = preloaded_release(commit)
    with launchers() as launch:
        starting = launch(folder, old)
        old.cli("testnet", "init", "-v", 1, "-o", folder, "--samples", 200)
        testnet = load_testnet(folder)
        (home,) = testnet.homes
        change_settings(home, {"training": {"enabled": False}})
        starting.wait()
        try:
            old.cli("testnet", "up", folder)
            grant = "--grant", account_text(home.load_account()), 100
            old.cli("decision", "draft", "--retire-admission", *grant, "--send", "--home", home.root)
            old.python(program, home.root, *arguments)
        finally:
            processes.down(testnet)
    fork_launcher(testnet.run)
    try:
        started = run("testnet", "up", folder)
        assert started.exit_code == 0, started.output
        yield home
    finally:
        processes.down(testnet)
