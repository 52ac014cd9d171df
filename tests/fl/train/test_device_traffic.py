"""What training copies to and from a simulated GPU."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

from bflnode.fl.data.samples import LabelledData, numbered_classes
from bflnode.fl.models import inference
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.models.own_network import own_network
from bflnode.fl.train import stacked_training
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.own_data import lazy_data
from bflnode.fl.train.trainer import fit
from tests.simulated_gpu import Machine

RANDOM = np.random.default_rng(0)
DATA = LabelledData(RANDOM.integers(256, size=(30, 2, 16, 16), dtype=np.uint8), np.arange(30) % 3, numbered_classes(3))


@pytest.fixture
def gpu(tmp_path, monkeypatch):
    monkeypatch.setattr(stacked_training, "WINDOW_VALUES", 1)
    monkeypatch.setattr(inference, "_determinism", "error")
    with Machine(tmp_path, 1).installed() as installed:
        yield installed


def model_and_data(name):
    if name != "own":
        described = architecture(f"{name}/2x16x16/3")
        return described.load(described.initial_weights(0)), DATA
    described = own_network(SimpleNamespace(build_model=lambda: nn.Sequential(nn.Flatten(), nn.Linear(512, 3))))
    dataset = TensorDataset(torch.from_numpy(DATA.inputs), torch.from_numpy(DATA.labels))
    return described.with_tensors(described.initial_tensors(0)), lazy_data(dataset, described)


def trained(name, device, epochs=2):
    module, data = model_and_data(name)
    fit(module.to(device), data, TrainingConfig(epochs=epochs, batch_size=8, shifts_images=name == "cnn"))
    return get_tensors(module)


@pytest.mark.parametrize(
    "name", ["linear", "mlp", "cnn", "convnet", "own", pytest.param("resnet18", marks=pytest.mark.slow)]
)
def test_the_host_reads_from_the_gpu_once_per_epoch(gpu, name):
    trained(name, "cuda", epochs=1)
    after_one = gpu.counts["downloads"]
    trained(name, "cuda", epochs=3)
    assert gpu.counts["downloads"] - 2 * after_one == 2


@pytest.mark.parametrize("name", ["mlp", "cnn", "own"])
def test_samples_stay_on_the_gpu_if_they_fit_and_are_streamed_otherwise(gpu, name):
    expected, uploads = trained(name, "cpu"), []
    for gpu.free_bytes in (2**30, DATA.inputs.nbytes):
        gpu.counts.clear()
        found = trained(name, "cuda")
        uploads.append(gpu.counts["pinned uploads"])
        for key, tensor in expected.items():
            np.testing.assert_allclose(found[key], tensor, atol=1e-4)
    assert uploads[1] - uploads[0] == 8, "each of the eight batches sends its inputs and labels in place of its indices"


@pytest.mark.parametrize(("limit", "downloads"), [(2**24, 1), (40, 2)])
def test_outputs_are_read_back_together_up_to_a_limit(gpu, monkeypatch, limit, downloads):
    monkeypatch.setattr(inference, "INFERENCE_BATCH", 8)
    monkeypatch.setattr(inference, "MAX_DEVICE_OUTPUTS", limit)
    module, _ = model_and_data("mlp")
    expected = inference.logits(module, DATA.inputs)
    np.testing.assert_array_equal(inference.logits(module.to("cuda"), DATA.inputs), expected)
    assert gpu.counts["downloads"] == downloads
