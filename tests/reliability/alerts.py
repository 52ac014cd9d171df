"""Causes the failure behind each Prometheus alert on real nodes, and has promtool evaluate their scraped metrics.

A scenario returns scrapes for each alert, the first of a healthy node. Each scrape is repeated on promtool's time
axis, so that nobody waits for a rule's `for`. Only the shortage of memory is simulated, by another /proc/meminfo.
"""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families

from bflnode.consensus.chain.block import NIL, VoteKind, sign_vote
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.state.tables import ACCOUNTS, all_tasks
from bflnode.consensus.validators.staking import ValidatorStatus, validator_status
from bflnode.node.config.home import Home
from bflnode.node.p2p.messages import VOTES
from bflnode.node.p2p.network import Network
from bflnode.node.queries.validators import validators_away
from bflnode.node.rpc import server
from bflnode.node.testnets.homes import add_node
from tests.fork_server import fork_node, fork_server
from tests.node.networks import eventually
from tests.node.nodes import bearer, by_command, learning_round, let_pass, running, small_network, task_status, until
from tests.node.runtime.test_staking_network import IDLE, network
from tests.node.strangers import stranger_of
from tests.node.sync.test_peer_access import remove
from tests.waiting import DEADLINE_S

RULES = Path(__file__).parents[2] / "contrib" / "prometheus" / "alerts.yml"

HEALTHY_MINUTES, FAILING_MINUTES = 370, 200
"""The slowest rule extrapolates six hours of disk usage."""


async def fetch(url, **headers):
    async with httpx.AsyncClient(trust_env=False, timeout=DEADLINE_S) as client:
        return (await client.get(url, headers=headers)).text


async def get(node, path="/metrics", *, is_anonymous=False):
    """A page of a node in this process: with the token, or as `rpc.public_queries` shows it without."""
    settings = node.configuration
    node.configuration = settings.model_copy(update={"rpc": settings.rpc.model_copy(update={"public_queries": True})})
    async with trio.open_nursery() as nursery:
        url = await nursery.start(server.serve, node)
        node.configuration = settings
        text = await fetch(url + path, **({} if is_anonymous else bearer(node.home)))
        nursery.cancel_scope.cancel()
    return text


async def scrape_process(home):
    """The metrics of a node in another process; empty if it does not respond."""
    await eventually(home.address_file.exists)
    with suppress(httpx.ConnectError):
        return await fetch(json.loads(home.address_file.read_text())["rpc"] + "/metrics")
    return ""


def assert_fires(folder, alert, scrapes):
    """The alert is silent during the first scrape, and fires after it."""
    rules, series = RULES.read_text(), {}
    for index, text in enumerate(scrapes):
        for family in text_string_to_metric_families(f"{text}up {int(bool(text))}\n"):
            for sample in family.samples if family.name in rules else ():
                labels = sample.labels | {"job": "bflnode", "instance": "node"}
                name = sample.name + "{" + ",".join(f'{key}="{value}"' for key, value in labels.items()) + "}"
                series.setdefault(name, ["_"] * len(scrapes))[index] = f"{sample.value:f}"
    minutes = [HEALTHY_MINUTES, *[5] * (len(scrapes) - 2), FAILING_MINUTES]
    inputs = [
        {"series": name, "values": " ".join(f"{value}x{held}" for value, held in zip(values, minutes, strict=True))}
        for name, values in series.items()
    ]
    fired = f'max(max_over_time(ALERTS{{alertname="{alert}",alertstate="firing"}}[1d]))'
    checks = [
        {"expr": fired, "eval_time": f"{HEALTHY_MINUTES - 2}m", "exp_samples": []},
        {"expr": fired, "eval_time": f"{sum(minutes)}m", "exp_samples": [{"labels": "{}", "value": 1}]},
    ]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    path = folder / f"{alert}.json"
    path.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


async def training_process(node):
    await eventually(lambda: node.workers.status().job == "TrainJob" and node.workers.status().process_id)
    return node.workers.status().process_id


