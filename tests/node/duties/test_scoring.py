"""A site that was offline fetches and evaluates the final model; every report and export then agrees with that."""

import csv
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import trio
from sklearn.metrics import log_loss

import bflnode
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.fl.data.samples import save_shard
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import serialize
from bflnode.node.duties.scoring import Scorer
from bflnode.node.models.served_task import write_choice
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import WORKER_MESSAGES
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import TERMS, accept, network, publish
from tests.consensus.harness import blob
from tests.consensus.rounds.test_sums import ALL, SHAPE, aggregate, release, terms, vote
from tests.fl.serving.export.test_graphs import run_torch
from tests.node.command_line import complaint, read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.duties.contexts import duty_context
from tests.node.stored_homes import home_of

pytestmark = pytest.mark.usefixtures("cached_baselines")

DRAW = np.random.default_rng(0)
X = DRAW.normal(size=(600, 2)).round(3)
ILL = (DRAW.random(600) < 1 / (1 + np.exp(2 - 2 * X[:, 0]))).astype(int)
PRICE = 120 + 10 * X[:, 0] + DRAW.normal(size=600)
COLUMNS = {name: {"centre": 0, "scale": 1} for name in "ab"}
CLASSIFIER = {"classes": {"well": [0], "ill": [1]}}, ILL


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))


def finished(schema, model, is_newton):
    classes, output = len(schema.class_names), manifest_of([model]).id
    chosen = terms() if is_newton else replace(TERMS, epsilon_milli=2000)
    chosen = replace(chosen, schema=manifest_of([schema.to_bytes()]).id, class_names=schema.class_names)
    shape = {**SHAPE, "rounds": 1, "architecture": f"linear/1x1x2/{classes}", "classes": classes}
    harness = network() if is_newton else network(edition=7)  # from edition 8, fine-tuning repairs a bad linear model
    task = publish(harness, chosen, **shape)
    accept(harness)
    harness.block(*(harness.register(actor, histogram=(100 // classes,) * classes, task=task) for actor in ALL))
    if is_newton:
        release(harness)
        vote(harness)
        harness.block(aggregate(harness, outputs=sum_outputs(output, blob("state"))))
    else:
        harness.play_to(Phase.AGGREGATE)
        body = replace(harness.aggregate().body, outputs=(output, output))
        harness.block(harness.sign(harness.actor(harness.round.aggregator), body))
    harness.block(*(harness.attest(actor) for actor in ALL))
    return harness


def returned_site(target, outcomes, weight, bias, is_newton=True):
    schema = Schema.from_document({"target": "y", "columns": COLUMNS, **target})
    model = serialize({"decision.bias": np.float32(bias), "decision.weight": np.float32(weight)})
    harness = finished(schema, model, is_newton)
    home = home_of(Path("home").absolute(), harness)
    np.savetxt("rows.csv", np.column_stack([X, outcomes]), "%g", ",", header="a,b,y", comments="")
    save_shard(home.shard, load("table", Path("rows.csv"), LoadOptions(table=TableOptions(schema=schema))))
    write_choice(home, harness.task_id.hex())
    blobs, peers, jobs = BlobStore(home.blobs), {}, []

    async def attempt(wanted, max_bytes):
        return wanted in peers and bool(blobs.put(peers[wanted]))

    async def work(job):
        jobs.append(scorer.scoring.id)
        return WORKER_MESSAGES.decode(WORKER_MESSAGES.encode(run_job(job, print, 1))[4:])

    trainer = SimpleNamespace(run=work)
    tools = duty_context(home, harness, blobs=blobs, exchange=SimpleNamespace(attempt=attempt), workers=trainer)
    scorer = Scorer(harness, tools, trainer)
    trio.run(scorer.catch_up)
    assert not jobs
    peers.update({manifest_of([content]).id: content for content in (model, schema.to_bytes())})
    trio.run(scorer.catch_up)
    trio.run(Scorer(harness, tools, trainer).catch_up)  # as after a restart
    assert (jobs, scorer.scoring) == ([harness.task_id], None)
    return home


def predicted(key, *options):
    return np.array([one[key] for one in read("model", "predict", "rows.csv", *options)["predictions"]])


@pytest.mark.slow
def test_reports_and_predictions_of_a_newton_task_use_the_same_models():
    home = returned_site(*CLASSIFIER, [[0, 0], [0, 1]], [0, 0])
    found = read("status")["accuracy"]["comparison"]
    assert found == read("model", "eval")["comparison"] == read("model", "eval", "--no-prior")["comparison"]
    assert found["global_model"]["auc"] < 0.65 < 0.8 < found["fine_tuned"]["auc"]
    on_file = read("model", "eval", "--data", "rows.csv")["comparison"]
    assert log_loss(ILL, predicted("probabilities")) == pytest.approx(on_file["fine_tuned"]["loss"])
    risks = 1 / (1 + np.exp(-X[:, 1].clip(-3, 3)))
    assert predicted("probabilities", "--no-prior")[:, 1] == pytest.approx(risks, abs=0.04)
    with visitor(home) as browser:
        pages = [browser.get(address).text for address in ("/me", "/tasks/order")]
    for text in *pages, run("journal", "--full").stdout, run("model", "eval").stdout:
        assert "Calibration of the probability of ill" in text
        assert all(f"{found[name]['loss']:.3f}" in text for name in ("global_model", "fine_tuned", "local_only"))

    read("model", "get", "--described", "-o", "model.safetensors")
    model = bflnode.load_model("model.safetensors")
    assert (predicted("label", "--no-prior", "--threshold", 0.2) == (risks >= 0.2)).all()
    assert (model.predict(model.read("rows.csv"), threshold=0.2, positive="well") == (risks > 0.8)).all()


def test_a_site_of_a_gradient_task_is_told_that_it_does_better_alone():
    returned_site(*CLASSIFIER, [[0, 0], [-4, 0]], [0, 0], is_newton=False)
    assert read("journal")[-1]["comparison"] == read("model", "eval")["comparison"]
    assert "worse after round 1: loss" in run("status").stdout


@pytest.mark.slow
def test_a_numeric_target_is_predicted_evaluated_and_exported_in_its_units():
    home = returned_site({"numeric_target": {"centre": 100, "scale": 10}}, PRICE, [[10, 0]], [100])
    found = read("model", "eval")
    assert found["comparison"]["global_model"]["rmse"] == pytest.approx(20, abs=0.5)
    assert (found["rmse"], found["accuracy"]) == (pytest.approx(1, abs=0.3), None)
    assert found["metrics"] == read("journal")[-1]["metrics"]["post"]
    with visitor(home) as browser:
        assert "R²" in browser.get("/me").text
    assert all("R²" in run(*command).stdout for command in (["journal"], ["model", "eval"]))
    assert "predicts a number" in complaint(run("model", "predict", "rows.csv", "--threshold", 0.5), 1)
    assert "a 0.126 (+1.26)" in run("model", "predict", "rows.csv", "--no-prior").stdout

    read("model", "predict", "rows.csv", "-o", "out.csv")
    written = [float(row["predicted y"]) for row in csv.DictReader(Path("out.csv").read_text("utf-8-sig").splitlines())]
    read("model", "get", "--format", "torch", "--prior", "-o", "model.pt2")
    values, about = run_torch(Path("model.pt2").read_bytes(), np.float32(X))
    assert (values[:, 0], about["target"]) == (pytest.approx(written, abs=1e-3), "y")
    read("model", "get", "--described", "-o", "model.safetensors")
    model = bflnode.load_model("model.safetensors")
    assert model.predict(model.read("rows.csv")).numpy() == pytest.approx(predicted("value", "--no-prior"))
