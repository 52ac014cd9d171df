"""Nodes train as experiments do, and serve the personalised model that they measured."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
import trio

import bflnode
from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.rounds.duties import Train
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import as_float, load_shard, save_shard
from bflnode.fl.methods.method import ClientContext
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import logits, repeatable_torch
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import measure
from bflnode.node.duties.client import training_job
from bflnode.node.models.stored_models import stored_models
from bflnode.node.reports.site_model_text import is_shared_model_unfit
from bflnode.node.workers.jobs import TrainJob
from tests.fl.serving.export.test_graphs import run_onnx
from tests.node.command_line import read, run
from tests.node.duties.test_final_scoring import scored
from tests.node.networks import eventually
from tests.node.nodes import client_of, going, opened, running, settled_rounds, small_network, until, until_done
from tests.screens import one_screen

pytestmark = pytest.mark.slow

MLP = architecture("mlp/1x8x8/10")
REGULARISED = PriorRows(local_training="regularised", smooths_rates=True)


def network(folder, agreed=(), **options):
    agreed = {"wait_for_all": True, **dict(agreed)}
    return small_network(folder, **{"validators": 2, "rounds": 3, "alpha": 0.3, "agreed": agreed, **options}).homes


def simulated(node, method, slot, base, kept):
    """A node's round by an experiment's method."""
    specification, tools = all_tasks(node.chain.tree)[0].specification, node.duty_runner._work._tools
    job = training_job(specification, tools, base="", output="", slot=slot)
    config = TrainingConfig(epochs=job.epochs, learning_rate=job.learning_rate, seed=job.seed, device="cpu")
    shard, received = load_shard(node.home.shard), parse(node.blobs.get(base), MLP.table)
    local = ClientContext(
        client=0, round=slot.number, architecture=MLP, shard=shard, config=config, received=received, kept=kept
    )
    with repeatable_torch(1):
        return method.train(local)


def replayed(node, method):
    """The method's last update, after checking that it sends the node's bytes in every round."""
    kept = {}
    for settled in settled_rounds(node):
        own = client_of(settled, node.key.account)
        update = simulated(node, method, settled.slot, own.base, kept)
        assert serialize(update.sent) == serialize(parse(node.blobs.get(own.revealed.model), MLP.table))
        kept = update.kept
    return update


def stored_model(home):
    return stored_models(home, "personalised")[-1].path


async def test_every_command_serves_the_measured_model_after_a_restart_and_pruning(tmp_path):
    homes = network(tmp_path, {"image_shifts": "on", "min_steps": 7}, control=True)
    async with running(homes) as nodes:
        await until(nodes[0], lambda: settled_rounds(nodes[0]))
    home, place = homes[0], ("--home", homes[0].root)
    async with running(homes) as nodes:
        await until_done(nodes)
        await eventually(lambda: not list(home.own_models.glob("*.average")))
        model = replayed(nodes[0], replace(REGULARISED, image_shifts="on", min_steps=7, smooths_rates=True)).model
        await scored(nodes[0])
        measured = nodes[0].journal.entries()[-1].post
        first = client_of(settled_rounds(nodes[0])[0], nodes[0].key.account).revealed.model
    async with running(homes, storage={"keep_rounds": 1}) as nodes:
        await eventually(lambda: not nodes[0].blobs.has(first))
    shard = load_shard(home.shard)
    assert "regularised; image shifts on" in run("task", "show", 0, "--full", *place).output
    assert 0 in shard.train.histogram()
    assert stored_model(home).read_bytes() == MLP.dump(model.classifier)
    assert read("model", "eval", "--prior", *place)["loss"] == measured.loss == measure(model, shard.test).loss
    assert read("model", "eval", "--no-memory", *place)["loss"] != measured.loss
    final = [one for one in read("model", "eval", *place)["site"]["scores"] if one["kind"] == "personalised"]
    assert [one["metrics"]["loss"] for one in final] == [pytest.approx(measured.loss)]
    assert not read("model", "eval", "--cluster", 0, *place)["has_memory"]

    expected = torch.tensor(logits(model, shard.test.inputs)).softmax(1).float()
    assert expected.min() > 0
    np.savez(tmp_path / "new.npz", inputs=shard.test.inputs)
    for which, has_absent_classes in (("personalised", False), ("local-only", True)):
        said = run("model", "predict", tmp_path / "new.npz", "--which", which, *place).stderr
        assert (f"the {which} model never predicts" in said) == has_absent_classes
        assert said.count("therefore treats as rare") == (not has_absent_classes)
    remedy = "--which global --class-rates equal"
    absent = [str(label) for label, count in enumerate(shard.train.histogram()) if not count]
    site = read("model", "list", "--scores", *place)
    assert site["absent_classes"] == absent
    for command in (("list",), ("list", "--scores"), ("eval",), ("eval", "--which", "global")):
        said = " ".join(run("model", *command, *place).output.split())
        is_advised = "global" in command or not is_shared_model_unfit(site)
        assert (said.count("training data lacks"), said.count(remedy)) == (1, is_advised), site["scores"]
    assert one_screen("model", "list", "--scores", *place).startswith("task ")
    assert "training data lacks" not in run("model", "eval", *remedy.split(), *place).output
    predictions = read("model", "predict", tmp_path / "new.npz", "--prior", *place)["predictions"]
    assert [one["probability"] for one in predictions] == pytest.approx(expected.amax(1).tolist(), abs=1e-4)
    read("model", "get", "--prior", "-o", tmp_path / "own.safetensors", *place)
    exported = bflnode.load_model(tmp_path / "own.safetensors")
    torch.testing.assert_close(exported(torch.tensor(as_float(shard.test.inputs))).softmax(1), expected)
    pixels = (255 * as_float(shard.test.inputs)).astype(np.uint8)
    read("model", "get", "--prior", "--format", "onnx", "-o", tmp_path / "own.onnx", *place)
    found, _ = run_onnx((tmp_path / "own.onnx").read_bytes(), pixels)
    np.testing.assert_allclose(found, torch.tensor(logits(model, pixels)).softmax(1), rtol=1e-3)

    stored_model(home).write_bytes(b"damaged")
    assert "--no-memory uses the shared model" in run("model", "eval", "--prior", *place).stderr


async def test_plain_training_is_the_released_method(tmp_path):
    async with running(network(tmp_path, rounds=2, agreed={"local_training": "plain"})) as nodes:
        await until_done(nodes)
        replayed(nodes[0], PriorRows())
        await scored(nodes[0])
    evaluate = ("model", "eval", "--prior", "--home", nodes[0].home.root)
    before = read(*evaluate)
    assert before["memory"]["share"] == 0.5
    await trio.Path(before["memory"]["path"]).unlink()  # a backup has no blobs
    restored = read(*evaluate)
    assert (restored["applied"], restored["loss"], restored["cautions"]) == (before["applied"], before["loss"], [])
    stored_model(nodes[0].home).unlink()
    assert "last update is missing" in read(*evaluate)["cautions"][0]


async def test_compression_and_a_final_evaluation_round_do_not_change_the_served_model(tmp_path):
    async with running(network(tmp_path, {"compression": "int8", "select": "loss"})) as nodes:
        await until_done(nodes)
        losses = [entry.post.loss for entry in nodes[0].journal.entries() if entry.post]
    answer = read("model", "eval", "--prior", "--home", nodes[0].home.root)
    assert (answer["loss"], answer.get("has_missed_round")) == (losses[-1], None)


async def test_rejected_training_leaves_the_average_and_is_served_only_with_a_warning(tmp_path, monkeypatch):
    async with opened(network(tmp_path, validators=3, rounds=4, alpha=0)) as nodes:
        continued, stored, execute = [], [], nodes[0].workers._execute

        def averages():
            return sorted(path.suffixes[0] for path in nodes[0].home.own_models.glob("*.average"))

        async def diverging(job, on_progress):
            if isinstance(job, TrainJob):
                continued.append(Path(job.personal.previous_path).suffixes[:1])
                stored.append(averages())
                job = replace(job, learning_rate=1.0) if len(continued) % 2 == 0 else job
            return await execute(job, on_progress)

        monkeypatch.setattr(nodes[0].workers, "_execute", diverging)
        for module in ("client", "personalisation"):  # at the task's end
            monkeypatch.setattr(f"bflnode.node.duties.{module}.discard_averages", lambda *_: None)
        async with going(nodes):
            await until_done(nodes)
        exclusions = [client_of(settled, nodes[0].key.account).exclusion for settled in settled_rounds(nodes[0])]
    assert exclusions == [Exclusion.NONE, Exclusion.OVERSIZED] * 2
    assert continued == [[], [".1"], [".1"], [".3"]]
    assert (stored, averages()) == ([[], [".1"], [".1", ".2"], [".3"]], [])
    warned = ["was rejected" in run("model", "eval", "--prior", "--home", node.home.root).stderr for node in nodes]
    assert warned == [True, False, False]


async def test_the_average_counts_each_round_once_and_only_on_the_same_data(tmp_path, monkeypatch):
    async with opened(network(tmp_path, validators=1, rounds=9)) as [node]:
        work, home, duties = node.duty_runner._work, node.home, []
        train = work.train

        async def intercept(duty: Train, _last):
            duties.append(duty)
            await trio.sleep_forever()

        async def check(number, kept, attempt=0):
            """Train a round from a new base model, and expect the result that follows from this state."""
            slot = replace(duties[0].slot, number=number, attempt=attempt)
            base = node.blobs.put(MLP.initial_weights(10 * number + attempt))
            specification = replace(duties[0].specification, momentum_permille=0)
            await train(replace(duties[0], slot=slot, base=base, specification=specification), None)
            await work.personaliser.finish(slot.task)
            update = simulated(node, replace(REGULARISED, momentum=0), slot, base, kept)
            assert stored_model(home).read_bytes() == MLP.dump(update.model.classifier)
            return update.kept

        monkeypatch.setattr(work, "train", intercept)
        async with going([node]):
            await eventually(lambda: duties)
            first = await check(1, {})
            await check(2, first)
            second = await check(2, first, attempt=1)
            await check(4, second)
            averages = list(home.own_models.glob("*.average"))
            assert len(averages) == 2
            for path in averages:
                path.write_bytes(b"damaged")
            await check(6, {})
            shard = load_shard(home.shard)
            save_shard(home.shard, replace(shard, train=shard.train.take(np.arange(50))))
            await check(7, {})
