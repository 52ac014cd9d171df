"""Nobody waits for a site's personalisation, and its model survives a stop but not a withdrawal."""

import logging
import shlex
import shutil

import pytest
import trio

from bflnode import load_model
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import load_shard
from bflnode.fl.train.local import measure
from bflnode.node.cli.training import task_result
from bflnode.node.config.home import Home
from bflnode.node.duties import failures
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.models.pending_personalisation import tasks_with_pending_files
from bflnode.node.models.stored_models import stored_models
from bflnode.node.queries.reader import open_reader
from bflnode.node.reports.site_model_text import POSTPONED_PERSONALISATION
from bflnode.node.reports.site_scores import site_warnings
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.runtime.health.round_log import ROUND_LOGGER
from bflnode.node.studies.sites import Sites
from bflnode.node.studies.training import TrainingResults
from bflnode.node.workers.handle import JobError, WorkerError
from bflnode.node.workers.jobs import PersonalJob, RefusalReason
from tests.node.command_line import read, run
from tests.node.duties.test_base_choice import add_images
from tests.node.duties.test_final_scoring import LINEAR_TASK, scored, write_table
from tests.node.duties.test_label_check import succeed
from tests.node.duties.test_own_models import IMAGES, write_recipe
from tests.node.duties.test_personal_models import MLP, REGULARISED, network, replayed, stored_model
from tests.node.networks import eventually
from tests.node.nodes import (
    by_command,
    by_program,
    client_of,
    going,
    opened,
    running,
    settled_rounds,
    until,
    until_done,
)

pytestmark = pytest.mark.slow


