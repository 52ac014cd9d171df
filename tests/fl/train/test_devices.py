"""A site's round on the strict simulated GPU, which must give the results of the CPU."""

import gc
from dataclasses import asdict, replace
from types import ModuleType

import numpy as np
import pytest

from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.models.architectures import architecture
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.support.devices import Batching, batching
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.weights import parse
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import REGULARISED, SiteTraining, TrainingOptions
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round
from tests.simulated_gpu import Machine

BATCH_SIZE = 8

SOURCE = """
import numpy as np, torch
from torch import nn

device, seen = torch.device("cuda" if torch.cuda.is_available() else "cpu"), []

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body, self.extra, self.fc = nn.Linear(64, 16), {extra}, nn.Linear(16, 10)

    def forward(self, x):
        x = self.body(x.flatten(1))
        seen.append((len(x), x.dtype))
        {forward}

def build_model():
    return Net()

{more}
"""


def source(extra="nn.ReLU()", forward="return self.fc(self.extra(x))", more=""):
    return SOURCE.format(extra=extra, forward=forward, more=more)


AUTOCAST = "with torch.autocast(x.device.type, torch.bfloat16): return self.fc(self.extra(x))"

MODELS = {
    "BatchNorm": source("nn.BatchNorm1d(16)"),
    "frozen layers": source("nn.Sequential(nn.Linear(16, 4096), nn.Linear(4096, 16)).requires_grad_(False)"),
    "transformer": source(
        "nn.TransformerEncoderLayer(4, 2, 8, batch_first=True, bias=False)",
        "return self.fc(self.extra(x.view(-1, 4, 4)).flatten(1))",
    ),
    "weighted loss module": source(more="loss = nn.CrossEntropyLoss(torch.arange(1.0, 11))"),
    "evaluate": source(
        more="def evaluate(model, data, config): return {'top': model(data[:4][0].to(config.device)).max()}"
    ),
    "model.to(device)": source(more="def build_model(): return Net().to(device)"),
    "first RNN state": source(
        "nn.GRU(16, 16)", "return self.fc(self.extra(x[None], torch.zeros(1, len(x), 16, device=device))[0][0])"
    ),
    "constant on device": source("torch.ones(16, device=device)", "return self.fc(x * self.extra)"),
    "x.to(device)": source(forward="return self.fc(x.to(device))"),
    "autocast": source("nn.Linear(16, 16)", AUTOCAST),
    "autocast with float32 logits": source("nn.Linear(16, 16)", f"{AUTOCAST}.float()"),
}

CPU_ONLY = {
    "CPU constant": source("torch.ones(16)", "return self.fc(x * self.extra)"),
    "CPU class weights": source(more="def loss(x, y): return nn.functional.cross_entropy(x, y, torch.ones(10))"),
}
"""These fail on a GPU in plain PyTorch too. `tests/fl/recipes/test_devices.py` has their fallback."""


@pytest.fixture(scope="module")
def shard():
    digits = load_digits()
    return Shard(digits.train.take(np.arange(30)), digits.test.take(np.arange(20)))


@pytest.fixture
def data(shard, tmp_path):
    save_shard(tmp_path / "data.npz", shard)
    return tmp_path / "data.npz"


class Site:
    """A recipe as its process runs it."""

    def __init__(self, text, data, device, **settings):
        self.code = ModuleType("recipe")
        exec(text, vars(self.code))  # noqa: S102 - the sources above
        self._recipe, self._data, self._batching = ModuleRecipe(self.code), data, Batching(BATCH_SIZE, **settings)
        self._config = Config(1, 1, BATCH_SIZE, 0.01, 0, device, data.parent, {})
        self.start = self.call("", {})[1]

    def call(self, function, tensors, **arguments):
        request = {"data": str(self._data), "action": "describe", "function": function, "arguments": arguments}
        with batching(self._batching):
            return self._recipe.answer(request, dict(tensors), self._config)

    def round(self):
        """The models of a round, and the personalised model's test loss."""
        settings = asdict(TrainingOptions(local_training=REGULARISED, image_shifts="off").for_task())
        given = bundled({"start": self.start, "before": self.start})
        _, models = self.call("bflnode.fl.train.own_site:run_round", given, settings=settings, share=1, age=1)
        report, _ = self.call("bflnode.fl.train.own_site:evaluate_model", unbundled(models)["personal"])
        return np.concatenate([*models.values(), report["metrics"]["loss"]], axis=None)

    def predictions(self, inputs):
        given = bundled({"model": self.start, "samples": {"inputs": inputs}})
        return self.call("bflnode.fl.serving.own_calls:predict", given, counts=[])[1]["outputs"]


