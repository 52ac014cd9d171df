"""Compressed updates on real nodes, beside the other features; and the disk use that is predicted."""

from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.chain.transaction import Fault
from bflnode.fl.models.task_model import compressed_format, task_model
from bflnode.fl.tensors.compression import DecodedModel, encoded
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event, PrivacyLedger
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.tasks.sizing import footprint
from bflnode.node.workers.job_files import write_trained
from bflnode.node.workers.jobs import TrainJob
from bflnode.storage.blob_store import Pins
from tests.node.command_line import read, run
from tests.node.duties.test_dishonest import Cheat
from tests.node.networks import eventually
from tests.node.nodes import client_of, going, opened, running, settled_rounds, small_network, until_done

INT8 = {"compression": "int8"}
MODEL = task_model("mlp/1x8x8/10")
LAYOUT = compressed_format(MODEL)
NO_COUNTS = bytes(8 * MODEL.classes)


def verified(home):
    answer = read("chain", "verify", "--reexecute", "--home", home.root)
    return answer["is_valid"], [task["reexecuted"] for task in answer["reexecution"]]


def watch_training(node, monkeypatch):
    """Each of a node's trained models, which a second run of the job gives uncompressed, and its held files."""
    seen, execute = [], node.workers._execute

    async def watched(job, on_progress):
        if isinstance(job, TrainJob):
            await execute(replace(job, compresses=False), on_progress)
            seen.append((parse(Path(job.output_path).read_bytes(), MODEL.table), list(node.home.held.glob("*"))))
        return await execute(job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", watched)
    return seen


@pytest.mark.slow
async def test_no_rounding_error_is_kept_and_every_command_decodes_updates(tmp_path, monkeypatch):
    homes = small_network(tmp_path, validators=3, rounds=3, agreed=INT8).homes
    async with opened(homes) as nodes:
        node, trained = nodes[0], watch_training(nodes[0], monkeypatch)
        async with going(nodes):
            await until_done(nodes)
            await eventually(lambda: not list(node.home.held.glob("*")) and not list(node.home.scratch.iterdir()))
        assert not any(held for _, held in trained)
        for settled, (tensors, _) in zip(settled_rounds(node), trained, strict=True):
            own = client_of(settled, node.key.account)
            base = parse(node.blobs.get(own.base), MODEL.table)
            update = node.blobs.get(own.revealed.model)
            assert update[: -len(NO_COUNTS)] == encoded(LAYOUT, tensors, base)
            assert {vote.fault for vote in settled.attestations} == {Fault.NONE}
    assert verified(homes[0]) == (True, [3])
    place, account = ("--home", homes[0].root), node.key.account.hex()
    read("model", "get", "--client", account, "--round", 3, "--raw", "-o", tmp_path / "own", *place)
    assert (tmp_path / "own").read_bytes() == serialize(DecodedModel(LAYOUT, update[: -len(NO_COUNTS)], base))
    assert read("model", "eval", "--prior", *place)["has_memory"]
    sent = read("model", "get", "--client", account, "--round", 3, "--compressed", "-o", tmp_path / "sent", *place)
    assert (sent["id"], (tmp_path / "sent").read_bytes()) == (own.revealed.model.hex(), update)
    read("proof", "model", "--client", account, "--round", 3, "-o", tmp_path / "proof", *place)
    check = ("proof", "check", tmp_path / "proof", "--genesis", homes[0].genesis_file, "--model")
    assert read(*check, tmp_path / "sent")["model_file"] == "client's model"
    assert "model get --compressed" in run(*check, tmp_path / "own").output
    read("model", "pin", sent["id"][:16], *place)
    assert Pins(homes[0].blobs).all() == {own.revealed.model, own.base}
    assert f"model unpin {own.base.hex()[:12]}" in run("model", "unpin", sent["id"][:16], *place).stderr


@pytest.mark.parametrize(
    "options",
    [
        {"rule": "paa", "combination": "median", "pay": "shapley", "agreed": INT8},
        {"agreed": INT8 | {"epsilon": 2}},
    ],
    ids=["prototypes and Shapley pay", "differential privacy"],
)
@pytest.mark.slow
async def test_compression_works_with(tmp_path, options):
    homes = small_network(tmp_path, validators=2, rounds=2, **options).homes
    async with running(homes) as nodes:
        await until_done(nodes)
        sent = [client_of(settled, nodes[0].key.account).revealed for settled in settled_rounds(nodes[0])]
    charged = [entry for entry in PrivacyLedger(homes[0].privacy_ledger).entries() if entry.event is Event.MODEL]
    size = nodes[0].chain.genesis.tasks[0].terms.compressed_bytes
    assert [(one.model.hex(), one.size) for one in sent] == [(entry.blob, size) for entry in charged]
    assert all(entry.cost for entry in charged) == ("epsilon" in options["agreed"])
    assert verified(homes[0]) == (True, [2])


async def test_a_model_that_the_gate_refuses_leaves_no_update(tmp_path, monkeypatch):
    refused = []

    def refuse(self, context, task, entry, release=Gate.release):
        if entry.event is Event.MODEL:
            refused.append(entry)
            raise PolicyError("closed")
        release(self, context, task, entry)

    monkeypatch.setattr(Gate, "release", refuse)
    async with running(small_network(tmp_path, validators=1, rounds=2, agreed=INT8).homes) as [node]:
        await eventually(lambda: refused and node.duty_runner.failures.all())
        await eventually(lambda: not [*node.home.held.glob("*"), *node.home.scratch.iterdir()])


class FreeRider(Cheat):
    async def train(self, duty, last):
        base = parse(self._tools.blobs.get(duty.base), MODEL.table)
        return await self.commit_to(duty, self._tools.blobs.put(encoded(LAYOUT, base, base) + NO_COUNTS))


async def test_an_update_that_changes_nothing_is_not_paid(tmp_path):
    async with opened(small_network(tmp_path, validators=3, min_clients=2, agreed=INT8).homes) as nodes:
        FreeRider(nodes[0])
        async with going(nodes):
            await until_done(nodes)
        clients = [client_of(settled_rounds(nodes[1])[0], node.key.account) for node in nodes]
    assert [(client.exclusion is Exclusion.NONE, client.gross > 0) for client in clients] == [
        (False, False),
        *[(True, True)] * 2,
    ]


@pytest.mark.slow
async def test_blobs_stay_within_the_prediction_of_the_pruning_window(tmp_path):
    homes = small_network(tmp_path, validators=2, rounds=6, rule="paa", similarity="updates", agreed=INT8).homes
    async with running(homes, storage={"keep_rounds": 2}) as nodes:
        await until_done(nodes)
        task, blobs = nodes[0].chain.genesis.tasks[0], nodes[0].blobs
        predicted = footprint(task.specification, task.terms, 2, keep_rounds=2)
        running_round = predicted.download_bytes + 3 * MODEL.size_bytes
        # The global model of the round before the window was nobody's base.
        await eventually(lambda: blobs.used_size() == predicted.disk_bytes - running_round - MODEL.size_bytes)


@pytest.mark.slow
async def test_sites_that_learn_nothing_reveal_their_base_model_and_the_task_converges(tmp_path, monkeypatch):
    homes = small_network(tmp_path, validators=2, rounds=5, agreed=INT8).homes
    async with opened(homes) as nodes:
        for node in nodes:

            async def lazy(job, on_progress, execute=node.workers._execute):
                result = await execute(job, on_progress)
                if isinstance(job, TrainJob):
                    write_trained(job, MODEL, parse(Path(job.base_path).read_bytes(), MODEL.table))
                return result

            monkeypatch.setattr(node.workers, "_execute", lazy)
        async with going(nodes):
            await until_done(nodes)
        rounds = settled_rounds(nodes[0])
    assert [[(one.is_unchanged, one.gross) for one in settled.clients] for settled in rounds] == [[(True, 0)] * 2] * 3
    assert verified(homes[0]) == (True, [3]), "the first output differs from the initial model by its class counts"
    assert "done (converged)" in run("task", "show", "0", "--home", homes[0].root).output
    assert run("reward", "audit", "--home", homes[0].root).exit_code == 0
