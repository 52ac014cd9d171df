"""A long phase shows in every view of a node, and only its owner sees the steps."""

from threading import Event
from types import SimpleNamespace

import pytest
import trio

from bflnode.consensus.codec.keys import account_text
from bflnode.node.actions.waiting import LARGE_MODEL_BYTES, PhaseLines
from bflnode.node.api.wait_types import job_text
from bflnode.node.cli.testnets.progress import PlainView
from bflnode.node.cli.training import task_wait
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.studies.delivery import Delivery
from bflnode.node.studies.training import TrainingTask
from bflnode.node.support import wait_notices
from bflnode.node.support.wait_notices import long_step
from bflnode.node.workers import handle
from bflnode.node.workers.jobs import SiteScoreJob, TrainJob
from bflnode.studies import connect
from tests.node.networks import eventually
from tests.node.nodes import by_command, going, learning_round, opened, running, small_network
from tests.reliability.alerts import get
from tests.waiting import DEADLINE_S

wait_for_end = task_wait.wait_for_end

GAMMA = "03" * 32
VERIFYING = {"task": "a", "round": 1, "phase": "verifying", "sites": 0, "jobs": [], "size_bytes": 0, "sent_bytes": 0}


def lines_of(phases):
    """The times of the lines for phases of (name, seconds), whose text changes at every poll."""
    now, said = 0.0, []
    lines = PhaseLines(said.append, lambda: now)
    for name, seconds in phases:
        for _ in range(2 * seconds):
            lines.update(name, lambda: f"{now:g}")  # noqa: B023 - called at once
            now += 0.5
    return [float(line) for line in said]


def test_short_phases_and_the_time_between_rounds_print_nothing():
    assert lines_of([(number, 4) for number in range(100)] + [(None, 600)]) == []


def test_a_long_phase_prints_after_a_few_seconds_and_then_ever_more_rarely():
    assert lines_of([("training", 40), ("aggregating", 10)]) == [5, 20, 35, 45]
    assert len(lines_of([("training", 3600)])) < 30


def followed(seconds, progress, **status):
    """The lines of a wait during which nothing changes."""
    reader = SimpleNamespace(status=lambda: status, names=lambda: {"gamma": GAMMA})
    said = []
    lines = PhaseLines(said.append, iter(range(seconds)).__next__)
    for _ in range(seconds):
        lines.follow(progress, "round 1", reader=reader)
    return said


def test_an_unchanged_phase_is_repeated_ever_more_rarely_with_the_elapsed_time():
    assert followed(19, VERIFYING) == ["round 1: verifying"]
    assert followed(40, VERIFYING)[1:] == ["round 1: verifying; 20.0 s so far", "round 1: verifying; 35.0 s so far"]
    assert len(followed(3600, VERIFYING)) < 30


def test_later_lines_name_the_awaited_member_unless_this_node_is_at_work():
    wait = {"task": "a", "task_name": "pets", "round": 1, "phase": "attest", "awaited": [GAMMA], "downloads": []}
    wait["task_number"] = 2
    waits = [{**wait, "task": "b", "task_name": "other", "uploaded_bytes": 0}, {**wait, "uploaded_bytes": 0}]
    assert followed(21, VERIFYING, waits=waits) == [
        "round 1: verifying",
        "round 1: verifying; 20.0 s so far. Round 1 of task 2 (pets) waits for gamma to verify the aggregation",
    ]
    at_work = {**VERIFYING, "jobs": [{"job": "AggregateJob", "fraction": 0, "note": ""}]}
    assert "gamma" not in followed(21, at_work, waits=waits)[1]


@pytest.mark.parametrize("progress", [VERIFYING, None], ids=["in a round", "before the first round"])
def test_a_halted_chain_is_reported_with_the_missing_validator(progress):
    said = followed(21, progress, is_halted=True, advice=f"Missing is {GAMMA[:12]}")
    assert said[-1].endswith("The chain has halted: Missing is gamma")
    assert followed(600, None, advice="this node has no dataset") == []


