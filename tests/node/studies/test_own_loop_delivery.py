"""Hugging Face's `Trainer` as an own `train` on real nodes, in the sandbox: each delivery has the reported score."""

import numpy as np
import onnxruntime
import pytest
import torch
import transformers
from safetensors.torch import load_file
from sklearn.datasets import load_digits
from torch import nn

from bflnode.studies import start_testnet
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle
from tests.node.command_line import read

pytestmark = pytest.mark.slow

DIGITS = load_digits()
PIXELS, LABELS = DIGITS.data.astype(np.uint8), DIGITS.target


class Net(nn.Module):
    """Each site keeps its own `offset`."""

    def __init__(self):
        super().__init__()
        self.layer, self.offset = nn.Linear(64, 10), nn.Parameter(torch.zeros(10))

    def forward(self, pixels, labels=None):
        logits = self.layer(pixels / 16) + self.offset
        return {"logits": logits} | ({} if labels is None else {"loss": nn.functional.cross_entropy(logits, labels)})


def shared_layer(model):
    return dict(model.layer.named_parameters(prefix="layer"))


def train(model, data, config):
    arguments = transformers.TrainingArguments(
        "output",
        num_train_epochs=config.epochs,
        learning_rate=config.learning_rate,
        gradient_accumulation_steps=2,
        max_grad_norm=0.5,
        lr_scheduler_type="cosine",
        logging_steps=5,
    )
    return transformers.Trainer(model, arguments, train_dataset=data).train().metrics


def evaluate(model, data, _config):
    batch = next(iter(torch.utils.data.DataLoader(data, len(data))))
    output = model(**batch)
    return {"loss": output["loss"], "accuracy": (output["logits"].argmax(1) == batch["labels"]).float().mean()}


def samples(rows):
    return {"pixels": PIXELS[rows], "labels": LABELS[rows]}


def test_each_delivery_of_a_trainers_model_has_the_reported_loss(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows, zeros = np.arange(400, 500), np.flatnonzero(LABELS[:400] == 0)
    sites = {
        "north": (samples(np.arange(400)), samples(rows)),
        "south": (samples(zeros), samples(np.arange(500, 600))),
    }
    call = {"train": train, "evaluate": evaluate, "get_weights": shared_layer, "classes": list("0123456789")}
    call |= {"rounds": 2, "epochs": 2, "learning_rate": 0.05}
    with start_testnet(sites=sites, config={"training": {"sandbox": not bubblewrap_obstacle()}}) as net:
        task = net.train(Net, **call)
        results = task.wait(600)
        assert net.train(Net, **call).id == task.id
    north, south = results.accuracy("loss").records
    choice, inputs = ("--home", net.home.root, "--which", "personalised"), torch.tensor(PIXELS[rows])
    np.savez("inputs.npz", inputs=PIXELS[rows])
    read("model", "get", "--format", "state-dict", "-o", "weights", *choice)
    read("model", "get", "--format", "onnx", "-o", "model.onnx", *choice)
    mine = Net()
    mine.load_state_dict(load_file("weights"))

    logits = [
        mine(inputs)["logits"],
        results.model("north")(inputs)["logits"],
        np.log(results.model("north").predict_proba("inputs.npz")),
        onnxruntime.InferenceSession("model.onnx").run(None, {"input": PIXELS[rows]})[0],
        np.log([one["probabilities"] for one in read("model", "predict", "inputs.npz", *choice)["predictions"]]),
        results.model("north", which="local-only")(inputs)["logits"],
    ]

    losses = [nn.functional.cross_entropy(torch.as_tensor(one), torch.tensor(LABELS[rows])).item() for one in logits]
    assert losses == pytest.approx([north["personalised"]] * 5 + [north["local_only"]], rel=1e-4)
    assert north["personalised"] == pytest.approx(results.history("loss").records[1]["personalised"], rel=1e-4)
    assert mine.offset.any()
    assert south["served"] == "global"  # its own models have seen one class
    assert south["global"] < south["personalised"] < south["local_only"]
