"""Honest large values stay in a model, and absurd learned weights do not."""

import numpy as np
import pytest
import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.clipping import LARGEST_RECEIVED
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import evaluate
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round
from tests.fl.train.test_own_site import LABELS, ROWS, Site
from tests.fl.train.test_own_site import _restored_determinism as _restored_determinism

PRICE = 4_800_000.0


class Prices(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("scale", torch.tensor(PRICE))
        self.offset, self.norm, self.head = nn.Parameter(torch.tensor(PRICE)), nn.BatchNorm1d(4), nn.Linear(4, 2)

    def forward(self, inputs):
        return self.head(self.norm(inputs) * self.offset / self.scale)


@pytest.mark.parametrize("loss", [{}, {"loss": nn.functional.cross_entropy}])
def test_an_own_model_learns_raw_values_as_it_learns_scaled_ones(tmp_path, loss):
    losses = []
    for unit in (1, 20_000):
        site = Site(
            tmp_path, build_model=Prices, load_data=lambda *_, unit=unit: (unit * ROWS[:32], LABELS[:32]), **loss
        )
        site.initial = site.train()[1]["trained"]
        response, models = site.train()
        assert [models["trained"]["scale"], models["trained"]["offset"]] == pytest.approx([PRICE, PRICE])
        losses.append([response[stage]["metrics"]["loss"] for stage in ("received", "post")])
    assert losses[1] == pytest.approx(losses[0], rel=0.01)


def test_an_absurd_parameter_is_clipped_with_a_warning(tmp_path, capsys):
    site = Site(tmp_path, build_model=Prices, load_data=lambda *_: (ROWS[:32], LABELS[:32]))
    absurd = {name: np.full_like(site.initial[name], 3e38) for name in ("head.weight", "norm.running_mean")}
    site.initial = site.initial | absurd
    trained = site.train()[1]["trained"]
    assert np.abs(trained["head.weight"]).max() == pytest.approx(LARGEST_RECEIVED, rel=1e-4)
    assert np.abs(trained["norm.running_mean"]).max() < 10
    assert "parameter head.weight exceeds 2^20" in capsys.readouterr().err


@pytest.mark.slow
def test_a_built_in_network_is_measured_with_the_variances_of_raw_intensities():
    network, config = architecture("resnet18/1x16x16/2"), TrainingConfig(epochs=1, device="cpu")
    data = LabelledData(
        60_000 * np.random.default_rng(0).random((8, 1, 16, 16), np.float32), np.arange(8) % 2, ("a", "b")
    )
    model = serialize(
        run_round(
            SiteRound(network, data, config, SiteTraining()), parse(network.initial_weights(0), network.table), data
        ).trained
    )
    assert (
        run_round(SiteRound(network, data, config, SiteTraining()), parse(model, network.table), data).received.loss
        == evaluate(network, model, data).loss
    )