async def training(folder, patch):
    """The trainer is killed twice, and then is too slow for every attempt."""
    async with running(small_network(folder, validators=1, epochs=1000, batch_size=1).homes) as [node]:
        healthy, found = await get(node), {}
        for _ in range(2):
            os.kill(await training_process(node), signal.SIGKILL)
            await eventually(lambda: node.workers.status().job is None)
        await eventually(node.watch.look)
        found["DutyFailing"] = healthy, await get(node)
        os.kill(await training_process(node), signal.SIGSTOP)
        await let_pass([node], patch, lambda: all_tasks(node.chain.tree)[0].attempt == 2)
        found["TrainingLate"] = found["VoidRounds"] = healthy, await get(node)
        await let_pass([node], patch, lambda: all_tasks(node.chain.tree)[0].attempt == 3)
        await until(node, lambda: learning_round(node) is not None)
        await let_pass([node], patch, lambda: task_status(node) is TaskStatus.CANCELLED)
        await eventually(lambda: node.workers.status().job is None)
        found["TaskCancelled"] = healthy, await get(node)
        for command in ("health", "doctor"):
            result = await by_command(node, command)
            assert (result.exit_code, "times.training" in result.output) == (0, True), result.output
        assert "was cancelled after learning round 1 was void" in await get(node, "/")
    return found


async def exclusion(folder, patch):
    """One of two clients loses its dataset."""
    async with running(small_network(folder, validators=2, min_clients=1, rounds=99).homes) as nodes:
        node = nodes[0]
        await until(node, lambda: all_tasks(node.chain.tree)[0].round == 2)
        node.home.shard.unlink()
        healthy = await get(node)

        def is_waited_for():
            current = learning_round(node)
            is_open = current and current.phase is Phase.COMMIT and any(one.committed for one in current.clients)
            return is_open and node.duty_runner.failures.all()

        for _ in range(3):
            await eventually(is_waited_for)
            await let_pass(nodes, patch, lambda: not is_waited_for())
        await until(node, lambda: all_tasks(node.chain.tree)[0].clients == 1)
        return {"LeftOut": (healthy, await get(node))}


async def membership(folder, _):
    """A decision removes a member."""
    testnet, _ = add_node(small_network(folder, validators=1))
    async with running(testnet.homes, training=IDLE) as [validator, member]:
        await until(member, lambda: ACCOUNTS.get(member.chain.tree, member.key.account) is not None)
        healthy = await get(member)
        await remove(validator, member)
        await eventually(lambda: "removed" in [finding.cause for finding in member.watch.look()])
        return {"Account": (healthy, await get(member))}


async def consensus(folder, patch):
    """One validator of four has a wrong clock, a hanging disk, lost votes, and no peers; another one double-signs."""
    *others, home = network(
        folder, patch, edition=4, attendance_window=8, missed_to_jail=7, jail_ms=75_000, heartbeat_ms=3000
    ).homes
    found, muted, push = {}, [], Network.push
    patch.setattr(Network, "push", lambda self, *message: None if self in muted else push(self, *message))
    async with running(others, training=IDLE) as [peer, offender, _]:
        process = fork_node(fork_server().client, home, "tests.node.diagnosis.fast_clock:main")
        try:
            with trio.fail_after(DEADLINE_S):
                while 'bflnode_problem{cause="own-clock"} 1' not in (skewed := await scrape_process(home)):  # noqa: ASYNC110 - polls
                    await trio.sleep(1)
        finally:
            os.kill(process.process_id, signal.SIGTERM)
        await trio.to_thread.run_sync(process.wait, DEADLINE_S)
        async with running([home], training=IDLE) as [node]:
            key, height = node.key, peer.chain.height
            await until(node, lambda: node.chain.height > height + 4)
            healthy = await get(node)
            muted.append(node.network)
            async with node.chain.in_step:
                await eventually(lambda: node.block_sync.is_syncing)
                found["Syncing"] = await get(node)
            await until(node, lambda: validators_away(node.chain.tree), 2 * DEADLINE_S)
            found["FewValidators"] = found["NearJail"] = await get(node)
            await until(node, lambda: validator_status(node.chain.tree, key.account) is ValidatorStatus.JAILED)
            found["Jailed"] = await get(node)
        async with stranger_of(peer, key=offender.key) as twin:
            for block in (NIL, bytes([7]) * 32):
                chain = peer.chain
                vote = sign_vote(offender.key, chain.genesis.chain_id, VoteKind.PREVOTE, chain.height + 1, 0, block)
                twin.push(VOTES, vote.to_bytes())
            await eventually(lambda: len(peer.evidence_pool))
        await until(
            offender, lambda: validator_status(offender.chain.tree, offender.key.account) is ValidatorStatus.TOMBSTONED
        )
        found["Slashed"] = await get(offender)
    async with running(others[:1], training=IDLE) as [alone]:
        found["Problem"] = await get(alone)
    return {alert: (healthy, scrape) for alert, scrape in (found | {"Clock": skewed}).items()}


