"""A site's own file has its table's scaling and its personal layers, and the global file has nothing of the site."""

import re
from pathlib import Path

import numpy as np
import onnxruntime
import pandas as pd
import pytest
import torch
from torch import nn

import bflnode
from bflnode.datasets import load_shard
from bflnode.fl.models.model_file import read_model
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.studies import connect
from tests.node.command_line import read, run

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_recipes")]

RANDOM = np.random.default_rng(0)
TABLE = pd.DataFrame({"age": RANDOM.normal(60, 12, 240).round(), "sugar": RANDOM.normal(5.5, 1, 240).round(1)})
OUTCOMES = np.where((TABLE.age - 60) / 12 > TABLE.sugar - 5.5, "ill", "well")


def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(2, 8), nn.BatchNorm1d(8), nn.Linear(8, 2))


def get_weights(model):
    return dict(model[1].named_parameters(prefix="1"))


def train(model, data, _config):
    optimiser = torch.optim.Adam(model.parameters(), 0.03)
    for _ in range(6):
        for inputs, targets in torch.utils.data.DataLoader(data, 16, shuffle=True, drop_last=True):
            optimiser.zero_grad()
            nn.functional.cross_entropy(model(inputs), targets).backward()
            optimiser.step()


def evaluate(model, data, _config):
    inputs, targets = next(iter(torch.utils.data.DataLoader(data, len(data))))
    return {"loss": nn.functional.cross_entropy(model(inputs), targets).item()}


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder, said = tmp_path_factory.mktemp("sites"), []
    TABLE.assign(outcome=OUTCOMES).to_csv(folder / "patients.csv", index=False)
    options = ("--outcome", "outcome", "--epsilon", 0, "-v", 1, "--rounds", 1, "--no-control", "-o", folder / "net")
    assert run("testnet", "init", "--data", folder / "patients.csv", *options).exit_code == 0
    loop = {"train": train, "evaluate": evaluate, "get_weights": get_weights, "classes": ["ill", "well"]}
    try:
        assert run("testnet", "up", folder / "net").exit_code == 0
        node = connect(folder / "net" / "node0", report=said.append)
        task = node.train(build_model, data="shard", rounds=1, name="loop", **loop)
        RecipeStore(node.home).add(task.code, ["shard"])
        results = task.wait(600)
    finally:
        run("testnet", "down", folder / "net")
    return node.home, results, said


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_sites_file_has_its_layers_and_takes_its_table_by_every_way_out(trained):
    home, results, said = trained
    results.save("saved", which="personalised")
    assert Path("saved").stat().st_mode & 0o077 == 0
    trust = re.search(r'trust="(\w+)"', said[-1])[1]
    choice = ("--home", home.root, "--task", "loop", "--which", "personalised")
    read("model", "export", "-o", "exported", *choice)
    read("model", "export", "-o", "model.onnx", *choice)
    models = [results.model(which="personalised"), bflnode.load_model(home.root, task="loop", which="personalised")]
    models += [bflnode.load_model(file, trust=trust) for file in ("saved", "exported")]

    test = load_shard(home.shard).test
    losses = [nn.functional.cross_entropy(one(torch.tensor(test.inputs)), torch.tensor(test.labels)) for one in models]
    assert [one.item() for one in losses] == pytest.approx(
        [results.accuracy().records[0]["personalised"]] * 4, rel=1e-4
    )
    labels = [one.predict_labels(TABLE) for one in models]
    scores = onnxruntime.InferenceSession("model.onnx").run(None, {"input": TABLE.to_numpy("float32")})[0]
    labels.append(np.array(["ill", "well"])[scores.argmax(1)])
    assert [(one == labels[0]).all() for one in labels] == [True] * 5
    assert (labels[0] == OUTCOMES).mean() > 0.8


def test_the_global_file_has_nothing_of_the_site_and_says_so(trained):
    home, results, said = trained
    results.save("saved")
    trust = re.search(r'trust="(\w+)"', said[-1])[1]
    warnings = run(
        "model", "export", "-o", "exported", "--home", home.root, "--task", "loop", "--which", "global"
    ).stderr
    read("task", "result", "loop", "--described", "-o", "result", "--home", home.root)

    assert "personal layers or BatchNorm statistics" in warnings
    assert any(line.startswith("Warning: The global model was scored with the personal layers") for line in said)
    assert any("personal layers or BatchNorm statistics" in note for note in results.accuracy().notes)
    for file in "saved", "exported", "result":
        found = read_model(Path(file).read_bytes())[1]
        assert (found.schema, found.site_schema, found.site_mapping, found.local_tensors) == ("", "", "", b"")
        for given in TABLE, TABLE.to_numpy("float32"):
            with pytest.raises(ValueError, match="bflnode model predict TABLE --which global"):
                bflnode.load_model(file, trust=trust).predict_labels(given)
    TABLE.to_csv("new.csv", index=False)
    predicted = read("model", "predict", "new.csv", "--which", "global", "--home", home.root, "--task", "loop")
    assert len(predicted["predictions"]) == len(TABLE)
    assert not read_model(results.save("bare", include_code=False).read_bytes())[1].code
