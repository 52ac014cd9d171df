"""Training alone as a control: measured beside the protocol, never in its way."""

import json
import math
import os
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

import bflnode
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import load_shard
from bflnode.fl.train.settings import MLP_WARM_UP_STEPS
from bflnode.node.api.pending import wait
from bflnode.node.cli.training import task_wait
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.duties import baseline_schedule, failures, local_baseline
from bflnode.node.duties.local_baseline import BaselineTrainer, Trained
from bflnode.node.models.pending_baselines import pending_rounds
from bflnode.node.models.stored_models import stored_models
from bflnode.node.privacy.context import GateContext
from bflnode.node.reports.comparison_text import verdict_text
from bflnode.node.reports.site_scores import steps_cautions
from bflnode.node.runtime.node import Node
from bflnode.node.support import wait_notices
from bflnode.node.testnets.processes import poll
from bflnode.node.workers.handle import JobError, WorkerHandle
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.jobs import PersonalJob, RefusalReason, SiteScoreJob, TrainJob
from bflnode.node.workers.start import set_idle_priority
from tests.node.command_line import read, run
from tests.node.duties.test_final_scoring import scored
from tests.node.networks import eventually
from tests.node.nodes import (
    DEADLINE_S,
    by_command,
    by_program,
    opened,
    running,
    small_network,
    until_done,
    until_scored,
)


def trained(node: Node, number: int, base: BlobId | None = None) -> Trained:
    task = all_tasks(node.chain.tree)[0]
    return Trained(Slot(task.id, number, 0), base or task.specification.initial_model, task.specification)


def controls_of(node: Node) -> BaselineTrainer:
    controls = node.duty_runner._baselines
    assert controls is not None
    return controls


@pytest.mark.slow
async def test_each_round_has_the_control_and_the_global_accuracy_beside_its_own(tmp_path: Path) -> None:
    net = small_network(tmp_path, validators=2, rounds=2, control=True)
    async with running(net.homes) as nodes:
        await until_scored(nodes)
        entries = nodes[0].journal.entries
        assert [entry.number for entry in entries()] == [1, 2]
        for entry in entries():
            accuracies = (entry.received_accuracy, entry.post_accuracy, entry.control_accuracy, entry.global_accuracy)
            assert all(accuracy is not None and 0.0 <= accuracy <= 1.0 for accuracy in accuracies)
            assert entry.control_accuracy > 0.6


STARVED_S = 60


async def never_finishes(*_):
    await trio.sleep_forever()


@pytest.mark.slow
async def test_the_export_of_a_federated_model_does_not_wait_for_the_baseline(tmp_path, monkeypatch):
    monkeypatch.setattr(BaselineTrainer, "_measure", never_finishes)
    monkeypatch.setattr(baseline_schedule, "OVERDUE_S", math.inf)
    async with running(small_network(tmp_path, validators=1, rounds=1, control=True).homes) as [node]:
        for which in ("global", "personalised"):
            done = await by_command(node, "model", "export", "--wait", "--which", which, "-o", tmp_path / which)
            assert (done.exit_code, "unfinished" in done.stderr) == (0, False), done.output
        site = json.loads((await by_command(node, "model", "list", "--scores", "--json")).stdout)
    assert ({one["kind"] for one in site["scores"]}, site["baseline_rounds_left"]) == ({"global", "personalised"}, 1)


@pytest.mark.slow
@pytest.mark.parametrize("work", ["scoring", "personalisation"])
async def test_the_global_model_does_not_wait_for_the_sites_own_work(tmp_path, monkeypatch, work):
    monkeypatch.setattr(task_wait, "GLOBAL_SCORES_WAIT_S", 0.2)
    execute, started_s = WorkerHandle._execute, []

    async def starved(worker, job, on_progress):
        if isinstance(job, SiteScoreJob if work == "scoring" else PersonalJob):
            started_s.append(trio.current_time())
            await trio.sleep(STARVED_S)
        return await execute(worker, job, on_progress)

    monkeypatch.setattr(WorkerHandle, "_execute", starved)
    async with running(small_network(tmp_path, validators=1, rounds=1, control=True).homes) as [node]:
        done = await by_command(node, "model", "export", "--wait", "--which", "global", "-o", tmp_path / "global")
        loaded = await by_program(node, lambda: bflnode.load_model(node.home.root, which="global"))
        await eventually(lambda: started_s)
        assert trio.current_time() < started_s[0] + STARVED_S
    assert (done.exit_code, "has not scored it yet" in done.stderr) == (0, True), done.output
    assert bflnode.load_model(tmp_path / "global").class_names == loaded.class_names


def local_model(home):
    [stored] = stored_models(home, "local-only")
    return stored.round, stored.id


