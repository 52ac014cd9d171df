"""Random small networks of `torch.nn`'s common layers pass a notebook's comparison and the trial, in training mode.

Each is written as a notebook's cell. Its recipe runs in this process; `test_own_code.py` has the separate process.
"""

import json
import math
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest
import torch

from bflnode.fl.data.samples import save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.support.seeding import seeded
from bflnode.fl.train.own_check import batch_loss
from bflnode.node.studies.capture.recipe_check import TOLERANCE
from bflnode.node.studies.own_code import own_code
from tests.node.studies.capture.test_recipe_source import notebook

NETWORKS = 60

SAMPLES, CLASSES, WORDS = 30, 3, 7

PRELUDE = """
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parametrizations

class Residual(nn.Sequential):
    def forward(self, x):
        return x + super().forward(x)

class OverPositions(nn.Module):
    def __init__(self, layer):
        super().__init__()
        self.layer = layer
    def forward(self, x):
        x = x.transpose(1, 2)
        y = self.layer(x, x, x) if isinstance(self.layer, nn.MultiheadAttention) else self.layer(x)
        return (y[0] if isinstance(y, tuple) else y).transpose(1, 2)

class Words(nn.Embedding):
    def forward(self, x):
        return super().forward(x).transpose(1, 2)

class FunctionalDropout(nn.Module):
    def forward(self, x):
        return F.dropout(x, 0.3, self.training)

class Noise(nn.Module):
    def forward(self, x):
        return x + 0.1 * torch.randn_like(x) if self.training else x

class View(nn.Module):
    def forward(self, x):
        return x.view(x.size(0), -1)

def step(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1])

loss = nn.CrossEntropyLoss(label_smoothing=0.1)
"""

# In these, {c} is the number of channels, {n} a new one, {d} the number of spatial axes, and {shape} a sample's shape.
ACTIVATIONS = [
    *(f"nn.{name}()" for name in ("ReLU", "LeakyReLU", "GELU", "SiLU", "ELU", "SELU", "Tanh", "Sigmoid", "Hardswish")),
    *("nn.ReLU(inplace=True)", "nn.PReLU({c})", "nn.Softplus()"),
]
RANDOM = ["nn.Dropout(0.25)", "nn.AlphaDropout(0.2)", "nn.RReLU()", "FunctionalDropout()", "Noise()"]
DENSE = [
    *("nn.Linear({c}, {n})", "nn.LazyLinear({n})", "nn.BatchNorm1d({c})", "nn.LayerNorm({c})", "nn.RMSNorm({c})"),
    *("parametrizations.spectral_norm(nn.Linear({c}, {n}))", "Residual(nn.Linear({c}, {c}), nn.Dropout(0.1))"),
]
CONVOLUTIONS = [
    *("nn.Conv{d}d({c}, {n}, 3, padding=1)", "nn.Conv{d}d({c}, {n}, 1, bias=False)", "nn.LazyConv{d}d({n}, 2)"),
    *("nn.Conv{d}d({c}, {n}, 3, stride=2, padding=1)", "nn.Conv{d}d({c}, {c}, 3, padding='same', groups={c})"),
    "nn.Conv{d}d({c}, {n}, 3, padding=1, padding_mode='reflect')",
    "nn.ConvTranspose{d}d({c}, {n}, 2)",
    "parametrizations.weight_norm(nn.Conv{d}d({c}, {n}, 1))",
    "nn.utils.spectral_norm(nn.Conv{d}d({c}, {n}, 2))",
    "Residual(nn.Conv{d}d({c}, {c}, 3, padding=1), nn.Dropout(0.1))",
]
SPATIAL = [
    *("nn.BatchNorm{d}d({c})", "nn.BatchNorm{d}d({c}, momentum=None, affine=False)", "nn.GroupNorm(1, {c})"),
    *("nn.InstanceNorm{d}d({c}, affine=True, track_running_stats=True)", "nn.LayerNorm({shape})"),
    *("nn.LocalResponseNorm(2)", "nn.Dropout{d}d(0.2)", "nn.FeatureAlphaDropout(0.2)", "nn.ZeroPad{d}d(1)"),
    *("nn.MaxPool{d}d(2)", "nn.AvgPool{d}d(2)", "nn.AdaptiveAvgPool{d}d(3)", "nn.AdaptiveMaxPool{d}d(2)"),
    "nn.Upsample(scale_factor=1.5)",
]
SEQUENTIAL = [
    "OverPositions(nn.LSTM({c}, {n}, 2, dropout=0.2, batch_first=True))",
    "OverPositions(nn.GRU({c}, {n}, bidirectional=True, batch_first=True))",
    "OverPositions(nn.RNN({c}, {n}, batch_first=True))",
    "OverPositions(nn.MultiheadAttention({c}, 1, dropout=0.2, batch_first=True))",
    "OverPositions(nn.TransformerEncoderLayer({c}, 1, 8, batch_first=True))",
]

