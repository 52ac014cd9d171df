"""Own models that real nodes have trained: every way to use one gives the score that its node reported."""

import shutil

import numpy as np
import onnxruntime
import pytest
import torch
from safetensors.torch import load_file
from sklearn.datasets import load_digits
from torch import nn

import bflnode
from bflnode.datasets import load_shard
from bflnode.studies import StudyError, connect, start_testnet
from tests.node.command_line import complaint, read, run

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_recipes")]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.frozen = nn.Conv2d(1, 4, 3).requires_grad_(False)
        self.norm, self.out = nn.BatchNorm2d(4), nn.Linear(144, 10)

    def forward(self, images):
        return self.out(self.norm(self.frozen(images)).relu().flatten(1))


def denoiser():
    return nn.Conv1d(8, 8, 1)


def load_data(path, split):
    rows = torch.tensor(np.load(path)[f"x_{split}"][:, 0])
    return torch.utils.data.TensorDataset(rows, 1 - rows)


@pytest.fixture(scope="module")
def trained():
    digits = load_digits()
    with start_testnet((digits.images[:600, None] / 16, digits.target[:600]), 2) as net:
        classifier = net.train(Net, rounds=2, select="loss", name="net")
        regression = net.train(denoiser, load_data=load_data, loss=nn.functional.mse_loss, rounds=2, name="denoiser")
        classifier.wait(300), regression.wait(300)
    return net, classifier, regression


@pytest.fixture
def test(trained, tmp_path, monkeypatch):
    """The first site's test split, also in `inputs.npz`."""
    monkeypatch.chdir(tmp_path)
    split = load_shard(trained[0].home.shard).test
    np.savez("inputs.npz", inputs=split.inputs)
    return split


def test_each_delivery_of_a_classifier_has_the_reported_loss(trained, test):
    net, task, _ = trained
    choice, inputs = ("--home", net.home.root, "--task", "net"), torch.tensor(test.inputs)
    results = task.wait()
    rows = results.accuracy("loss").records
    reported = rows[0]["personalised"]
    assert all(row["local_only"] > 0 for row in rows)
    read("model", "get", "--format", "state-dict", "--prior", "-o", "weights", *choice)
    read("model", "get", "--format", "onnx", "--prior", "-o", "model.onnx", *choice)
    saved = torch.export.load(results.save("saved.pt2", "node0")).module()
    mine = Net().eval()
    mine.load_state_dict(load_file("weights"), strict=True)
    choice += ("--which", "personalised")

    probabilities = [
        mine(inputs).softmax(1).detach(),
        task.wait().model("node0")(inputs).softmax(1).detach(),
        saved(inputs).detach(),
        onnxruntime.InferenceSession("model.onnx").run(None, {"input": test.inputs})[0],
        [one["probabilities"] for one in read("model", "predict", "inputs.npz", *choice)["predictions"]],
    ]

    losses = [-np.log(np.asarray(one)[np.arange(len(test)), test.labels]).mean() for one in probabilities]
    assert [*losses, read("model", "eval", *choice)["loss"]] == pytest.approx([reported] * 6, rel=1e-4)


def test_each_delivery_of_the_global_model_has_the_pooled_rates(trained, test):
    net, task, _ = trained
    results, inputs = task.wait(), torch.tensor(test.inputs)
    choice, pooled, mine = (
        ("--home", net.home.root, "--task", "net", "--which", "global"),
        results.model(),
        Net().eval(),
    )
    read("model", "export", "--format", "state-dict", "-o", "weights", *choice)
    mine.load_state_dict(load_file("weights"), strict=True)

    losses = [
        nn.functional.cross_entropy(one(inputs), torch.tensor(test.labels)) for one in (pooled, pooled.classifier, mine)
    ]
    assert [one.item() for one in losses] == pytest.approx(
        [results.accuracy("loss").records[0]["global"]] * 3, rel=1e-4
    )
    assert pooled.class_rates.source == "pooled"


def test_a_model_with_its_own_loss_predicts_arrays_with_the_reported_loss(trained, test):
    net, _, task = trained
    choice, rows = ("--home", net.home.root, "--task", "denoiser", "--which", "personalised"), test.inputs[:, 0]
    np.savez("rows.npz", inputs=rows)

    assert "-o FILE.npz" in complaint(run("model", "predict", "rows.npz", *choice), 1)
    read("model", "predict", "rows.npz", "-o", "outputs.npz", *choice)
    outputs = np.load("outputs.npz")["outputs"], task.wait().model("node0").predict(torch.tensor(rows)).numpy()

    reported = task.wait().accuracy().records[0]["personalised"]
    assert [np.mean((one - (1 - rows)) ** 2) for one in outputs] == pytest.approx([reported] * 2, rel=1e-4)


def test_load_model_runs_only_the_named_or_approved_code(trained, tmp_path):
    net, task, _ = trained
    file, other = task.wait().save(tmp_path / "model"), shutil.copytree(task.code, tmp_path / "other")
    (other / "recipe.py").write_text("raise SystemExit")

    assert "frozen.weight" not in load_file(file)
    assert "frozen.weight" in bflnode.load_model(file, home=net.home.root).classifier.state_dict()
    with pytest.raises(ValueError, match="needs the code of recipe Net"):
        bflnode.load_model(file)
    with pytest.raises(ValueError, match="is not the recipe"):
        bflnode.load_model(file, recipe=other)

    (approval,) = (one for one in net.directory.glob("node1/data/recipes/*/*.json") if '"Net"' in one.read_text())
    approval.write_text(approval.read_text().replace('"sandbox": false', '"sandbox": true'))
    with pytest.raises(ValueError, match="approved only for a sandbox"):
        bflnode.load_model(file, home=net.directory / "node1")
    results = connect(net.directory / "node1").training("net").wait()
    with pytest.raises(StudyError, match="give recipe=") as refusal:
        results.model(class_rates="equal")
    advised = str(refusal.value).split("'")[-2]
    assert results.model(class_rates="equal", recipe=advised).id == task.wait().model().id