@pytest.mark.slow
async def test_a_baseline_that_is_deferred_restarted_and_postponed_equals_a_prompt_one(tmp_path, monkeypatch):
    options = {"validators": 1, "rounds": 3, "control": True, "agreed": {"wait_for_all": True}}
    [prompt] = small_network(tmp_path, **options).homes
    late = Home(shutil.copytree(prompt.root.parent, tmp_path / "late") / prompt.root.name)
    async with running([prompt]) as [node]:
        await until_done([node])
        verdict = (await scored(node))["verdict"]
        accuracies = [entry.control_accuracy for entry in node.journal.entries()]

    measure = BaselineTrainer._measure

    async def stopped_in_the_second_round(controls, trained):
        assert not controls.schedule.is_site_training()
        if trained.slot.number == 2:
            await controls._train(await controls._job(trained))  # its files are written, but it is not recorded
            interrupted.set()
            await trio.sleep_forever()
        await measure(controls, trained)

    monkeypatch.setattr(baseline_schedule, "MAX_CONCURRENT_BYTES", 0)
    with monkeypatch.context() as patch, trio.fail_after(DEADLINE_S):
        patch.setattr(BaselineTrainer, "_measure", stopped_in_the_second_round)
        interrupted = trio.Event()
        async with running([late]):
            await interrupted.wait()
    site = read("model", "list", "--scores", "--home", late.root)
    assert (site["status"], site["baseline_rounds_left"]) == ("pending", 2)
    assert {score["kind"] for score in site["scores"]} == {"global", "personalised"}
    for command in ((), ("list",), ("eval", "--which", "local-only")):
        said = " ".join(run("model", *command, "--home", late.root).output.split())
        assert "baseline has 2 rounds left to train" in said
    fetch = ("task", "result", 0, "--wait", "--force", "-o", tmp_path / "result")
    assert "baseline is unfinished, and its node is stopped" in run(*fetch, "--home", late.root).stderr
    assert "baseline is unfinished" not in run(*fetch, "--home", prompt.root).stderr

    async def on_a_full_disk(_controls, job):
        raise JobError(job, RefusalReason.DISK, "No space left on device")

    monkeypatch.setattr(failures, "FIRST_RETRY_S", 1000)
    with monkeypatch.context() as patch:
        patch.setattr(BaselineTrainer, "_train", on_a_full_disk)
        async with running([late]) as [node]:
            site = await scored(node)
            assert (site["postponed"], "postponed" in site["no_baseline_reason"]) == (["local-only"], True)
            assert "No space left" in node.evaluation_problems()[0]
            assert "postponed" in (await by_command(node, "model", "eval", "--which", "local-only")).output
            assert "baseline is unfinished, and it is postponed" in (await by_command(node, *fetch)).stderr

    moved = late.shard.rename(tmp_path / "moved")
    async with running([late]) as [node]:
        await eventually(lambda: "dataset shard is missing" in controls_of(node).problem)
        moved.rename(late.shard)
        monkeypatch.setattr(failures.Retries, "is_due", lambda *_: True)
        await eventually(lambda: not controls_of(node).problem)
        assert "local-only" in {score["kind"] for score in (await scored(node))["scores"]}
        assert [entry.control_accuracy for entry in node.journal.entries()] == accuracies
    assert local_model(late) == local_model(prompt)
    task = prompt.load_genesis().tasks[0]
    batches = math.ceil(len(load_shard(prompt.shard).train) / task.specification.batch_size)
    steps = batches * max(task.specification.epochs, math.ceil(task.terms.min_steps / batches))
    expected = 3 * steps, batches * math.ceil(MLP_WARM_UP_STEPS / batches) + 2 * steps
    for found in (verdict, read("model", "list", "--scores", "--home", late.root)["verdict"]):
        assert (found["task_steps"], found["baseline_steps"]) == expected
    caution = f"took {expected[1]:,} steps and the task {expected[0]}: the task may only be too short."
    changes = {"outcome": "worse"}, {"outcome": "better"}, {"outcome": "worse", "task_steps": expected[1]}
    assert [verdict_text(verdict | one).endswith("too short.") for one in changes] == [True, False, False]
    assert steps_cautions({"a": {"verdict": verdict | changes[0]}}) == [
        f"a does better alone, but its baseline {caution}"
    ]
    assert [*late.rounds.glob("control-*"), *pending_rounds(late)] == []


@pytest.mark.slow
async def test_a_baseline_is_given_up_when_the_owner_turns_it_off(tmp_path, monkeypatch):
    [home] = small_network(tmp_path, validators=1, control=True, agreed={"wait_for_all": True}).homes
    monkeypatch.setattr(BaselineTrainer, "_measure", never_finishes)
    async with running([home]) as nodes:
        await until_done(nodes)
    assert pending_rounds(home)
    change_settings(home, {"training": {"control": False}})
    async with running([home]) as [node]:
        assert (await scored(node))["no_baseline_reason"] == "`training.control` is off"


