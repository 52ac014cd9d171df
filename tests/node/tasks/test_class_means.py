"""Private heads from class means: the choice of the method, its budget, and the model that a site receives."""

import tomllib
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import trio

import bflnode
from benchmarks.private_heads import run_task
from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.terms import NO_BLOB, terms_faults, unsupported_term
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.fl.data.samples import load_shard, save_shard
from bflnode.fl.loaders.datasets import load
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.sums.class_means.blend import blended
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.tensors.weights import serialize
from bflnode.node.duties.scoring import Scorer
from bflnode.node.membership.founding.network_file import NetworkFile, draft_for_model, founding_task
from bflnode.node.models.served_task import write_choice
from bflnode.node.privacy.guarantee import privacy_text, rounds_share
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.inputs import load_options
from bflnode.node.tasks.notes import task_notes
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import nest, parse_settings
from bflnode.node.testnets.folder import TestnetOptions as Options
from bflnode.node.testnets.task import task_settings
from bflnode.node.workers.handlers import run_job
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import accept, network, publish
from tests.consensus.harness import blob
from tests.consensus.rounds.test_sums import ALL, SHAPE, aggregate, release, terms, vote
from tests.fl.encoders.tiny import install_tiny
from tests.node.command_line import read, run
from tests.node.duties.contexts import duty_context
from tests.node.stored_homes import home_of
from tests.node.tasks.site_data import TOPICS, write_texts

TEXT = {"encoder": "minilm", "text": "text", "target": "label", "classes": list(TOPICS)}

FOR_GRADIENTS = [
    {"rounds": 10},
    {"training.learning_rate": 4.0},
    {"architecture": "mlp"},
    {"solver": "gradient"},
    {"compression": "int8"},
    {"combination": "median"},
    {"server_optimiser": "adam"},
    {"select": "accuracy", "patience": 2},
]


def settings_of(settings):
    return parse_settings(nest({"name": "order", "reward": 1, "epsilon": 2, **TEXT, **settings}))


def drafted(settings):
    return build_draft(settings_of(settings), Path())


def notes(task):
    return " ".join(task_notes(task.body.specification, task.body.terms, task.model.manifest))


@pytest.mark.parametrize("settings", [{}, {"rounds": 3}, {"secure_aggregation": True}, {"shared_noise": True}])
def test_a_private_encoder_task_defaults_to_class_means(settings):
    task = drafted(settings)
    sums = task.body.terms.sums

    assert (sums.method, task.body.specification.rounds) == (Method.CLASS_MEANS, 3)
    assert (sums.shares_noise, "merely tie" in notes(task)) == ("shared_noise" in settings, not sums.shares_noise)
    assert [rounds_share(task.body.terms, 3, [number]) for number in (1, 2, 3)] == [0.05, 0.9, 0.05]
    assert "clipped embeddings" in privacy_text(task.body.terms)


@pytest.mark.parametrize("settings", FOR_GRADIENTS)
def test_a_setting_for_gradient_steps_keeps_dp_sgd_and_conflicts_with_class_means(settings):
    task = drafted(settings)

    assert (task.body.terms.sums, "trained with DP-SGD" in notes(task)) == (None, True)
    with pytest.raises(TaskSettingsError, match=next(iter(settings))):
        drafted({"shared_noise": True, **settings})


@pytest.mark.parametrize(
    ("settings", "named"),
    [({"initial": "start"}, "initial"), ({"pay": "shapley"}, "shapley"), ({"epsilon": 0}, "needs epsilon")],
)
def test_class_means_refuse_a_warm_start_shapley_pay_and_exact_sums(settings, named):
    with pytest.raises(TaskSettingsError, match=f'solver = "class-means" .*{named}'):
        drafted({"solver": "class-means", **settings})


def test_class_means_need_noise_and_edition_5():
    asked = drafted({"solver": "class-means"}).body.terms

    assert drafted({"epsilon": 0}).body.terms.sums is None
    assert [unsupported_term(asked, rules_of(edition)) for edition in (4, 5)] == ["sums.method", ""]


