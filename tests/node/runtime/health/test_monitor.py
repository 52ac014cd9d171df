"""What running nodes find wrong with themselves: real nodes, of which some are stopped or copied."""

import json
import logging
import os
import re
import shutil
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.chain.specification import MAX_PHASE_MS
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import client_at
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.runtime.health import monitor as watch
from bflnode.node.runtime.health.findings import Cause, Finding
from bflnode.node.runtime.health.monitor import patience_s
from bflnode.node.runtime.node import Node
from bflnode.node.sync import block_sync
from tests.consensus.harness import Harness
from tests.e2e import network as processes
from tests.fork_server import fork_node, fork_server
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until
from tests.node.stored_homes import home_with

HEARTBEAT_MS = 300


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A block is late after the first round, and the log hears of it at once."""
    monkeypatch.setattr(watch, "MIN_PATIENCE_S", 1.0)
    monkeypatch.setattr(watch, "PATIENCE_ROUNDS", 1)
    monkeypatch.setattr(watch, "SURE_S", 0.5)
    monkeypatch.setattr(watch, "LOOK_S", 0.1)


def validators(folder: Path, heartbeat_ms: int = HEARTBEAT_MS) -> list[Home]:
    """Homes of four validators with equal stake, on a chain without work but for its heartbeat."""
    parameters = {"heartbeat_ms": heartbeat_ms, "clock_tolerance_ms": 60_000, "jail_ms": 600_000}
    harness = Harness(deadlines={"registration_ms": MAX_PHASE_MS}, parameters=parameters)
    return [home_with(folder / f"home{actor}", harness.genesis, harness.keys[actor]) for actor in harness.validators]


@asynccontextmanager
async def joining(homes: Sequence[Home], others: Sequence[Node] = ()) -> AsyncIterator[list[Node]]:
    """Run nodes that are connected with each other and with those that run."""
    async with AsyncExitStack() as stack:
        nodes: list[Node] = []
        for home in homes:
            addresses = tuple(other.network.addresses[0] for other in (*others, *nodes))
            nodes += await stack.enter_async_context(running([home], p2p={"port": 0, "persistent_peers": addresses}))
        yield nodes


def found(node: Node, cause: Cause) -> Finding | None:
    return next((finding for finding in node.watch.look() if finding.cause is cause), None)


def test_a_block_has_the_time_of_three_rounds() -> None:
    assert patience_s(default_parameters()) == 12.0


@pytest.mark.usefixtures("impatient")
@pytest.mark.slow
async def test_a_chain_that_lacks_half_of_its_validators_says_who_is_away_and_goes_on_when_they_are_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, watch.__name__)
    homes = validators(tmp_path)
    async with joining(homes[:1]) as [node]:
        async with joining(homes[1:], [node]) as others:
            await until(node, lambda: node.chain.height >= 3)
            names = sorted(other.key.account.hex()[:12] for other in others)
        await eventually(lambda: found(node, Cause.NO_QUORUM) is not None)
        methods = RpcMethods(node, "")
        health = await methods.health()
        assert health["ready"] is False
        first, second = (re.sub(r"\d+ s\b", "", str(one)) for one in (health["reasons"], methods.unready_reasons()))
        assert first == second  # but for the seconds that have passed
        [finding] = [finding for finding in health["findings"] if finding["cause"] == "no-quorum"]
        assert finding["whose"] == f"this machine, or the operators of {names[0]}, {names[1]} and {names[2]}"
        assert all(f"{name} (25 %, away, last seen" in finding["text"] for name in names)
        assert finding["text"] in methods.summary()["advice"]
        for verb, exit_code in (("health", 5), ("doctor", 1), ("status", 0)):
            said = await by_command(node, verb)
            assert said.exit_code == exit_code, said.output
            assert "validators with 25 % of the stake are voting, and more than two thirds are needed" in said.output
            assert "the chain resumes automatically once enough validators vote" in said.output
            assert all(name in said.output for name in names)
        await eventually(lambda: "more than two thirds are needed" in caplog.text)
        halted_at = node.chain.height
        async with joining(homes[1:3], [node]):
            await until(node, lambda: node.chain.height > halted_at + 1)
            await eventually(lambda: "the chain has resumed, after" in caplog.text)
            await eventually(lambda: methods.unready_reasons() == [])


@pytest.mark.usefixtures("impatient")
@pytest.mark.slow
async def test_a_wrong_clock_is_told_to_whose_it_is_until_it_is_right_again(tmp_path: Path) -> None:
    *homes, fast = validators(tmp_path)
    async with joining(homes) as nodes:
        peers = [node.network.addresses[0] for node in nodes]
        settings = fast.configuration_file.read_text()
        fast.configuration_file.write_text(settings.replace("[p2p]", f"[p2p]\npersistent_peers = {json.dumps(peers)}"))
        process = fork_node(fork_server().client, fast, "tests.node.diagnosis.fast_clock:main")
        await eventually(fast.address_file.exists)
        with client_at(fast, json.loads(fast.address_file.read_text())["rpc"]) as client:

            def clocks() -> list[str]:
                return [text for text in client.call("health")["reasons"] if "clock" in text]

            [said] = await trio.to_thread.run_sync(processes.eventually, "its clock is ahead", lambda: clocks() or None)
            assert "this machine's clock is 60.0 min ahead of the clocks of" in said
            assert [found(node, Cause.OWN_CLOCK) for node in nodes] == [None] * 3
            os.kill(process.process_id, signal.SIGUSR1)
            await trio.to_thread.run_sync(processes.eventually, "its clock is right again", lambda: not clocks())
        os.kill(process.process_id, signal.SIGTERM)


async def test_clocks_are_asked_for_ever_more_seldom_while_something_is_odd(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    looks = watch.HealthMonitor(None)
    monkeypatch.setattr(looks, "_may_clocks_differ", lambda _: True)
    asked = []
    for second in range(280):
        asked += [second] * looks._is_time_to_ask(None)
        await trio.sleep(1)
    assert asked == [0, 10, 30, 60, 100, 150, 210, 270]


@pytest.mark.usefixtures("impatient")
@pytest.mark.slow
async def test_a_chain_without_work_is_well_until_its_heartbeat_is_over(tmp_path: Path) -> None:
    homes = validators(tmp_path, heartbeat_ms=86_400_000)
    async with joining(homes) as nodes:
        await eventually(lambda: all(len(node.peers.all()) == 3 for node in nodes))
        await eventually(lambda: all(node.chain.height == 1 for node in nodes))
        for _ in range(30):
            await trio.sleep(0.1)
            assert [found(node, cause) for node in nodes for cause in (Cause.NO_QUORUM, Cause.STANDSTILL)] == [None] * 8
        assert nodes[0].chain.height == 1


@pytest.mark.usefixtures("impatient")
@pytest.mark.slow
async def test_a_copied_home_follows_the_chain_beside_its_original_and_says_why_it_casts_no_vote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Peers take it for its original, whose peer id it has, and push votes and blocks to that one."""
    monkeypatch.setattr(block_sync, "QUIET_S", 1.0)
    monkeypatch.setattr(block_sync, "ASK_S", 0.2)
    homes = validators(tmp_path)
    async with joining(homes) as nodes:
        await until(nodes[0], lambda: nodes[0].chain.height >= 3)
        shutil.copytree(homes[3].root, tmp_path / "copy", ignore=shutil.ignore_patterns("run"))
        # A commit may lack the original's signature, but not several in a row.
        ahead = nodes[0].chain.height + 5
        await until(nodes[0], lambda: nodes[0].chain.height >= ahead)
        async with joining([Home(tmp_path / "copy")], nodes[:3]) as [copy]:
            assert copy.network.peer_id == nodes[3].network.peer_id
            for _ in range(3):
                ahead = nodes[0].chain.height + 3
                await until(copy, lambda ahead=ahead: copy.chain.height >= ahead)  # type: ignore[misc]  # a default binds the loop's value
            await eventually(lambda: found(copy, Cause.NO_VOTE) is not None)
            assert "another process signs with this key" in str(found(copy, Cause.NO_VOTE))
            assert found(nodes[3], Cause.NO_VOTE) is None