@pytest.mark.slow
async def test_a_withdrawal_during_a_round_repeats_it_without_those_people(tmp_path, monkeypatch):
    [home], jobs, train = (
        small_network(tmp_path, validators=1, rounds=2, control=True).homes,
        [],
        BaselineTrainer._train,
    )

    async def train_during_withdrawal(controls, job):
        jobs.append(job)
        result = await train(controls, job)
        if len(jobs) == 2:
            monkeypatch.setattr(local_baseline, "load_withdrawals", lambda _: withdrawn)
            remove_results(home.rounds.glob("control-*"))
        return result

    withdrawn = SimpleNamespace(people={"someone"}, forbids=lambda _: False)
    monkeypatch.setattr(BaselineTrainer, "_train", train_during_withdrawal)
    async with running([home]) as [node]:
        await until_done([node])
        await scored(node)
    assert [job.training.warms_up for job in jobs] == [True, False, True]
    assert local_model(home)[0] == 2


async def test_the_control_has_a_process_of_its_own_with_lower_priority(tmp_path: Path) -> None:
    net = small_network(tmp_path, control=True)
    async with opened(net.homes[:1]) as [node]:
        controls = controls_of(node)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(controls.run)
            controls.note(trained(node, 1))
            slot = trained(node, 1).slot
            await eventually(lambda: node.journal.entry(slot).control_accuracy is not None)
            nursery.cancel_scope.cancel()
        process = controls._worker.status().process_id
        assert node.workers.status().process_id is None
        assert Path(f"/proc/{process}/stat").read_text().rsplit(") ", 1)[1].split()[16] == "10"


async def test_no_round_is_left_out_on_a_slow_machine_or_for_a_pruned_model(tmp_path: Path) -> None:
    net = small_network(tmp_path, validators=4, control=True)
    async with opened(net.homes[:1]) as [node]:
        controls = controls_of(node)
        for number in range(1, 8):
            controls.note(trained(node, number, BlobId(bytes(32)) if number == 1 else None))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(controls.run)
            await eventually(lambda: not controls.schedule)
            nursery.cancel_scope.cancel()
        entries = node.journal.entries()
    assert [entry.number for entry in entries if entry.control_accuracy is not None] == [*range(1, 8)]
    assert [entry.number for entry in entries if entry.global_accuracy is None] == [1]


@pytest.mark.slow
@pytest.mark.parametrize("is_overdue", [False, True])
async def test_a_large_baseline_ends_for_the_next_task_unless_it_is_overdue(tmp_path, monkeypatch, is_overdue):
    [home] = small_network(tmp_path, validators=1, control=True, agreed={"wait_for_all": True}).homes
    monkeypatch.setattr(baseline_schedule, "MAX_CONCURRENT_BYTES", 0)
    is_training, train = [False], BaselineTrainer._train

    async def long_training(controls, job):
        return await train(controls, replace(job, epochs=10**6))

    async with running([home]) as [node]:
        controls, worker = controls_of(node), controls_of(node)._worker
        with monkeypatch.context() as patch:
            patch.setattr(BaselineTrainer, "_train", long_training)
            await eventually(lambda: worker.status().job == "TrainJob" and worker.status().process_id)
        [task], process = all_tasks(node.chain.tree), worker.status().process_id
        assert not controls.schedule.gives_way(task.id)
        with monkeypatch.context() as patch:
            registering = replace(node.duty_runner.context().tasks[0], status=TaskStatus.REGISTRATION)
            patch.setattr(GateContext, "open_tasks", (registering,))
            assert controls.schedule.gives_way(task.id)
        monkeypatch.setattr(controls.schedule, "is_site_training", lambda: is_training[0])
        is_training[0] = True
        await eventually(lambda: worker.status().process_id is None and not Path(f"/proc/{process}").exists())
        assert (controls.is_busy(task.id), controls.schedule.next_task()) == (True, None)
        if is_overdue:
            monkeypatch.setattr(baseline_schedule, "DEFERRED_OVERDUE_S", 0)
        is_training[0] = is_overdue
        assert "local-only" in {score["kind"] for score in (await scored(node))["scores"]}


