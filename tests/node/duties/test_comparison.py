"""A consortium with a reversed site on real nodes. It runs every command of docs/how-to/wrong-data.md."""

import csv
import json
import re
import shlex
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import trio

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.api.errors import ForbiddenError
from bflnode.node.config.notification_settings import Notifications
from bflnode.node.config.settings import change_settings
from bflnode.node.duties.auto_cancel import cancelled_for
from bflnode.node.findings.open_findings import finding_warnings
from bflnode.node.findings.record import stored_findings
from bflnode.node.notifications.events import EventDetector
from bflnode.node.notifications.outbox import Outbox
from bflnode.node.notifications.service import _Observer
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.testnets.task_series import _later_settings
from bflnode.node.workers.jobs import StatisticJob
from bflnode.studies import connect
from tests.node.duties.test_sum_findings import OUTSIDER, in_empty_folder, said  # noqa: F401 (a fixture)
from tests.node.networks import eventually
from tests.node.nodes import (
    ALL_WORK,
    by_command,
    by_program,
    going,
    learning_round,
    let_pass,
    opened,
    running,
    settled_rounds,
    small_network,
    until,
    until_done,
    until_finished,
)
from tests.node.testnets.auto.trials import created
from tests.reliability.alerts import get

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[3] / "docs" / "how-to" / "wrong-data.md"
SITES = ("east", "north", "south", "west")
WARNING = "disagrees with the other sites"


def write_export(path, site, *, is_reversed=False, shift=0):
    random = np.random.default_rng(SITES.index(site))
    age, weight = random.uniform(20, 80, 2000).round(), random.normal(80, 15, 2000).round(1)
    is_ill = (age - 50) / 10 + (weight - 80) / 15 + random.logistic(size=2000) > 1
    Path(path).parent.mkdir(exist_ok=True)
    with Path(path).open("w", newline="") as file:
        rows = zip(range(2000), age, weight, np.roll(is_ill != is_reversed, shift).astype(int), strict=True)
        csv.writer(file).writerows([("patient", "age", "weight", "ill"), *rows])


def network(*options, sites=SITES, waiting=("--wait-for-all",)):
    for site in sites:
        write_export(f"patients/{site}.csv", site, is_reversed=site == "west")
    if "west" in sites:  # its operator wrongly confirms the codes
        Path("patients/west.toml").write_text('value.ill.0 = "0"\nvalue.ill.1 = "1"\n')
    data = ("--sites", "patients", "--outcome", "ill", "--unit", "patient")
    homes = created("net", *data, "--no-control", *waiting, *options).homes
    for home in homes:
        change_settings(home, {"training": {"epsilon": 10}})
    return homes


def task(node, number=-1):
    return all_tasks(node.chain.tree)[number]


async def concluded(node, number):
    """The text of a node's finding on a task, once it has one."""

    def found():
        return [one for one in stored_findings(node.home, task(node, number).id) if "yet" not in one.summary]

    await until(node, lambda: len(all_tasks(node.chain.tree)) > number)
    await eventually(found)
    return await said(node, "task", "show", number)


class Manual:
    """Runs the page's commands, and fails for one that the page does not have."""

    def __init__(self):
        self.commands = set(re.findall(r"^\$ (bflnode .*)", PAGE.read_text(), re.MULTILINE))
        self.unused = set(self.commands)

    async def run(self, node, command, number=1, dataset="patients"):
        assert command in self.commands
        self.unused.discard(command)
        words = [{"1": number, "patients": dataset}.get(word, word) for word in shlex.split(command)[1:]]
        result = await by_command(node, *words, *["--yes"] * ("publish" in words))
        assert result.exit_code == 0, result.output
        return " ".join(result.output.split())