@pytest.mark.parametrize("name", MODELS)
def test_an_own_model_trains_and_predicts_on_the_gpu_in_batches_of_the_tasks_size(name, data, shard):
    expected = Site(MODELS[name], data, "cpu").round()
    with Machine(data.parent, 1).installed() as gpu:
        site = Site(MODELS[name], data, "cuda")
        np.testing.assert_allclose(site.round(), expected, atol=1e-3)
        assert site.predictions(shard.test.inputs).shape == (20, 10)
    assert gpu.counts["backward"] >= 4
    assert gpu.counts["pinned uploads"] >= 8
    assert max(size for size, _ in site.code.seen) == BATCH_SIZE


@pytest.mark.parametrize("name", CPU_ONLY)
def test_a_users_cpu_tensor_fails_only_on_the_gpu(name, data):
    Site(CPU_ONLY[name], data, "cpu").round()
    with Machine(data.parent, 1).installed(), pytest.raises(Failure, match="on the same device"):
        Site(CPU_ONLY[name], data, "cuda").round()


@pytest.mark.parametrize(("device", "expected"), [("cuda", False), ("cpu", True)])
def test_an_own_model_gets_deterministic_kernels_only_on_the_cpu(data, device, expected):
    forward = "modes.add(torch.are_deterministic_algorithms_enabled()); return self.fc(x)"
    with Machine(data.parent, 1).installed():
        site = Site(source(forward=forward, more="modes = set()"), data, device)
        site.round()
    assert any(site.code.modes) is expected


def test_frozen_weights_are_on_the_gpu_once_and_only_during_a_call(data):
    with Machine(data.parent, 1).installed() as gpu:
        site = Site(MODELS["frozen layers"], data, "cuda")
        site.round()
    gc.collect()
    assert (round(gpu.peak_bytes / (2 * 16 * 4096 * 4)), gpu.held_bytes) == (1, 0)


def test_a_sites_settings_change_its_round_but_not_the_passes_that_validators_compare(data, shard):
    plain, mixed = (Site(source(), data, "cpu", precision=one) for one in ("float32", "bfloat16"))
    assert 0 < abs(plain.round()[-1] - mixed.round()[-1]) < 0.05
    mixed.code.seen.clear()
    probe = bundled({"model": mixed.start, "probe": {"inputs": shard.test.inputs}})
    mixed.call("bflnode.fl.train.own_site:embed", probe)
    mixed.call("bflnode.fl.train.own_site:validation_loss", mixed.start)
    assert mixed.code.seen == [(20, mixed.code.torch.float32)] * 2


def test_personalisation_reads_each_sample_once(data):
    counting = """
reads = []
class Counted(list):
    def __getitem__(self, index):
        reads.append(len(self))
        return super().__getitem__(index)
def load_data(path, split):
    return Counted(zip(np.load(path)[f"x_{split}"], np.load(path)[f"y_{split}"]))
"""
    site = Site(source("nn.BatchNorm1d(16)", more=counting), data, "cpu")
    site.round()
    site.code.reads.clear()
    site.round()
    assert site.code.reads.count(30) == 3 * 30  # the epoch, the update's BatchNorm statistics, and personalisation


@pytest.mark.parametrize("name", ["linear", "mlp", "cnn", "convnet", pytest.param("resnet18", marks=pytest.mark.slow)])
@pytest.mark.parametrize(("personalises", "share"), [(True, 1), (False, 0.5)], ids=["personalised", "interpolated"])
def test_a_built_in_network_trains_on_the_gpu_and_in_mixed_precision(name, personalises, share, shard, tmp_path):
    # The simulated GPU uses oneDNN, whose bfloat16 gradient is wrong where a strided convolution gets a single pixel.
    network = architecture(f"{name}/1x24x24/10")
    start = parse(network.initial_weights(0), network.table)
    shard = Shard(*(replace(part, inputs=part.inputs.repeat(3, 2).repeat(3, 3)) for part in (shard.train, shard.test)))

    def loss(device, precision):
        config = TrainingConfig(epochs=1, device=device)
        with batching(Batching(config.batch_size, precision=precision)):
            return run_round(
                SiteRound(network, shard.train, config, SiteTraining(has_prior=True, personalises=personalises)),
                start,
                shard.test,
                share=share,
            ).losses[0]

    with Machine(tmp_path, 1).installed() as gpu:
        assert loss("cuda", "bfloat16") == pytest.approx(loss("cpu", "float32"), rel=0.05)
    assert gpu.counts["uploads"]