@pytest.mark.slow
async def test_an_export_that_waits_for_the_baseline_shows_its_steps(tmp_path, monkeypatch):
    [home] = small_network(tmp_path, validators=1, control=True, agreed={"wait_for_all": True}).homes
    monkeypatch.setattr(baseline_schedule, "MAX_CONCURRENT_BYTES", 0)
    monkeypatch.setattr(wait_notices, "FIRST_LINE_S", 0)
    train = BaselineTrainer._train
    monkeypatch.setattr(BaselineTrainer, "_train", lambda controls, job: train(controls, replace(job, epochs=10**6)))
    monkeypatch.setattr(wait, "time", Mock(monotonic=lambda: 0, sleep=Mock(side_effect=KeyboardInterrupt)))  # one poll
    async with running([home]) as [node]:
        await eventually(node.baseline_job)
        waited = await by_command(node, "model", "get", "--which", "local-only", "-o", tmp_path / "local")
    assert re.search(
        r"baseline of this node \(1 round left\)\n(.*\n)+.*local-only baseline; this node: training", waited.stderr
    )


def priority(process):
    """The policy and the session's niceness. A process in the first session since boot has no autogroup."""
    autogroup = Path(f"/proc/{process}/autogroup")
    words = autogroup.read_text().split() if autogroup.exists() else []
    return os.sched_getscheduler(process), words[-1] if words else None


def test_idle_priority_reaches_a_recipe_in_its_own_session():
    child = "import subprocess; child = subprocess.Popen('cat', start_new_session=True); print(child.pid); child.wait()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-uc", child], start_new_session=True, **pipes) as worker:
        processes, own = (worker.pid, int(worker.stdout.readline())), priority(os.getpid())
        has_autogroup = priority(worker.pid)[1]
        assert poll(lambda: set_idle_priority(worker.pid, is_idle=True) or None, DEADLINE_S)
        assert set(map(priority, processes)) == {(os.SCHED_IDLE, has_autogroup and "19")}
        assert priority(os.getpid()) == own
        assert poll(lambda: set_idle_priority(worker.pid, is_idle=False) or None, DEADLINE_S)
        assert {priority(process)[1] for process in processes} == {has_autogroup and "0"}


@pytest.mark.slow
async def test_a_small_baseline_has_idle_priority_while_a_task_runs_until_it_is_far_behind(tmp_path, monkeypatch):
    [home], train = small_network(tmp_path, validators=1, rounds=1000, control=True).homes, BaselineTrainer._train
    monkeypatch.setattr(BaselineTrainer, "_train", lambda controls, job: train(controls, replace(job, epochs=10**6)))
    monkeypatch.setattr(baseline_schedule, "MAX_ROUNDS_BEHIND", 1000)
    async with running([home]) as [node]:
        worker, schedule = controls_of(node)._worker, controls_of(node).schedule
        await eventually(lambda: (process := worker.status().process_id) and priority(process)[0] == os.SCHED_IDLE)
        assert priority(node.workers.status().process_id)[0] == os.SCHED_OTHER
        monkeypatch.setattr(baseline_schedule, "MAX_ROUNDS_BEHIND", 1)
        await eventually(lambda: not schedule.gives_way(all_tasks(node.chain.tree)[0].id))
        await eventually(lambda: priority(worker.status().process_id)[1] != "19")
        assert schedule.is_site_training()


@pytest.mark.slow
async def test_a_private_tasks_baseline_runs_adam_at_its_usual_rate(tmp_path, monkeypatch):
    jobs, run = [], WorkerHandle.run

    async def recorded(trainer, job, *arguments, **options):
        jobs.append(job)
        return await run(trainer, job, *arguments, **options)

    monkeypatch.setattr(WorkerHandle, "run", recorded)
    async with running(small_network(tmp_path, validators=1, control=True, agreed={"epsilon": 2}).homes) as [node]:
        await eventually(lambda: any(entry.control_accuracy is not None for entry in node.journal.entries()))
    rates = [(job.noise is not None, job.learning_rate) for job in jobs if isinstance(job, TrainJob)]
    assert rates == [(True, 1.0), (False, 0.001)]


def test_a_deferred_baseline_waits_until_the_previous_one_is_scored():
    specification = SimpleNamespace(model_bytes=2**30)
    views = {key: SimpleNamespace(id=key, status=TaskStatus.DONE, specification=specification) for key in (b"a", b"b")}
    context = SimpleNamespace(task=lambda key: views[bytes.fromhex(key)], open_tasks=())
    schedule = baseline_schedule.BaselineSchedule(SimpleNamespace(context=lambda: context), lambda: False)

    async def turns():
        for key in views:
            schedule.set_rounds_left(key, 1)
            schedule.note_scored(key)
        first = schedule.next_task()
        schedule.set_rounds_left(b"a", 0)
        meanwhile = schedule.next_task()
        schedule.note_scored(b"a")
        return first, meanwhile, schedule.next_task()

    assert trio.run(turns) == (views[b"a"], None, views[b"b"])