async def crashes(folder, _):
    """A node is killed five times."""
    home, scrapes = small_network(folder, validators=4).homes[0], []
    for _ in range(5):
        home.address_file.unlink(missing_ok=True)
        process = fork_node(fork_server().client, home, "bflnode.node.daemon:main")
        try:
            scrapes.append(await scrape_process(home))
        finally:
            os.kill(process.process_id, signal.SIGKILL)
        await trio.to_thread.run_sync(process.wait, DEADLINE_S)
    return {"Restarts": scrapes, "Down": (scrapes[-1], await scrape_process(home))}


async def machine(folder, _):
    """In a mount namespace of its own, a node's file system fills up and /proc/meminfo reports little memory."""
    source, disk, memory = small_network(folder, validators=4).homes[0], folder / "disk", folder / "meminfo"
    disk.mkdir()
    memory.write_text("MemTotal: 8000000 kB\nMemAvailable: 4000000 kB\n")
    script = (
        'mount -t tmpfs -o size=2000m tmpfs "$1" && cp -r "$2" "$1/home" && mount --bind "$3" /proc/meminfo && '
        'exec "$0" start --home "$1/home" 2> "$1.log"'
    )
    command = [
        "unshare",
        "-Urm",
        "sh",
        "-c",
        script,
        Path(sys.executable).with_name("bflnode"),
        disk,
        source.root,
        memory,
    ]
    async with trio.open_nursery() as nursery:
        process = await nursery.start(trio.run_process, command)
        inside = Path(f"/proc/{process.pid}/root{disk}")
        home = Home(inside / "home")
        healthy = await scrape_process(home)
        with (inside / "filler").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 200 * 2**20)
        memory.write_text("MemTotal: 8000000 kB\nMemAvailable: 400000 kB\n")
        failing = await scrape_process(home)
        nursery.cancel_scope.cancel()
    return dict.fromkeys(("DiskLow", "DiskFills", "MemoryLow"), (healthy, failing))


SCENARIOS = {one.__name__: one for one in (training, exclusion, membership, crashes, machine, consensus)}


def run(directory, *, scenarios, say):
    """Play some scenarios, or all of them, which must cover every alert. Returns the alerts that fired."""
    assert set(scenarios) <= set(SCENARIOS), f"the scenarios are {', '.join(SCENARIOS)}"
    fired = []
    for name in scenarios or SCENARIOS:
        folder = directory / name
        folder.mkdir(parents=True)
        with pytest.MonkeyPatch.context() as patch:
            found = trio.run(SCENARIOS[name], folder, patch)
        for alert, scrapes in found.items():
            fired.append(f"Bflnode{alert}")
            assert_fires(folder, fired[-1], scrapes)
            say(f"{name}: {fired[-1]} fired")
    missing = set(re.findall(r"- alert: (\w+)", RULES.read_text())) - set(fired)
    assert scenarios or not missing, f"no scenario causes {sorted(missing)}"
    return fired