def test_the_chain_refuses_other_rounds_and_sums_without_noise():
    body = drafted({}).body
    faults = terms_faults(replace(body.specification, rounds=4), replace(body.terms, epsilon_milli=0))
    assert [fault.field for fault in faults] == ["specification.rounds", "terms.epsilon_milli"]


def test_the_default_rounds_of_a_testnet_or_a_drafted_network_file_do_not_select_dp_sgd():
    agreed = {"encoder": "resnet18", "epsilon": 2}
    document = tomllib.loads(draft_for_model(TEXT).replace("# epsilon = 0", "epsilon = 2"))
    founding = founding_task(NetworkFile.model_validate(document), Path())

    assert founding.body.terms.sums.method is Method.CLASS_MEANS
    assert task_settings(Options(agreed=agreed)).solver == "class-means"
    assert task_settings(Options(agreed={**agreed, "rounds": 5})).trains_locally


def home_after_a_round(task, model):
    """A home whose chain has settled one round with this model."""
    specification, harness = task.body.specification, network()
    chosen = replace(terms(Method.CLASS_MEANS), schema=NO_BLOB, manifest=task.body.terms.manifest)
    number = publish(
        harness, chosen, **{**SHAPE, "rounds": 3, "architecture": specification.architecture, "classes": 3}
    )
    accept(harness)
    harness.block(*(harness.register(actor, histogram=(33,) * 3, task=number) for actor in ALL))
    release(harness)
    vote(harness)
    harness.block(aggregate(harness, outputs=sum_outputs(manifest_of([model]).id, blob("state"))))
    harness.block(*(harness.attest(actor) for actor in ALL))
    home = home_of(Path("home").absolute(), harness)
    write_choice(home, harness.task_id.hex())
    for content in (model, task.manifest):
        BlobStore(home.blobs).put(content)
    return home, harness


def test_reports_predictions_and_exports_all_use_the_blend(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))
    install_tiny("bert", tmp_path, monkeypatch)
    tiny = {"encoder": "tiny/bert"}
    shard = load("table", write_texts(Path("texts.csv")), load_options(settings_of(tiny), Path()))
    head = run_task([shard] * 3, "shared", 1).model
    home, harness = home_after_a_round(drafted(tiny), serialize(head))
    save_shard(home.shard, shard)

    async def attempt(wanted, max_bytes):
        return True

    async def work(job):
        return run_job(job, print, 1)

    trainer = SimpleNamespace(run=work)
    tools = duty_context(home, harness, exchange=SimpleNamespace(attempt=attempt), workers=trainer)
    trio.run(Scorer(harness, tools, trainer).catch_up)
    own, test = blended(head, load_shard(home.shard).train), shard.test

    comparison = read("journal")[-1]["comparison"]
    assert comparison == read("model", "eval")["comparison"]
    for name, model in (("fine_tuned", own), ("global_model", head)):
        loss = -log_probabilities(linear_outputs(model, test.inputs))[np.arange(len(test)), test.labels].mean()
        assert comparison[name]["loss"] == pytest.approx(loss, rel=1e-4)
    assert comparison["fine_tuned"]["loss"] < 0.9 * comparison["global_model"]["loss"]
    assert run("status").exit_code == 0

    read("model", "get", "--prior", "-o", "own.safetensors")
    loaded = bflnode.load_model("own.safetensors")
    inputs = loaded.read("texts.csv", text="text")
    expected = np.exp(log_probabilities(linear_outputs(own, np.asarray(inputs))))
    predictions = read("model", "predict", "texts.csv", "--text", "text")["predictions"]
    assert np.array([one["probabilities"] for one in predictions]) == pytest.approx(expected, abs=1e-4)
    assert loaded(inputs).softmax(1).detach().numpy() == pytest.approx(expected, abs=1e-4)
