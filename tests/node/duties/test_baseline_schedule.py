"""Which baselines are deferred, and that nobody waits for one that does not train."""

import re
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import torch
import trio
from torch import nn

from bflnode.consensus.chain.task import TaskStatus
from bflnode.fl.recipes.installation import RecipeConfig
from bflnode.fl.recipes.learner import describe, recipe_learner, stop_processes
from bflnode.fl.recipes.runner.local_tensors import size_in_memory
from bflnode.node.daemon import _started, _write_address_file
from bflnode.node.duties import baseline_schedule
from bflnode.node.duties.baseline_schedule import DEFERRED_OVERDUE_S, MAX_POLL_GAP_S, BaselineSchedule
from bflnode.node.duties.final_scoring import FinalScorer
from bflnode.node.duties.local_baseline import BaselineTrainer
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.models.pending_baselines import pending_rounds
from bflnode.node.rpc import server
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.studies.delivery import await_baselines
from bflnode.node.studies.sites import Sites
from bflnode.studies import connect
from tests.node.command_line import run
from tests.node.duties.test_local_baseline import controls_of, never_finishes
from tests.node.duties.test_own_models import write_recipe
from tests.node.networks import eventually
from tests.node.nodes import DEADLINE_S, by_command, running, small_network, until_done

LARGE, SMALL = b"large", b"small"

OWN_LOOP = """
import numpy as np

def build_model():
    return {{"head": np.zeros(2, "f4"), "backbone": np.zeros({frozen_bytes}, "u1")}}

def get_weights(model):
    return {{"head": model["head"]}}

def load_data(path, split):
    return [0]

def train(model, data, config):
    pass
"""


def view(key, model_bytes, status=TaskStatus.DONE, architecture=""):
    profile = SimpleNamespace(needs_code_approval=bool(architecture), trains_locally=True)
    specification = SimpleNamespace(model_bytes=model_bytes, architecture=architecture)
    participant = SimpleNamespace(is_leaving=False)
    return SimpleNamespace(id=key, status=status, specification=specification, profile=profile, participant=participant)


def schedule_of(*views, home=None):
    by_key = {one.id.hex(): one for one in views}
    context = SimpleNamespace(task=by_key.get, open_tasks=[one for one in views if one.status is TaskStatus.RUNNING])
    gate = SimpleNamespace(store=SimpleNamespace(home=home))
    schedule = BaselineSchedule(SimpleNamespace(context=lambda: context, gate=gate), lambda: False)
    for one in views:
        schedule.set_rounds_left(one.id, 1)
    return schedule


def busy_site(status=TaskStatus.DONE):
    return schedule_of(view(SMALL, 100, TaskStatus.RUNNING), view(LARGE, 2**30, status))


async def test_a_baseline_trains_first_and_at_normal_priority_while_a_caller_waits(autojump_clock):
    schedule = busy_site()
    schedule.note_scored(LARGE)
    schedule.request(LARGE)
    assert (schedule.next_task().id, schedule.gives_way(LARGE), schedule.may_train(SMALL)) == (LARGE, False, False)
    await trio.sleep(MAX_POLL_GAP_S + 1)
    assert (schedule.next_task().id, schedule.may_train(LARGE)) == (SMALL, False)


async def test_a_request_before_the_scores_does_not_start_a_deferred_baseline(autojump_clock):
    schedule = busy_site()
    schedule.request(LARGE)
    assert not schedule.may_train(LARGE)


@pytest.mark.parametrize(("status", "trains"), [(TaskStatus.DONE, True), (TaskStatus.CANCELLED, False)])
async def test_a_cancelled_tasks_baseline_trains_beside_another_task_only_for_a_caller(autojump_clock, status, trains):
    schedule = busy_site(status)
    schedule.note_scored(LARGE)
    assert not schedule.may_train(LARGE)
    await trio.sleep(DEFERRED_OVERDUE_S)
    assert schedule.may_train(LARGE) == trains
    schedule.request(LARGE)
    assert schedule.may_train(LARGE)


@pytest.mark.parametrize(("status", "is_wanted"), [(TaskStatus.DONE, True), (TaskStatus.CANCELLED, False)])
async def test_an_idle_site_leaves_a_cancelled_tasks_deferred_baseline_and_drops_it(autojump_clock, status, is_wanted):
    schedule = schedule_of(view(SMALL, 100, status), view(LARGE, 2**30, status))
    schedule.note_scored(LARGE)
    assert (schedule.may_train(SMALL), schedule.may_train(LARGE), schedule.unwanted()) == (True, is_wanted, [])
    await trio.sleep(DEFERRED_OVERDUE_S)
    assert schedule.unwanted() == ([] if is_wanted else [LARGE])
    schedule.request(LARGE)
    assert (schedule.may_train(LARGE), schedule.unwanted()) == (True, [])