def test_a_blocking_step_is_reported_only_if_it_is_long(monkeypatch):
    said, heard = [], Event()
    with long_step(said.append, "counting"):
        pass
    assert said == []

    monkeypatch.setattr("bflnode.node.support.wait_notices.NOTICE_S", 0.01)
    with long_step(lambda line: (said.append(line), heard.set()), "counting"):
        assert heard.wait(DEADLINE_S)
    assert said[0].startswith("counting; ")


def test_a_wait_shows_the_download_of_the_final_model(monkeypatch):
    monkeypatch.setattr(wait_notices, "FIRST_LINE_S", 0)
    download = {"id": "m", "size_bytes": 2**23, "received_bytes": 2**21, "bytes_per_s": 10**6, "remaining_s": 6}
    reader = SimpleNamespace(
        is_running=True,
        rounds=lambda task: [{"status": "settled"}],
        result=lambda task: {"id": "m", "is_stored": False},
        status=lambda: {"downloads": [download]},
    )
    said, record = [], {"name": "pets", "number": 0, "id": "a", "status": "done", "terms": {}}
    assert (
        TrainingTask(SimpleNamespace(home=None), record, said.append)._outcome(reader, record) == "fetching the model"
    )
    assert said == ["pets: 2.0 MiB of 8.0 MiB, 8.00 Mbit/s, 6.0 s left"]


@pytest.mark.parametrize("is_own", [False, True])
def test_loading_a_large_own_model_says_that_the_trained_weights_replace_the_built_ones(is_own):
    said = []
    for size_bytes in (LARGE_MODEL_BYTES - 1, LARGE_MODEL_BYTES):
        task = {"specification": {"model_bytes": size_bytes}, "needs_code_approval": is_own}
        Delivery(None, task, said.append, None)._announce_loading()
    assert ["trained weights replace the built ones" in line for line in said] == [is_own]


@pytest.mark.parametrize(
    ("job", "note", "text"),
    [
        ("TrainJob", "step 12 of 80", "training (step 12 of 80)"),
        ("TrainJob", "epoch 1 of 2, loss 0.3100", "training (epoch 1 of 2)"),
        ("TrainJob", "starting", "training"),
        ("TrainJob", "loading recipe pets", "training (loading the model)"),
        ("TrainJob", "training with recipe pets (5d41402abc4b); 2.5 min so far", "training (2.5 min so far)"),
        ("AggregateJob", "part 4 of 20", "aggregating (15 %)"),
    ],
)
def test_a_job_is_described_in_words(job, note, text):
    assert job_text(job, 0.15, note) == text


def hold_jobs(monkeypatch, held, kind, node):
    """Keep one node's jobs of a kind at step 12 of 80 until `held` is set."""
    converse = handle.WorkerHandle._converse

    async def slow(self, worker, run, on_progress):
        if isinstance(run.job, kind) and self._log_path.is_relative_to(node.home.root):
            self._fraction, self._note = 0.15, "step 12 of 80"
            await held.wait()
        return await converse(self, worker, run, on_progress)

    monkeypatch.setattr(handle.WorkerHandle, "_converse", slow)


class SeenError(Exception):
    """Ends a wait."""


def stop_at_steps(line):
    if "step 12" in line or line.endswith(": final scoring"):
        raise SeenError(line)


def first_step_lines(reader, task, home):
    """The first progress lines with a step count, from `task result --wait` and from a notebook."""
    with pytest.raises(SeenError) as command:
        wait_for_end(reader, task)
    return [str(command.value), notebook_line(task, home)]


def notebook_line(task, home):
    with pytest.raises(SeenError) as seen:
        connect(home.root, report=stop_at_steps).training(task).wait(timeout=DEADLINE_S)
    return str(seen.value)


