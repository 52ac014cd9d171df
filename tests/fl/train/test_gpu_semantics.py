"""A user's step gets the tensor classes and may mix the devices that plain PyTorch and Lightning allow."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn

from bflnode.fl.data.samples import save_shard
from bflnode.fl.data.stored_samples import read_samples
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference
from bflnode.fl.models.batches import RepeatedPass, in_order, load_batches
from bflnode.fl.models.own_network import own_network
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.own_check import tried_network
from bflnode.fl.train.own_data import lazy_data
from bflnode.fl.train.trainer import fit
from tests.simulated_gpu import Machine

from .test_own_contract import X, Y, mlp


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def trained_on_the_gpu(folder, samples, **code):
    network = own_network(SimpleNamespace(**code))
    data = lazy_data(samples, network)
    with Machine(folder, 1).installed():
        module = tried_network(network, data, "cuda", print).build().to("cuda")
        fit(module, data, TrainingConfig(learning_rate=0.01, batch_size=10, epochs=1, seed=0, device="cuda"))
        return module.trainer().logged_means()


def detection_batch(samples):
    from torchvision import tv_tensors

    boxes = tv_tensors.BoundingBoxes([[0.0, 0, 1, 1]], format="XYXY", canvas_size=(2, 2), dtype=torch.float64)
    return {
        "image": tv_tensors.Image(torch.stack(samples).view(-1, 1, 2, 2)),
        "boxes": boxes,
        "mask": tv_tensors.Mask(torch.tensor([1, 0]).expand(2, 2)),
    }


def require_flipped_targets(batch):
    from torchvision.transforms import v2

    flipped = v2.RandomHorizontalFlip(1)(batch)
    assert (flipped["boxes"].tolist(), flipped["mask"].tolist()) == ([[1, 0, 2, 1]], [[0, 1], [0, 1]])


@pytest.mark.slow
def test_a_transform_in_a_step_flips_boxes_and_masks_in_the_trial_and_in_training(tmp_path):
    def step(model, batch):
        require_flipped_targets(batch)
        return model(batch["image"].flatten(1)).square().mean()

    trained_on_the_gpu(tmp_path, list(X), build_model=mlp, collate=detection_batch, step=step)


@pytest.mark.slow
def test_kept_and_pinned_batches_keep_their_classes(tmp_path):
    class Batches:
        def __getitem__(self, indices):
            batch = detection_batch(list(X[indices]))
            return batch | {"boxes": batch["boxes"].to(torch.float32)}

    repeated = RepeatedPass(Batches(), in_order(4, 2), torch.device("cpu"))
    for batch in (*repeated.batches(), *repeated.batches()):
        require_flipped_targets(batch)
    with Machine(tmp_path, 1).installed() as gpu:
        (batch,) = load_batches(Batches(), in_order(2, 2), torch.device("cuda"))
        require_flipped_targets(batch)
    assert gpu.counts["pinned uploads"] == 3


@pytest.mark.slow
def test_a_notebooks_stored_samples_keep_torchvisions_classes(tmp_path):
    from torchvision import tv_tensors

    given = detection_batch([X[0]]) | {
        "points": tv_tensors.KeyPoints([[0.0, 1]], canvas_size=(2, 2)),
        "none": tv_tensors.BoundingBoxes(torch.zeros(0, 4), format="CXCYWH", canvas_size=(2, 3), clamping_mode=None),
    }
    given["video"] = tv_tensors.Video(given["image"])
    save_shard(tmp_path / "data.npz", load_memory([given] * 10))
    found = read_samples(tmp_path / "data.npz").train[0]

    def described(sample):
        return {name: (type(one), vars(one), one.tolist()) for name, one in sample.items()}

    assert described(found) == described(given)


@pytest.mark.slow
@pytest.mark.parametrize("is_manual", [False, True])
def test_losses_and_logged_values_may_be_on_the_cpu_in_some_steps(tmp_path, is_manual):
    import lightning

    class Lit(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net, self.automatic_optimization = mlp(), not is_manual

        def training_step(self, batch, index):
            loss = nn.functional.cross_entropy(self.net(batch[0]), batch[1])
            nothing = torch.zeros((), requires_grad=True)
            self.log("mixed", loss * 0 + 1 if index % 2 else 0.0)
            self.log("numpy", np.float32(2))
            if is_manual:
                self.manual_backward(loss)
                self.manual_backward(nothing)
            return nothing if index == 2 else loss

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)

    assert trained_on_the_gpu(tmp_path, (X, Y), build_model=Lit) == {"mixed": 0.5, "numpy": 2}