@pytest.mark.usefixtures("impatient")
async def test_the_log_says_once_what_begins_and_once_what_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A standstill whose cause changes while validators come back is one standstill."""
    caplog.set_level(logging.INFO, watch.__name__)
    monkeypatch.setattr(watch, "SURE_S", 0.0)
    async with joining(validators(tmp_path, heartbeat_ms=86_400_000)[:1]) as [node]:
        caplog.clear()
        monkeypatch.setattr(node.watch, "_names", lambda: {"a": node.key.account.hex()})
        away = Finding(Cause.NO_QUORUM, "a", f"{node.key.account.hex()[:12]} is away")
        unknown = Finding(Cause.STANDSTILL, "nobody", "no idea")
        for findings in ((away,), (away,), (unknown,), (away,), (), (), (away,)):
            node.watch._tell(findings)
        said = [text.partition(", after")[0] for text in caplog.messages if "peer" not in text]
        assert said == ["a is away", "no idea", "the chain has resumed", "a is away"]


@pytest.mark.slow
async def test_all_commands_report_a_lost_quorum_before_a_block_is_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "MIN_PATIENCE_S", 1e6)
    monkeypatch.setattr("bflnode.node.diagnosis.doctor.machine_checks", lambda _: [])  # which take seconds
    homes = validators(tmp_path)
    async with joining(homes[:2]) as [node, other]:
        async with joining(homes[2:3], [node, other]):
            await until(node, lambda: node.chain.height >= 1)
            assert found(node, Cause.NO_QUORUM) is None
        await eventually(lambda: len(node.peers.all()) == len(other.peers.all()) == 1)
        await eventually(lambda: found(node, Cause.NO_QUORUM))
        for verb, exit_code in (("health", 5), ("status", 0), ("doctor", 1), ("members", 0)):
            said = await by_command(node, verb)
            assert said.exit_code == exit_code, said.output
            assert "this node sees no quorum: validators with 50 % of the stake" in said.output
        async with joining(homes[3:], [other]):
            await eventually(lambda: found(node, Cause.NO_QUORUM) is None)