@pytest.mark.slow
async def test_every_view_shows_the_phase_and_only_the_owner_sees_the_steps(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(wait_notices, "FIRST_LINE_S", 0)
    monkeypatch.setattr("bflnode.node.studies.training.FIRST_LINE_S", 0)
    phase, steps = "training, 1 of 2 sites finished", "training (step 12 of 80)"
    net = small_network(tmp_path, validators=2)
    assert net.homes[0].load_genesis().tasks[0].specification.clients_min == 2, "the round waits for the held site"
    async with opened(net.homes) as nodes:
        here, trained, scored = nodes[0], trio.Event(), trio.Event()
        methods = RpcMethods(here, "")
        hold_jobs(monkeypatch, trained, TrainJob, here)
        hold_jobs(monkeypatch, scored, SiteScoreJob, here)
        async with going(nodes):
            await eventually(lambda: (now := learning_round(here)) and any(one.committed for one in now.clients))
            await eventually(lambda: here.workers.status().note == "step 12 of 80")

            assert f"{phase}; this node: {steps}" in " ".join((await by_command(here, "status")).output.split())
            assert f"{phase}; this node: {steps}." in await get(here, "/")
            assert f"{phase}." in await get(here, "/", is_anonymous=True)
            status, task = [await PublicMethods(methods.node, "").call(name, {}) for name in ("status", "task")]
            assert status["progress"] == [task["progress"]]
            assert (task["progress"]["jobs"], status["trainer"]["fraction"], status["trainer"]["note"]) == ([], 0, "")

            seen = []
            monkeypatch.setattr(task_wait, "notify", stop_at_steps)
            monkeypatch.setattr(
                task_wait, "wait_for_end", lambda *at: seen.extend(first_step_lines(*at[:2], here.home))
            )
            await by_command(here, "task", "result", "0", "--wait")
            headings = ("learning round 1 of 1", "digits: round 1")
            assert seen == [f"{heading}: {phase}; this node: {steps}" for heading in headings]

            PlainView().update(net, [SimpleNamespace(name="north", pid=1, status=await methods.status())])
            assert f"round 1: {phase}; north: {steps}" in capsys.readouterr().err

            trained.set()
            await eventually(lambda: here.final_scorer.scoring)
            assert (await methods.task())["progress"]["phase"] == "final scoring"
            monkeypatch.setattr(task_wait, "wait_for_end", lambda *at: seen.append(notebook_line(at[1], here.home)))
            await by_command(here, "task", "result", "0", "--wait", "-o", tmp_path / "model")
            assert seen[-1] == "digits: final scoring"
            assert "progress" not in await PublicMethods(methods.node, "").call("task", {})
            assert (await PublicMethods(methods.node, "").call("status", {}))["progress"] == []
            scored.set()
            await eventually(lambda: here.final_scorer.scoring is None)
            assert (await methods.status())["progress"] == []


@pytest.mark.slow
async def test_a_halted_chain_awaits_no_running_site(tmp_path, monkeypatch):
    homes = small_network(tmp_path, validators=2).homes
    accounts = [account_text(home.load_account()) for home in homes]
    for home in homes:
        hold_jobs(monkeypatch, trio.Event(), TrainJob, SimpleNamespace(home=home))

    async def awaited(methods):
        status, members, task = await methods.status(), await methods.members(), await methods.task()
        steps = {one["account"]: [step["kind"] for step in one["pending"]] for one in members["members"]}
        [wait], [progress] = status["waits"], status["progress"]
        assert {account for account in steps if "round" in steps[account]} == set(wait["awaited"])
        assert progress["sites"] == task["progress"]["sites"]
        return set(wait["awaited"]), progress["sites"]

    async with running(homes[:1]) as [here]:
        async with running(homes[1:]):
            await eventually(lambda: learning_round(here) and not here.watch.halt())
            assert await awaited(RpcMethods(here, "")) == (set(accounts), 2)
        await eventually(lambda: here.watch.halt() and accounts[1] not in here.watch.running_accounts())
        assert await awaited(RpcMethods(here, "")) == ({accounts[1]}, 0)
