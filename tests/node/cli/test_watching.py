"""Following the log and the chain of a real node, and the receipts of its transfers."""

import json
import signal
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from bflnode.consensus.chain.specification import MAX_PHASE_MS
from bflnode.consensus.codec.keys import account_text
from bflnode.node.queries.reader import LiveReader
from tests.consensus.harness import Harness
from tests.fork_server import forking
from tests.node.command_line import complaint, read, run
from tests.node.paying import paying_home
from tests.node.stored_homes import home_with
from tests.ready_python import ready_python
from tests.waiting import DEADLINE_S, eventually


@contextmanager
def started(home, name, *arguments, is_piped=False):
    """The command's process. Its output is in NAME.out and NAME.err beside the home."""
    command = [ready_python(), "-P", "-m", "bflnode.node.cli", *arguments, "--home", str(home.root)]
    with (
        (home.root.parent / f"{name}.out").open("w") as out,
        (home.root.parent / f"{name}.err").open("w") as err,
        subprocess.Popen(command, stdout=subprocess.PIPE if is_piped else out, stderr=err) as process,
    ):
        try:
            yield process
        finally:
            process.terminate()


@pytest.mark.slow
def test_following_survives_a_restart_and_ends_on_an_interrupt_or_a_closed_pipe(tmp_path):
    harness = Harness(actors=2, stakes=(10,), deadlines={"registration_ms": MAX_PHASE_MS}, balance=3_000_000)
    home = home_with(tmp_path / "home", harness.genesis, harness.keys[0])
    assert "no node runs" in complaint(run("chain", "--follow", "--home", home.root), 3)
    assert "has no log yet" in complaint(run("logs", "--home", home.root), 1)

    def text(name):
        return (tmp_path / name).read_text()

    def pay():
        return read("transfer", account_text(harness.account(1)), "0.1", "--home", home.root)["height"]

    def heights():
        return [json.loads(line)["height"] for line in text("chain.out").split("\n")[:-1]]

    with forking(), ExitStack() as followers:
        log = followers.enter_context(started(home, "log", "logs", "-f", "-n", "1000"))
        with started(home, "first", "start"):
            eventually("the node is up", lambda: "is up" in text("first.out"))
            first = pay()
            chain = followers.enter_context(started(home, "chain", "chain", "--follow", "--json"))
            eventually("the block is printed", lambda: first in heights())
        eventually("the loss is reported", lambda: "until it is back" in text("chain.err"))
        with started(home, "second", "start"):
            eventually("the node is up again", lambda: "is up" in text("second.out"))
            last = [pay(), pay()][-1]
            eventually("the new blocks are printed", lambda: last in heights())
            for arguments in (("chain", "-f", "--count", "1"), ("logs", "-f", "-n", "1")):
                with started(home, "piped", *arguments, is_piped=True) as piped:
                    assert piped.stdout.readline()
                    piped.stdout.close()
                    assert (piped.wait(DEADLINE_S), text("piped.err")) == (0, "")
        eventually("the whole log is printed", lambda: text("log.out") == home.log_file.read_text())
        for follower in (log, chain):
            follower.send_signal(signal.SIGINT)
            assert follower.wait(DEADLINE_S) == 130
    assert heights() == list(range(1, len(heights()) + 1))
    assert text("chain.err").splitlines()[-1] == "bflnode: interrupted"
    assert (text("log.out").count(" is up: "), text("log.out").count("SIGTERM: stopping")) == (2, 2)
    assert home.run.stat().st_mode & 0o077 == 0


@pytest.mark.slow
def test_receipts_name_amount_and_recipient_the_admission_pool_and_a_halt(tmp_path, monkeypatch):
    with paying_home(tmp_path, repeats=True) as home:
        monkeypatch.setenv("BFLNODE_HOME", str(home.root))
        pool = read("queue")["admission_pool"]
        done = run("transfer", "treasury", "0.5")
        assert done.stdout.startswith("transfer of 0.500000 tokens to treasury (")
        assert "They go to the admission pool" in done.stderr
        assert read("queue")["admission_pool"] == pool + 500_000
        assert [(entry["change"], entry["reason"]) for entry in read("tx", "list", "treasury")["entries"][:2]] == [
            (-500_000, "passed on to the admission pool"),
            (500_000, "transfer received"),
        ]

        halted = {**read("status"), "is_halted": True, "advice": "no quorum"}
        monkeypatch.setattr(LiveReader, "status", lambda _: halted)
        done = run("transfer", "node0", "--amount", "0.1", "--no-wait", "--json")
        assert (
            done.stderr == "The chain has halted: no quorum. No block can include the transaction until it continues\n"
        )
        assert (json.loads(done.stdout)["to"], json.loads(done.stdout)["amount"]) == (halted["account"], 100_000)


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("transfer south", "Missing option '--amount'"),
        ("transfer south 1 --amount 2", "Unexpected argument '1'"),
        ("transfer 1 south", "'south' is not an amount"),
        ("chain --follow --before 5", "leave out --before"),
    ],
)
def test_unclear_arguments_are_refused(line, fault):
    assert fault in complaint(run(*line.split()), 2)