@pytest.mark.parametrize(("frozen_bytes", "is_deferred"), [(10_000, False), (2**24, True)])
def test_a_recipes_baseline_is_deferred_by_its_size_with_frozen_weights(tmp_path, frozen_bytes, is_deferred):
    [home] = small_network(tmp_path, validators=1).homes
    store, folder = RecipeStore(home), write_recipe(tmp_path / "own", OWN_LOOP.format(frozen_bytes=frozen_bytes))
    task = view(bytes(32), 100, architecture=store.add(folder, ["shard"]).architecture_id)
    schedule = schedule_of(task, home=home)
    assert schedule.is_deferred(task), "its size is not known yet"

    site = replace(store.installation(task.specification.architecture, task.id, None, "shard"), data_version="1")
    try:
        spec, tensors = describe(site, RecipeConfig(device="cpu"))
        recipe_learner(site, spec).train(tensors, home.shard, RecipeConfig(device="cpu"))
    finally:
        stop_processes(site.log)
    assert store.model_size(task.specification.architecture, task.id) == 8 + frozen_bytes
    assert [one.is_deferred(task) for one in (schedule, schedule_of(task, home=home))] == [is_deferred] * 2


def test_a_modules_size_has_its_frozen_tensors_and_all_buffers_once():
    model = nn.Sequential(nn.Linear(4, 4, bias=False).requires_grad_(False), nn.Linear(4, 4), nn.LazyLinear(3))
    model[1].weight = model[0].weight
    model.register_buffer("table", torch.zeros(10, dtype=torch.bfloat16), persistent=False)
    assert size_in_memory(model) == 4 * (16 + 4) + 2 * 10


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A site whose baseline is deferred, and which stays busy with another task."""
    monkeypatch.setattr(baseline_schedule, "MAX_CONCURRENT_BYTES", 0)
    monkeypatch.setattr(BaselineSchedule, "is_site_training", lambda _: True)
    return small_network(tmp_path, validators=1, control=True, agreed={"wait_for_all": True}).homes[0]


async def as_owner(node, call):
    async with trio.open_nursery() as nursery:
        _write_address_file(node.home, _started(node, await nursery.start(server.serve, node)))
        with trio.fail_after(DEADLINE_S):
            result = await trio.to_thread.run_sync(call, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()
    return result


def accuracy(home, _, said):
    assert connect(home.root, report=said.append).training(0).wait().accuracy().records[0]["local_only"] > 0.3


def export(home, folder, said):
    result = run("model", "get", "--which", "local-only", "-o", folder / "local", "--json", "--home", home.root)
    assert (result.exit_code, result.stdout[0]) == (0, "{")
    said += result.stderr.splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("call", [accuracy, export])
async def test_a_call_that_needs_the_baseline_returns_while_the_site_is_in_another_task(home, tmp_path, call):
    said = []
    async with running([home]) as [node]:
        await until_done([node])
        await as_owner(node, partial(call, home, tmp_path, said))
    assert not pending_rounds(home)
    assert re.search(r"waiting for the local-only baseline of .* \(1 round left\)", " ".join(said))
    assert "CPU time; to turn it off, set `training.control = false`" in " ".join(said)


@pytest.mark.slow
async def test_a_dropped_baseline_ends_the_wait_for_the_final_scores(home, monkeypatch):
    async with running([home]) as [node]:
        await until_done([node])
        methods, [pending] = RpcMethods(node, ""), pending_rounds(home)
        await eventually(lambda: any(home.own_models.glob("*.scores")))
        assert (await methods.call("model", {"task": "0"}))["site"]["status"] == "pending"
        monkeypatch.setattr(controls_of(node).schedule, "unwanted", lambda: [pending.slot.task])
        await eventually(lambda: not pending_rounds(home))
        assert (await methods.call("model", {"task": "0"}))["site"]["status"] == "scored"


@pytest.mark.slow
async def test_scores_that_have_failed_are_not_awaited(tmp_path, monkeypatch):
    async def fail(*_):
        raise ValueError("the model is damaged")

    monkeypatch.setattr(FinalScorer, "_update", fail)
    [home], said = small_network(tmp_path, validators=1, agreed={"wait_for_all": True}).homes, []
    async with running([home]) as [node]:
        await until_done([node])
        await eventually(lambda: node.final_scorer.problem)
        await as_owner(node, partial(await_baselines, site_a(home), task_of(node), said.append))
    assert re.fullmatch(r"Warning: the final scores are unfinished at a, and its node has failed .*damaged.*", said[-1])
    assert all(line.startswith("waiting for the final scores of a") for line in said[:-1])


@pytest.mark.slow
async def test_a_stopped_nodes_baseline_is_named_and_not_awaited(home, monkeypatch):
    monkeypatch.setattr(BaselineTrainer, "_measure", never_finishes)
    async with running([home]) as [node]:
        await until_done([node])
        task, said = task_of(node), []
    await_baselines(site_a(home), task, said.append)
    assert said == [
        f"Warning: the local-only baseline is unfinished at a, and its node is stopped: {home.how_to_start}."
    ]


@pytest.mark.slow
async def test_the_command_that_a_result_advises_starts_a_deferred_baseline(home, tmp_path):
    async with running([home]) as [node]:
        await until_done([node])
        fetched = await by_command(node, "task", "result", 0, "--wait", "-o", tmp_path / "result")
        [command] = re.findall("baseline is unfinished.*`bflnode (.*)`", fetched.stderr)
        assert (await by_command(node, *command.split())).exit_code == 0
        assert not pending_rounds(home)


def site_a(home):
    return SimpleNamespace(homes={"a": home}, baseline_switch=Sites.baseline_switch)


def task_of(node):
    return node.duty_runner.context().tasks[0].key