def hold_personalisation(node, monkeypatch, number, *, runs_first=False):
    """Hold the node's job of one round, before or after it computes. Returns the events `is_held` and `may_go`."""
    execute, is_held, may_go, jobs = node.workers._execute, trio.Event(), trio.Event(), []

    async def held(job, on_progress):
        jobs.append(type(job))
        if not isinstance(job, PersonalJob) or jobs.count(PersonalJob) != number:
            return await execute(job, on_progress)
        result = await execute(job, on_progress) if runs_first else None
        is_held.set()
        await may_go.wait()
        return result or await execute(job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", held)
    return is_held, may_go


async def until_ended(node):
    await until(node, lambda: all_tasks(node.chain.tree)[0].status is TaskStatus.DONE)


async def test_the_task_ends_without_it_and_a_restarted_node_makes_the_same_final_model(tmp_path, monkeypatch):
    homes = network(tmp_path, rounds=3)
    async with opened(homes) as nodes:
        is_held, _ = hold_personalisation(nodes[0], monkeypatch, 3)
        async with going(nodes):
            await until_ended(nodes[0])
            await eventually(is_held.is_set)
            assert client_of(settled_rounds(nodes[0])[-1], nodes[0].key.account).gross > 0
            await scored(nodes[1])
            site = (await RpcMethods(nodes[0], "").call("model", {}))["site"]
            assert (site["status"], site["scores"], site["is_personalising"]) == ("pending", [], True)
            expected, last = replayed(nodes[0], REGULARISED).model, settled_rounds(nodes[0])[-1]
            assert nodes[0].journal.entry(last.slot).post is None
            shown = await RpcMethods(nodes[0], "").call("journal", {})
            assert [(one["number"], one["post_accuracy"] > 0) for one in shown] == [(1, True), (2, True)]
            own = client_of(last, nodes[0].key.account)
            pruned = [nodes[0].blobs.path(blob) for blob in (own.base, own.revealed.model)]
    home = homes[0]
    assert "not finished yet" in read("model", "eval", "--prior", "--home", home.root)["cautions"][0]
    for path in pruned:
        path.unlink()
    async with opened(homes) as nodes:
        assert nodes[0].duty_runner.personaliser.is_behind()  # the round's log line waits from the start
    async with running(homes) as nodes:
        assert (await scored(nodes[0]))["status"] == "scored"
        assert nodes[0].journal.entry(last.slot).post == measure(expected, load_shard(home.shard).test)
    assert stored_model(home).read_bytes() == MLP.dump(expected.classifier)
    assert sorted(path.suffix for path in home.own_models.iterdir() if path.suffix != ".labels") == [
        ".personal",
        ".scores",
    ]


async def test_the_next_round_the_log_and_a_command_wait_for_it(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, ROUND_LOGGER.name)
    async with opened(network(tmp_path, validators=1, rounds=2)) as [node]:
        _, may_go = hold_personalisation(node, monkeypatch, 1)
        answers, call = [], RpcMethods.call

        async def counted(self, method, *arguments, **options):
            answers.append(method)
            if answers.count("pending_work") == 2:
                assert "Train" in node.duty_runner.activity
                assert [entry.number for entry in node.journal.entries()] == [1]
                may_go.set()
            return await call(self, method, *arguments, **options)

        async with going([node]):
            await until(node, lambda: settled_rounds(node) and "Train" in node.duty_runner.activity)
            monkeypatch.setattr(RpcMethods, "call", counted)
            result = await by_command(node, "model", "eval", "--prior")
            assert (result.exit_code, may_go.is_set(), "not finished" in result.output) == (0, True, False)
            assert "waiting for the personalised model" in result.stderr
            await until_done([node])
            await eventually(lambda: "digits round 2: " in caplog.text)
        assert stored_model(node.home).read_bytes() == MLP.dump(replayed(node, REGULARISED).model.classifier)
    assert caplog.text.count(": accuracy ") == 2


def load_from_results(folder):
    sites = Sites(Home(folder), logging.warning)
    with open_reader(sites.home) as reader:
        results = TrainingResults(sites, reader.task(), logging.warning, None)
    return results.model(*sites.homes)


def fetch_result(folder):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(task_result, "FIRST_LINE_S", 0)
        patch.setattr(task_result, "notify", logging.warning)
        read("task", "result", "0", "--wait", "-o", folder / "result", "--home", folder)
    assert stored_models(Home(folder), "personalised")


@pytest.mark.parametrize("load", [load_model, load_from_results, fetch_result])
async def test_a_program_that_loads_the_model_is_told_once_that_it_waits(tmp_path, monkeypatch, caplog, load):
    async with opened(network(tmp_path, validators=1, rounds=1)) as [node]:
        is_held, may_go = hold_personalisation(node, monkeypatch, 1)
        answers, call = [], RpcMethods.call

        async def counted(self, method, params):
            answers.append(method)
            if answers.count("pending_work") == 3:
                may_go.set()
            return await call(self, method, params)

        async with going([node]):
            await until_ended(node)
            await eventually(is_held.is_set)
            monkeypatch.setattr(RpcMethods, "call", counted)
            await by_program(node, lambda: load(node.home.root))
    assert caplog.text.count("waiting for the personalised model") == 1


async def test_a_program_that_waits_for_a_round_gets_its_scores(tmp_path, monkeypatch):
    async with opened(network(tmp_path, validators=1, rounds=1)) as [node]:
        _, may_go = hold_personalisation(node, monkeypatch, 1)
        call = RpcMethods.call

        async def releasing(self, method, params):
            answer = await call(self, method, params)
            if method == "pending_work":
                may_go.set()
            return answer

        def wait():
            with open_reader(node.home) as reader:
                return reader.wait_for_round(1)

        monkeypatch.setattr(RpcMethods, "call", releasing)
        monkeypatch.setattr("bflnode.node.rpc.methods.SCORES_PATIENCE_S", 0.1)
        async with going([node]):
            found = await by_program(node, wait)
        assert [one["post_accuracy"] for one in found["own"]] == [node.journal.entries()[0].post.accuracy]


async def test_a_cancelled_task_keeps_the_model_of_its_last_round(tmp_path, monkeypatch):
    async with opened(network(tmp_path, validators=1, rounds=3)) as [node]:
        _, may_go = hold_personalisation(node, monkeypatch, 1)
        async with going([node]):
            await until(node, lambda: settled_rounds(node) and "Train" in node.duty_runner.activity)
            result = await by_command(node, "task", "cancel", "digits")
            assert result.exit_code == 0, result.output
            assert stored_models(node.home, "personalised") == []
            may_go.set()
            assert (await scored(node))["status"] == "scored"
            await eventually(lambda: not tasks_with_pending_files(node.home))
        assert stored_model(node.home).read_bytes() == MLP.dump(replayed(node, REGULARISED).model.classifier)
    assert list(node.home.own_models.glob("*.average")) == []


def fill_disk(node, monkeypatch):
    """Fail the node's personalisation as its worker does on a full disk."""
    execute = node.workers._execute

    async def failing(job, on_progress):
        if isinstance(job, PersonalJob):
            raise JobError(job, RefusalReason.DISK, "No space left on device")
        return await execute(job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", failing)


async def test_a_lost_worker_is_replaced_and_a_lasting_failure_postpones_the_round(tmp_path, monkeypatch):
    monkeypatch.setattr(failures, "FIRST_RETRY_S", 1000)
    async with opened(network(tmp_path, validators=1, rounds=2)) as [node]:
        execute, fails = node.workers._execute, iter([True, False])

        async def failing(job, on_progress):
            if isinstance(job, PersonalJob) and next(fails, True):
                raise WorkerError("the worker process was killed")
            return await execute(job, on_progress)

        monkeypatch.setattr(node.workers, "_execute", failing)
        async with going([node]):
            await until_ended(node)
            site = await scored(node)
            assert (site["status"], site["postponed"]) == ("scored", ["personalised"])
            assert f"Warning from a: {POSTPONED_PERSONALISATION}" in site_warnings({"a": site})
            [problem] = node.evaluation_problems()
            assert "is postponed: the worker process was killed" in problem
            said = (await by_command(node, "model", "eval", "--prior")).stderr
            assert ("postponed" in said, "waiting" in said) == (True, False)
            assert not node.duty_runner.personaliser.is_behind()
            assert [one["number"] for one in await RpcMethods(node, "").call("journal", {})] == [1, 2]
            assert [one.round for one in stored_models(node.home, "personalised")] == [1]

            fails = iter([False])
            monkeypatch.setattr(failures.Retries, "is_due", lambda *_: True)
            await eventually(lambda: not tasks_with_pending_files(node.home))
            site = await scored(node)
            assert (site["cautions"], site["scores"][-1]["round"], node.evaluation_problems()) == ([], 2, [])
        assert stored_model(node.home).read_bytes() == MLP.dump(replayed(node, REGULARISED).model.classifier)


async def test_a_later_round_replaces_a_postponed_one_and_removing_the_dataset_ends_it(tmp_path, monkeypatch):
    monkeypatch.setattr(failures, "FIRST_RETRY_S", 0)
    async with opened(network(tmp_path, validators=1, rounds=2)) as [node]:
        fill_disk(node, monkeypatch)
        async with going([node]):
            await until_ended(node)
            await eventually(lambda: "of round 2" in node.duty_runner.personaliser.problem)
            node.duty_runner.gate.store.remove("shard")
            await eventually(lambda: not node.duty_runner.personaliser.problem)
    assert tasks_with_pending_files(node.home) == []


@pytest.mark.usefixtures("forked_recipes")
async def test_the_manuals_restore_finishes_the_pending_round_of_an_own_model(tmp_path, monkeypatch):
    peer, home = network(tmp_path, validators=1, clients=1, rounds=1)
    recipe, task = write_recipe(tmp_path / "own", IMAGES), tmp_path / "task.toml"
    task.write_text('name = "colours"\nreward = 0.1\nrounds = 1\nwait_for_all = true\nparticipants = 2\nrecipe = "own"')
    async with running([peer, home]) as nodes:
        await until_done(nodes)
        fill_disk(nodes[1], monkeypatch)
        await succeed(nodes[0], "task", "publish", task, "--yes")
        await eventually(lambda: all(len(all_tasks(node.chain.tree)) == 2 for node in nodes))
        for number, node in enumerate(nodes):
            await add_images(node, tmp_path / f"images{number}", 0)
            RecipeStore(node.home).add(recipe, ["images"])
        await until_done(nodes[:1])
        key = all_tasks(nodes[0].chain.tree)[1].id.hex()
    lost = home.root.rename(tmp_path / "lost")
    for folder in ("config", "data/privacy", "data/own", "data/recipes"):
        shutil.copytree(lost / folder, home.root / folder)

    async with running([peer, home]) as [_, node]:
        await eventually(lambda: "dataset images is missing" in node.duty_runner.personaliser.problem)
        await eventually(lambda: node.blobs.has(all_tasks(node.chain.tree)[1].terms.manifest))
    for step in (("add", "images", tmp_path / "images1", "--task", "colours"), ("withdraw", "--confirm-list", "--yes")):
        result = await trio.to_thread.run_sync(run, "data", *step, "--home", home.root)
        assert result.exit_code == 0, result.output
    async with running([peer, home]) as [_, node]:
        site = await scored(node, "colours")
        assert (site["status"], site["cautions"], node.evaluation_problems()) == ("scored", [], [])
    assert [one.round for one in stored_models(home, "personalised", key)] == [1]


@pytest.mark.parametrize("moment", ["before the job", "after the job", "postponed"])
async def test_a_withdrawal_after_the_commitment_leaves_no_personalised_model(tmp_path, monkeypatch, moment):
    (tmp_path / "sites").mkdir()
    for seed, name in enumerate(["east", "west"], 1):
        write_table(tmp_path / "sites" / f"{name}.csv", 200, seed)
    settings = shlex.split(f"--outcome outcome --unit patient --rounds 2 {LINEAR_TASK}")
    assert run("testnet", "init", "--sites", tmp_path / "sites", *settings, "-o", tmp_path / "net").exit_code == 0
    home = Home(tmp_path / "net" / "east")
    async with opened([home, Home(tmp_path / "net" / "west")], training={"control": False}) as nodes:
        is_held, may_go = hold_personalisation(nodes[0], monkeypatch, 2, runs_first=moment == "after the job")
        if moment == "postponed":
            fill_disk(nodes[0], monkeypatch)
        personaliser = nodes[0].duty_runner.personaliser
        async with going(nodes):
            await until_ended(nodes[0])
            await eventually(lambda: is_held.is_set() or "of round 2" in personaliser.problem)
            if moment == "postponed":
                await scored(nodes[0])
            result = await by_command(nodes[0], "data", "withdraw", "P1-0", "--yes")
            assert result.exit_code == 0, result.output
            assert [
                path for path in home.own_models.iterdir() if moment != "postponed" or path.suffix != ".scores"
            ] == []
            may_go.set()
            await eventually(lambda: not (personaliser.is_behind() or personaliser.problem))
            site = await scored(nodes[0])
            assert (site["default"], nodes[0].evaluation_problems()) == ("shared", [])
            assert "A withdrawal has deleted" in site["cautions"][0]
    assert (stored_models(home, "personalised"), tasks_with_pending_files(home)) == ([], [])
    assert list(home.own_models.glob("*.average")) == []