SHAPES = {"grey": (1, 8, 8), "colour": (3, 6, 6), "volume": (2, 4, 4, 4), "signal": (2, 9), "words": (6,), "rows": (5,)}


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def random_layers(draw, inputs, names):
    """The source of each layer. A draw is kept only if plain PyTorch can train the network with it."""
    layers = []

    def output(candidates):
        return torch.nn.Sequential(*(eval(text, names) for text in candidates))(inputs[:4].clone())

    def add(choices):
        shape = output(layers).shape[1:]
        for choice in draw.sample(choices, len(choices)):
            text = choice.format(c=shape[0], n=draw.randint(2, 6), d=len(shape) - 1, shape=list(shape))
            with suppress(RuntimeError, ValueError):
                (output([*layers, text]).sum() * torch.ones((), requires_grad=True)).backward()
                layers.append(text)
                return

    if not inputs.is_floating_point():
        add([f"Words({WORDS}, {{n}})", f"Words({WORDS}, {{n}}, padding_idx=0)"])
    if axes := output(layers).ndim - 2:
        add(CONVOLUTIONS)
        for _ in range(draw.randint(2, 5)):
            add(draw.choice([CONVOLUTIONS, SPATIAL, ACTIVATIONS, RANDOM, SEQUENTIAL if axes == 1 else SPATIAL]))
        add(["nn.Flatten()", "nn.Flatten()", "View()"])
    for _ in range(draw.randint(0 if axes else 2, 3)):
        add(draw.choice([DENSE, ACTIVATIONS, RANDOM]))
    add([f"nn.Linear({{c}}, {CLASSES})"])
    return layers + draw.choice([[], ["nn.LogSoftmax(1)"]])


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("seed", range(NETWORKS))
def test_a_random_network_passes_the_comparison_and_the_trial(tmp_path, capsys, seed):
    draw, kind = random.Random(seed), list(SHAPES)[seed % len(SHAPES)]
    with seeded(seed):
        shape = (SAMPLES, *SHAPES[kind])
        inputs = torch.randint(WORDS, shape) if kind == "words" else torch.rand(shape)
        layers = random_layers(draw, inputs, notebook(PRELUDE))
    print(cell := f"def build():\n    return nn.Sequential({', '.join(layers)})")
    names = notebook(PRELUDE, cell)
    code = own_code(names["build"], {role: names[role] for role in draw.choice([(), (), ("loss",), ("step",)])})
    written, data = code.written(), tmp_path / "data.npz"
    save_shard(data, load_memory((inputs.numpy(), (torch.arange(SAMPLES) % CLASSES).numpy())))
    with code.live(written) as live:
        expected, tensors = batch_loss(live, data)

    recipe = ModuleRecipe(SimpleNamespace(**notebook(written.text)))

    def call(function, tensors, module=None):
        request = {"action": "describe", "data": data, "module": module, "arguments": {}}
        request["function"] = function and f"bflnode.fl.train.own_check:{function}"
        return recipe.answer(request, dict(tensors), Config(1, 1, 8, 0.01, 0, "cpu", tmp_path, {}))[0]

    assert math.isclose(call("site_batch_loss", tensors)["loss"], expected, rel_tol=TOLERANCE)
    call("try_training", {}, json.loads(json.dumps(call("", {})["module"])))
    assert "trial step" not in capsys.readouterr().err
