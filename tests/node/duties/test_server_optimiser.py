"""Server optimisers on real nodes: validators re-execute them, with plain, compressed and masked updates."""

import numpy as np
import pytest

import bflnode
from bflnode.consensus.chain.transaction import Fault
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.task_model import task_model
from bflnode.fl.tensors.arithmetic import mean
from bflnode.fl.tensors.weights import parse
from bflnode.node.journal import Journal
from bflnode.node.models.stored_models import stored_models
from bflnode.node.privacy.held import own_model_path
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import read, run
from tests.node.duties.test_compression import verified
from tests.node.nodes import running, settled_rounds, small_network, until_done

MODEL = task_model("mlp/1x8x8/10")


async def run_task(folder, **settings):
    homes = small_network(folder, validators=3, rounds=3, rule="paa", similarity="updates", agreed=settings).homes
    async with running(homes) as nodes:
        await until_done(nodes)
        rounds, blobs = settled_rounds(nodes[0]), nodes[0].blobs
        sent = [client.revealed.model for one in rounds for client in one.clients]
        files = {blob: blobs.get(blob) for one in rounds for blob in (one.clients[0].base, *one.aggregation.outputs)}
        files |= {blob: blobs.get(blob) for blob in sent}
    assert {vote.fault for one in rounds for vote in one.attestations} == {Fault.NONE}
    assert [one.state for one in rounds[1:]] == [one.aggregation.outputs[1] for one in rounds[:-1]]
    assert verified(homes[0]) == (True, [3])
    return homes[0], rounds, files


@pytest.mark.slow
async def test_momentum_carries_over_from_round_to_round(tmp_path):
    home, rounds, files = await run_task(tmp_path, server_optimiser="momentum", eta=0.8, beta1=0.5)
    velocity = {}
    for one in rounds:
        base, output = (parse(files[blob], MODEL.table) for blob in (one.clients[0].base, one.aggregation.outputs[-1]))
        sent = [parse(files[client.revealed.model], MODEL.table) for client in one.clients]
        for name, average in mean(sent, [client.samples for client in one.clients]).items():
            velocity[name] = 0.5 * velocity.get(name, 0) + average - base[name]
            np.testing.assert_allclose(output[name], base[name] + 0.8 * velocity[name], atol=1e-6)
    place = ("--round", 3, "--home", home.root)
    model, moments, _ = (blob.hex() for blob in rounds[-1].aggregation.outputs)
    assert read("model", "get", "--cluster", 1, "-o", tmp_path / "global", *place)["id"] == model
    assert [row["id"] for row in read("model", "list", *place) if row["kind"] == "solver-state"] == [moments]
    origins = [row["origin"] for row in read("model", "list", *place) if row["kind"] == "cluster"]
    assert origins == ["cluster 0 of round 3", "cluster 1 of round 3 (global model)"]


@pytest.mark.parametrize("other", [{"secure_aggregation": True}, {"compression": "int8", "combination": "median"}])
@pytest.mark.slow
async def test_adam_works_with(tmp_path, other):
    home, rounds, files = await run_task(tmp_path, server_optimiser="adam", eta=0.003, tau=1e-9, **other)
    first = rounds[0]
    base, output = (parse(files[blob], MODEL.table) for blob in (first.clients[0].base, first.aggregation.outputs[-1]))
    step = 0.003 * (1 - 0.99**2) ** 0.5 / (1 - 0.9**2)  # whatever the size of the first update
    assert max(np.abs(output[name] - base[name]).max() for name in base) == pytest.approx(step, rel=1e-3)
    check_personalised_model(home, tmp_path, is_masked="secure_aggregation" in other)


def check_personalised_model(home, folder, *, is_masked):
    """It is the last trained model, with no label prior, compression or mask, and never among the peers' files."""
    (stored,), place = stored_models(home, "personalised")[-1:], ("--home", home.root)
    post = Journal(home.rounds).entries()[-1].post
    own, shared = (read("model", "eval", *option, *place) for option in (("--which", "personalised"), ("--no-prior",)))
    assert own["applied"] == {"kind": "personalised", "id": stored.id, "round": 3, "class_rates": None}
    assert own["loss"] == pytest.approx(post.loss, rel=1e-5)
    assert shared["applied"]["id"] == shared["id"] != stored.id
    assert not BlobStore(home.blobs, is_shared=True).has(bytes.fromhex(stored.id))
    if is_masked:
        assert stored.path.read_bytes() == own_model_path(home, bytes.fromhex(stored.task)).read_bytes()

    result = read("model", "export", "--which", "global", "-o", folder / "global", *place)
    assert result["applied"]["id"] == shared["id"]
    output = run("model", "export", "--which", "personalised", "-o", folder / "own", *place).stdout
    assert "personalised: do not share it" in output
    model, test = bflnode.load_model(folder / "own"), load_shard(home.shard).test
    assert np.mean(model.predict(test.inputs) == test.labels) == pytest.approx(post.accuracy)

    for one in stored_models(home, "personalised"):
        one.path.unlink()
    assert read("model", "eval", *place)["applied"] == {**shared["applied"], "kind": "global"}
    assert "no personalised model" in run("model", "eval", "--which", "personalised", *place).stderr