def hold_round_three(node, monkeypatch, numbers):
    """In these tasks, round 3 lasts until the task is cancelled, so that no assertion depends on a race."""
    execute = node.workers._execute

    async def held(job, on_progress):
        if isinstance(job, StatisticJob) and job.round.number == 3 and task(node).number in numbers:
            await until(node, lambda: task(node).is_cancelled)
        return await execute(job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", held)


async def ended(nodes, number):
    for node in nodes:
        await until(node, lambda node=node: task(node).number == number and task(node).status in ENDED)


async def assert_private(node, number):
    for page in ("/", "/me", "/health", f"/tasks/{number}", f"/rounds/2?task={number}"):
        assert WARNING not in await get(node, page, **OUTSIDER)
    methods, reference = RpcMethods(node, ""), str(number)
    for method, params in (("task", {"reference": reference}), ("model", {"task": reference}), ("health", {})):
        assert WARNING in json.dumps(await methods.call(method, params))
        with suppress(ForbiddenError):  # the model of a single site
            assert WARNING not in json.dumps(await PublicMethods(methods.node, "").call(method, params))
    for method in ("result", "round", "reward", "status"):
        assert WARNING not in json.dumps(await PublicMethods(methods.node, "").call(method, {}))


async def found_with_a_late_site(homes, monkeypatch):
    """West's node stops before it compares the founding task's sites, and has lost that round's sums."""
    async with opened(homes) as nodes:
        monkeypatch.setattr(nodes[3]._comparison, "run", trio.sleep_forever)
        async with going(nodes):
            await until_done(nodes)
            for node in nodes[:3]:
                assert "the update of west disagrees" in (text := await concluded(node, 0))
                assert "a founding task is never cancelled" in text
            assert WARNING in await said(nodes[0], "model", "export", "--which", "global", "-o", "spoilt.safetensors")
            assert WARNING in await said(nodes[0], "task", "result", 0, "-o", "result.safetensors")
            assert all(WARNING.encode() not in path.read_bytes() for path in Path().glob("*.safetensors*"))
            settled = settled_rounds(nodes[0])[1]
            assert (len(settled.included), len({client.gross for client in settled.clients})) == (4, 1)
            lost = nodes[3].blobs.path(settled.clients[0].revealed.model)
    lost.unlink()
    async with running(homes[3:]) as (west,):
        await eventually(lambda: stored_findings(west.home, task(west).id))
        assert "could not run yet, because no peer has served" in (text := await said(west, "task", "show")), text


async def test_a_requester_finds_the_site_saves_the_budget_and_retrains_by_the_manual(monkeypatch):
    homes, manual = network("--architecture", "gam"), Manual()
    await found_with_a_late_site(homes, monkeypatch)
    async with AsyncExitStack() as stack:
        nodes = east, north, south, west = await stack.enter_async_context(opened(homes))
        hold_round_three(south, monkeypatch, {1, 2, 3, 5})
        outbox = Outbox(queues={"mail": []})
        observer = _Observer(
            west, RpcMethods(west, "").call, EventDetector(outbox, Notifications(events=["site-finding"]))
        )
        await observer._observe_tasks()
        await stack.enter_async_context(going(nodes))
        assert "could not run" not in await concluded(west, 0)
        await observer._observe_tasks()
        assert [one.title.partition(", ")[2] for one in outbox.queues["mail"]] == [
            "round 2: a finding for this node's owner"
        ]
        assert "cancels the task, for 29%" in await said(north, "task", "publish", 0, "--dry-run")
        refused = await said(north, "task", "publish", 0, "--yes", "--set", "auto_cancel=true", "--set", "rounds=7")
        assert "could not cancel the task, because with these rounds" in refused
        plan = await said(north, "task", "publish", 0, "--dry-run", "--set", "auto_cancel=false")
        assert "can only warn, because automatic cancellation is turned off" in plan

        await manual.run(north, "bflnode task publish 1", 0)
        await ended(nodes, 1)
        await concluded(north, 1)
        text = await manual.run(north, "bflnode task show 1")
        assert "has cancelled the task, which ends with round 3 and costs 29% of its privacy budget" in text
        assert (task(north).status, task(north).round) == (TaskStatus.CANCELLED, 3)
        assert "bflnode data add --force" in await concluded(west, 1)
        assert "did not name this site" in (honest := await concluded(east, 1))
        assert WARNING not in honest
        for node in (north, west):
            assert WARNING in await said(node, "health")
            assert WARNING in await get(node, "/tasks/1")
            await assert_private(node, 1)
        assert WARNING in await said(north, "model", "export", "--wait", "-o", "none.safetensors")
        lines = []
        await by_program(north, lambda: connect(north.home.root, report=lines.append).training(1).wait())
        assert WARNING in " ".join(lines)
        assert (await RpcMethods(north, "").call("model", {}))["task"] == task(north, 0).id.hex()

        for number, command, reason in (
            (2, "bflnode task publish 1", "it has already cancelled task 1 for this site"),
            (3, "bflnode task publish 1 --set auto_cancel=false", "the task was published without automatic"),
        ):
            await manual.run(north, command)
            assert f"has not cancelled the task, because {reason}" in await concluded(north, number)
            await manual.run(north, "bflnode task cancel 1", number)
            await ended(nodes, number)

        await manual.run(north, re.findall("`(bflnode task publish 1 --set .*?)`", text)[0])
        await ended(nodes, 4)
        assert "named none of the 3 sites; that does not show that the data is right" in await concluded(north, 4)
        assert WARNING not in await manual.run(north, "bflnode model export --wait -o patients.safetensors --force")

        assert [WARNING in await said(node, "health") for node in (north, west)] == [False, True]
        await said(east, "model", "export", "--wait", "-o", "east.safetensors")

        (dataset,) = west.duty_runner.gate.store.names()
        assert WARNING in await manual.run(west, "bflnode data labels")
        write_export("corrected.csv", "west")
        await manual.run(west, "bflnode data add patients corrected.csv --force --confirm values:ill", dataset=dataset)
        assert WARNING not in await said(west, "health")
        await by_program(north, lambda: connect(north.home.root).retrain(1, name="python", auto_cancel=False))
        assert "named none of the 4 sites" in await concluded(north, 5)
        assert (cancelled_for(north.home, task(north, 4).id), cancelled_for(north.home, task(north).id)) == ("", None)
        assert "approximate outcome rate" in await said(east, "task", "approve", 5)

        write_export("slipped.csv", "east", shift=1)
        await said(east, "data", "add", dataset, "slipped.csv", "--force", "--confirm", "values:ill")
        await eventually(lambda: finding_warnings(east.duty_runner.gate.store, dataset))
        assert "a join that has slipped" in await said(east, "health")
    assert manual.unused == set()


async def test_a_site_that_keeps_differing_gets_only_one_task_cancelled(monkeypatch):
    async with opened(network("--rounds", 2, sites=SITES[1:])) as nodes:
        north, south, west = nodes
        hold_round_three(south, monkeypatch, {2})
        plan_model = south.duty_runner.gate.plan_model

        def with_more_noise_in_task_1(context, view, number):
            plan = plan_model(context, view, number)
            factor = 3 if task(south).number == 1 else 1
            return replace(plan, noise=replace(plan.noise, size=factor * plan.noise.size))

        async def retrained(number, *settings):
            options = (f"--set={one}" for one in settings)
            result = await by_command(north, "task", "publish", number - 1, *options, "--yes")
            assert result.exit_code == 0, result.output
            await ended(nodes, number)
            return await concluded(north, number)

        monkeypatch.setattr(south.duty_runner.gate, "plan_model", with_more_noise_in_task_1)
        async with going(nodes):
            await until_done(nodes)
            assert "named no site, because south reported 9 times the usual noise" in await retrained(1)
            assert "did not name this site" in await concluded(west, 1)

            assert "has cancelled the task" in await retrained(2, "architecture=gam", "rounds=9")
            assert "because it has already cancelled task 2 for this site" in await retrained(3)
            assert "because task 3 has already named this site" in await retrained(4)
            assert [task(north, number).is_cancelled for number in (2, 3, 4)] == [True, False, False]

            await until_finished(nodes, ALL_WORK, task(north).id.hex())
            doubted, trusted = [await said(node, "model", "--task", 4) for node in (west, north)]
            assert "No comparison with task 3: this site's dataset has an open finding" in doubted
            assert "and that of task 3 has" in trusted

            await said(north, "task", "publish", 4, "--set", "auto_cancel=false", "--yes")
            await until(south, lambda: task(south).number == 5)
            own, other = [await said(node, "task", "publish", 5, "--dry-run") for node in (north, south)]
            assert ("cancellation is turned off" in own, "is not copied" in own) == (True, False)
            assert ("cancels the task" in other, "is not copied: --set auto_cancel=false" in other) == (True, True)
            assert "is not copied" not in await said(north, "task", "publish", 4, "--dry-run")


async def test_a_site_that_misses_the_first_round_learns_its_time_and_is_compared_in_the_next(monkeypatch):
    homes = network("--rounds", 2, "--set", "min_participants=3", waiting=())
    async with opened(homes) as nodes:
        west, may_go_on = nodes[3], trio.Event()
        for node in nodes:

            async def held(job, on_progress, node=node, execute=node.workers._execute):
                if isinstance(job, StatisticJob) and job.round.number == 1 and node is west:
                    await trio.sleep_forever()
                if isinstance(job, StatisticJob) and job.round.number == 2:
                    await may_go_on.wait()
                return await execute(job, on_progress)

            monkeypatch.setattr(node.workers, "_execute", held)
        async with going(nodes):
            await until(west, lambda: (one := learning_round(west)) and one.is_in_grace)
            await let_pass(nodes, monkeypatch, lambda: settled_rounds(west))
            assert "named none of the 3 sites" in await concluded(nodes[0], 0)
            await eventually(west.duty_runner.failures.all)
            remedy = re.search(
                r"allowed (\d+) s for training, because .* again with (.*?);", await said(west, "health")
            )
            assert (int(remedy[1]) < 600, remedy[2]) == (True, "wait_for_all = true")
            may_go_on.set()
            await until_done(nodes)
            for node in (nodes[0], west):
                await eventually(lambda node=node: is_named(node))
                assert re.search(f"In round 2, .* {WARNING}", text := await said(node, "task", "show"))
                assert "named none" not in text


def is_named(node):
    return any(one.summary == WARNING for one in stored_findings(node.home, task(node).id))


async def test_with_two_sites_the_requester_learns_that_nothing_was_compared():
    async with running(network("--rounds", 2, sites=SITES[2:])) as nodes:
        assert "did not run, because it needs the accepted sums of 3 sites" in await concluded(nodes[0], 0)


def test_a_testnets_own_later_tasks_only_warn(short_path):
    assert _later_settings(small_network(short_path / "net"), 1, 0).auto_cancel is False
