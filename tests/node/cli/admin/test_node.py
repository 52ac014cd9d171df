"""Starting and stopping where no node comes up; with nodes that do: tests/node/cli/test_processes.py."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.node.cli import __main__
from bflnode.node.config.account_names import add_names
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.invitations.invitation import Invitation
from bflnode.node.support.formatting import SHORT_ID
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, run
from tests.node.stored_homes import home_with

HOLDER = """
import sys
from pathlib import Path
from bflnode.storage.home_lock import HomeLock
lock = HomeLock(Path(sys.argv[1]), is_node=sys.argv[2] == "node")
print("held", flush=True)
sys.stdin.read()
"""
"""Holds a home as a node does that isn't up yet, or as another command."""


@pytest.fixture
def home(tmp_path: Path) -> Home:
    harness = Harness(actors=1)
    return home_with(tmp_path / "home", harness.genesis, harness.keys[0])


@pytest.mark.parametrize(("who", "code"), [("node", 0), ("command", 3)])
def test_stop_ends_a_node_that_is_not_up_yet_and_no_other_command(
    home: Home, monkeypatch: pytest.MonkeyPatch, who: str, code: int
) -> None:
    monkeypatch.setattr("bflnode.node.queries.reader.PATIENCE_S", 0)
    command = [sys.executable, "-c", HOLDER, str(home.root), who]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "held\n"
        stopped = run("stop", "--home", home.root)
        assert stopped.exit_code == code, stopped.stderr
        assert str(process.pid) in stopped.output
        assert (process.poll() is None) is (who == "command")
        process.kill()


def test_a_log_that_cannot_be_written_is_named_with_what_to_do(home: Home) -> None:
    home.log_file.mkdir(parents=True)
    failed = complaint(run("start", "--background", "--home", home.root), 1)
    assert f"{home.log_file}: opening the node's log failed: Is a directory. Check the disk" in failed


def test_health_calls_accounts_by_their_names(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    account = account_text(home.load_account())
    add_names(home, {"east": account})
    answer = {"ready": False, "reasons": [f"Missing is {account[:SHORT_ID]} (33 %)"]}
    monkeypatch.setattr(
        "bflnode.node.queries.reader.find_running", lambda *_, **__: SimpleNamespace(rpc="http://127.0.0.1")
    )
    monkeypatch.setattr("bflnode.node.api.client.RpcClient.health", lambda _: answer)
    assert run("health", "--home", home.root).stdout == "Missing is east (33 %)\n"


def test_health_gives_each_remedy_once(home, monkeypatch):
    pairs = [("A failed", "mend it"), ("B failed", ""), ("C failed", "mend it")]
    findings = [{"text": text, "remedy": remedy} for text, remedy in pairs]
    reasons = ["A failed: mend it; it then resumes", "B failed", "C failed: mend it; it then resumes"]
    answer = {"ready": False, "reasons": reasons, "findings": findings, "warnings": findings}
    monkeypatch.setattr(
        "bflnode.node.queries.reader.find_running", lambda *_, **__: SimpleNamespace(rpc="http://127.0.0.1")
    )
    monkeypatch.setattr("bflnode.node.api.client.RpcClient.health", lambda _: answer)
    said = run("health", "--home", home.root)
    assert said.stdout.splitlines() == [reasons[0], "C failed (same remedy as above); it then resumes", "B failed"]
    warnings = ["warning: A failed: mend it", "warning: C failed (same remedy as above)", "warning: B failed"]
    assert said.stderr.splitlines()[:3] == warnings


def test_ctrl_c_while_the_program_loads_is_no_traceback(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    class Interrupted:
        @property
        def main(self) -> None:
            raise KeyboardInterrupt

    monkeypatch.setitem(sys.modules, "bflnode.node.cli.root", Interrupted())  # type: ignore[arg-type]  # for a module
    with pytest.raises(SystemExit, match="130"):
        __main__.main()
    assert capsys.readouterr().err == "bflnode: interrupted\n"


def test_joining_prints_a_line_before_it_reads_the_invitation(tmp_path: Path) -> None:
    result = run("start", "--join", "bfl1" + "a" * 400, "--home", tmp_path)
    assert "incomplete or was altered" in complaint(result, 1)
    assert result.stdout.startswith("Reading the invitation")


def test_a_repeated_join_keeps_the_stored_address(home: Home) -> None:
    invitation = Invitation(("/ip4/127.0.0.1/tcp/1",), home.load_genesis().chain_id, None, bytes(16)).to_text()
    home.log_file.mkdir(parents=True)  # ends the command before it starts a process
    start = ("start", "--background", "--address", "127.0.0.2", "--home", home.root)
    assert "without --join, changes the address" in run(*start, "--join", invitation).stderr
    assert load_configuration(home).p2p.external_host == ""
    run(*start)
    assert load_configuration(home).p2p.external_host == "127.0.0.2"


def test_a_listen_address_without_an_address_is_refused_and_not_ignored(home: Home) -> None:
    home.log_file.mkdir(parents=True)  # a command that goes on ends before it starts a process
    result = run("start", "--background", "--host", "127.0.0.2", "--home", home.root)
    assert result.exit_code == 2
    assert "--host is stored with an address: give --address or --join too" in result.stderr


def test_cancelling_a_task_accepts_yes(home: Home) -> None:
    cancel = ("task", "cancel", "0", "--home", home.root)
    assert run(*cancel, "--yes").output == run(*cancel).output
