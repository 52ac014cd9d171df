"""An own model's layers are trained in the modes that its author's loop would give them."""

from copy import deepcopy
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models import inference
from bflnode.fl.models.own_network import own_network
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from bflnode.fl.train.trainer import fit, together

IMAGES = 3 + 0.1 * torch.randn(5, 1, 4, 4, generator=torch.Generator().manual_seed(0))
LABELS = torch.arange(5) % 2
DATA = LabelledData(IMAGES.numpy(), LABELS.numpy(), ("a", "b"))
SEED, RATE = 3, 0.05


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def normalised():
    """With one image, the first BatchNorm layer has 16 values per channel, and the second has one."""
    image_layers = nn.Conv2d(1, 2, 1), nn.BatchNorm2d(2), nn.Flatten()
    return nn.Sequential(*image_layers, nn.Linear(32, 3), nn.BatchNorm1d(3), nn.Linear(3, 2))


def trained(build, batch_size, **hooks):
    """The model before and after one epoch of gradient descent."""
    module = own_network(SimpleNamespace(build_model=build, **hooks)).build()
    start = deepcopy(module.model)
    settings = {"batch_size": batch_size, "epochs": 1, "seed": SEED}
    fit(module, DATA, TrainingConfig(optimiser="sgd", learning_rate=RATE, **settings))
    return start, module.model


@pytest.mark.parametrize("batch_size", [1, 2])
def test_a_single_sample_skips_only_layers_with_one_value_per_channel(batch_size):
    expected, model = trained(normalised, batch_size)
    sgd = torch.optim.SGD(expected.parameters(), RATE)
    for rows in torch.randperm(5, generator=torch.Generator().manual_seed(SEED)).split(batch_size):
        expected[4].train(len(rows) > 1)
        sgd.zero_grad()
        functional.cross_entropy(expected(IMAGES[rows]), LABELS[rows]).backward()
        sgd.step()
    torch.testing.assert_close(dict(model.named_parameters()), dict(expected.named_parameters()))
    assert not any(layer._forward_pre_hooks or layer._forward_hooks for layer in model.modules())


def assert_calibrated(model):
    activations = model[0](IMAGES).flatten(2)
    torch.testing.assert_close(model[1].running_mean, activations.mean((0, 2)))
    torch.testing.assert_close(model[1].running_var, activations.var(2).mean(0))
    assert model[4].running_var.tolist() == [1, 1, 1]


def test_statistics_are_recalibrated_on_single_samples():
    assert_calibrated(trained(normalised, 1)[1])


def test_the_personalised_model_is_recalibrated_on_single_samples():
    network = own_network(SimpleNamespace(build_model=normalised)).checked(DATA.inputs)
    site = SiteRound(network, DATA, TrainingConfig(batch_size=1), SiteTraining(has_prior=True, personalises=True))
    module = network.build()
    together([site.work(module, network.initial_tensors(0))])
    assert_calibrated(module.model)


def test_recalibration_changes_no_other_buffer():
    def build():
        model = normalised()
        model.register_buffer("seen", torch.zeros(()))
        return model

    def step(model, batch):
        model.seen += len(batch[0])
        return functional.cross_entropy(model(batch[0]), batch[1])

    assert trained(build, 5, step=step)[1].seen == 5


def test_a_mode_that_a_step_sets_lasts_for_the_epoch():
    modes = []

    def step(model, batch):
        modes.append(model[1].training)
        model[1].eval()
        return functional.cross_entropy(model(batch[0]), batch[1])

    trained(lambda: nn.Sequential(nn.Flatten(), nn.Dropout(), nn.Linear(16, 2)), 2, step=step)
    assert modes == [True, False, False]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_lightning_layers_that_are_built_in_evaluation_mode_stay_so(tmp_path):
    import lightning

    class Lit(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.backbone = nn.Sequential(nn.Conv2d(1, 2, 1), nn.BatchNorm2d(2), nn.Dropout(), nn.Flatten()).eval()
            self.head = nn.Linear(32, 2)

        def training_step(self, batch, _):
            return functional.cross_entropy(self.head(self.backbone(batch[0])), batch[1])

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), RATE)

    expected, model = trained(Lit, 5)
    trainer = lightning.Trainer(max_epochs=1, barebones=True, accelerator="cpu", default_root_dir=tmp_path)
    trainer.fit(expected, DataLoader(TensorDataset(IMAGES, LABELS), 5))
    torch.testing.assert_close(model.state_dict(), expected.state_dict())
