"""The training steps before publication, and the frozen tensors that training changes."""

import ast
import copy
import re
import runpy
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from bflnode.fl.models import inference
from bflnode.fl.models.frozen_names import declared_names
from bflnode.fl.models.own_network import OwnModelError, own_network
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.own_check import COMPARED_SAMPLES
from bflnode.fl.train.own_data import lazy_data
from bflnode.fl.train.trainer import fit

from .test_own_contract import EPOCHS, RATE, Task, X, Y, mlp, slope_step


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def try_training(task, size=8, **arguments):
    task.call("train.own_check:try_training", {}, size=size, **arguments)


def advised_line(refusal):
    return ast.literal_eval(re.search(r"set SEND_FROZEN = (\[.*?\]) in", str(refusal.value))[1])


class Smoothed(nn.Module):
    def __init__(self, *last):
        super().__init__()
        self.base, self.net = nn.Linear(4, 4).requires_grad_(False), mlp(2, *last)
        self.ema = copy.deepcopy(self.net).requires_grad_(False)

    def forward(self, rows):
        return (self.net if self.training else self.ema)(self.base(rows))


def in_place(slow, fast):
    slow.lerp_(fast.detach(), 0.2)


def through_data(slow, fast):
    slow.data.mul_(0.9999).add_(fast.data, alpha=0.0001)


def by_assignment(slow, fast):
    slow.data = 0.8 * slow.data + 0.2 * fast.data


def averaging(update=in_place, *, when=lambda model: model.training):
    def step(model, batch):
        if when(model):
            for slow, fast in zip(model.ema.parameters(), model.net.parameters(), strict=True):
                update(slow, fast)
        return functional.cross_entropy(model(batch[0]), batch[1])

    return step


@pytest.mark.parametrize("update", [in_place, through_data, by_assignment])
def test_a_moving_average_is_refused_with_a_line_that_sends_it_and_nothing_else(tmp_path, update):
    with pytest.raises(Failure, match=r"the frozen tensors ema\.0\.weight, ema\.0\.bias, ema\.2\.weight") as refusal:
        try_training(Task(tmp_path, Smoothed, (X, Y), step=averaging(update)))
    task = Task(tmp_path, Smoothed, (X, Y), step=averaging(update), SEND_FROZEN=advised_line(refusal))
    try_training(task)
    assert {name.partition(".")[0] for name in task.weights} == {"net", "ema"}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("is_manual", [False, True])
def test_a_lightning_module_needs_the_line_too(tmp_path, is_manual):
    import lightning

    class Lit(Smoothed, lightning.LightningModule):
        automatic_optimization = not is_manual

        def training_step(self, batch):
            loss = averaging(when=bool)(self, batch)
            if is_manual:
                self.manual_backward(loss)
                self.optimizers().step()
                self.optimizers().zero_grad()
            return loss

        def configure_optimizers(self):
            return torch.optim.Adam(self.net.parameters(), RATE)

    with pytest.raises(Failure) as refusal:
        try_training(Task(tmp_path, Lit, (X, Y)))
    try_training(task := Task(tmp_path, Lit, (X, Y), SEND_FROZEN=advised_line(refusal)))
    initial = task.weights["ema.0.weight"].copy()
    assert task.train()["loss"] < 0.2
    assert not np.allclose(task.weights["ema.0.weight"], initial)


@pytest.mark.slow
def test_a_named_moving_average_is_delivered_as_in_plain_pytorch(tmp_path):
    step = averaging(when=lambda _: True)  # also called for the test loss, which must not move it
    task = Task(tmp_path, Smoothed, (X, Y), step=step, optimiser=torch.optim.SGD, SEND_FROZEN=["ema"])
    plain = task.delivered().classifier.train()
    sgd = torch.optim.SGD(plain.net.parameters(), RATE)
    for _ in range(EPOCHS):
        sgd.zero_grad()
        step(plain, (X, Y)).backward()
        sgd.step()
    task.train(size=len(X))
    torch.testing.assert_close(task.delivered().classifier.state_dict(), plain.state_dict())


def test_copies_share_only_the_frozen_tensors_that_stay_constant():
    network = own_network(SimpleNamespace(build_model=Smoothed, step=averaging(when=bool), SEND_FROZEN=["ema"]))
    first, second, unshared = network.build(), network.build(), network.build(shares_frozen=False)

    def shared(one, other):
        return [name for name, own in one.state_dict().items() if own.is_set_to(other.state_dict()[name])]

    assert shared(first.model, second.model) == shared(first.model, network.template) == ["base.weight", "base.bias"]
    assert shared(unshared.model, network.template) == []
    first.model.net[0].weight.data += 1
    first.own_objective(first.eval(), X, Y)
    assert torch.equal(first.model.ema[0].weight, second.model.ema[0].weight)


def test_a_named_batch_norm_layer_is_in_training_mode_as_in_plain_pytorch():
    def modes(**names):
        code = SimpleNamespace(build_model=lambda: Smoothed(nn.BatchNorm1d(2)), step=averaging(), **names)
        network = own_network(code)
        return network.build().train().model.ema[3].training, "ema.3.running_var" in network.names

    assert (modes(), modes(SEND_FROZEN=["ema"])) == ((False, False), (True, True))


def test_one_changed_tensor_of_a_frozen_backbone_is_named_alone(tmp_path):
    def build():
        return nn.Sequential(mlp(4).requires_grad_(False), nn.Linear(4, 4))

    def step(model, batch):
        model[0][2].bias.copy_(batch[0][0])
        return slope_step(model, batch)

    with pytest.raises(Failure) as refusal:
        try_training(Task(tmp_path, build, (X, X), step=step, SEND_FROZEN=["0.0.bias"]))
    assert advised_line(refusal) == ["0.0.bias", "0.2"]


def test_a_change_that_starts_after_the_trial_stops_a_site_and_any_other_training(tmp_path):
    steps = []
    step = averaging(when=lambda model: model.training and (steps.append(1) or len(steps) > 10))
    task = Task(tmp_path, Smoothed, (X, Y), step=step)
    try_training(task)
    with pytest.raises(Failure, match=r"the frozen tensors ema\.0\.weight"):
        task.train()
    network = own_network(task.code)
    with pytest.raises(OwnModelError, match=r"the frozen tensors ema\.0\.weight"):
        fit(network.build(), lazy_data((X, Y), network), TrainingConfig(epochs=2))


def test_a_frozen_embedding_may_renormalise_its_rows(tmp_path):
    def build():
        return nn.Sequential(nn.Embedding(2, 4, max_norm=0.5).requires_grad_(False), nn.Linear(4, 2))

    try_training(task := Task(tmp_path, build, (Y, Y)))
    assert task.train()["accuracy"] == 1


@pytest.mark.parametrize(
    ("entries", "cause"), [("ema", "assign it once"), (["em"], "'em', which is not in the model's state_dict")]
)
def test_an_unusable_list_is_refused(entries, cause):
    with pytest.raises(OwnModelError, match=cause):
        own_network(SimpleNamespace(build_model=Smoothed, step=averaging(), SEND_FROZEN=entries))


def test_a_recipe_cannot_send_more_than_its_approval_shows(tmp_path):
    (file := tmp_path / "recipe.py").write_text('SEND_FROZEN = ["ema"]\nSEND_FROZEN += ["base"]')
    code = SimpleNamespace(build_model=Smoothed, step=averaging(), **runpy.run_path(str(file)))
    assert declared_names(file) == ("ema",)
    with pytest.raises(OwnModelError, match="data owners must be able to read SEND_FROZEN"):
        own_network(code)


def own_backward(model, batch):
    (loss := slope_step(model, batch)).backward()
    return loss


@pytest.mark.parametrize(
    ("hooks", "cause"),
    [
        ({"step": own_backward}, "without calling backward"),
        ({"step": lambda model, batch: slope_step(model, batch).detach()}, "without calling backward"),
        ({"step": lambda model, batch: slope_step(model, batch[model.training :])}, "step fails on the batch"),
        ({"loss": nn.MSELoss(), "evaluate": lambda *_: 0.5}, "Return a dict of numbers"),
    ],
)
def test_code_that_fails_only_in_a_round_fails_in_the_trial(tmp_path, hooks, cause):
    task = Task(tmp_path, lambda: mlp(4), (X, X), **hooks)
    with pytest.raises(Failure, match=cause):
        try_training(task)


@pytest.mark.parametrize(("samples", "size", "taken"), [(40, 64, [8] * 3), (9, 64, [3] * 3), (9, 1, [1] * 3)])
def test_the_trial_takes_three_small_steps_and_leaves_the_initial_weights(tmp_path, samples, size, taken):
    sizes, template = [], mlp(4)
    initial = copy.deepcopy(template.state_dict())

    def step(model, batch):
        if model.training:
            sizes.append(len(batch[0]))
        return slope_step(model, batch)

    try_training(Task(tmp_path, lambda: template, (X[:samples], X[:samples]), step=step), size)
    assert sizes == [COMPARED_SAMPLES] * 2 + taken
    torch.testing.assert_close(template.state_dict(), initial, rtol=0, atol=0)


def test_any_error_of_a_plain_classifier_fails_the_trial(tmp_path):
    class Faulty(nn.Linear):
        def forward(self, rows):
            return 1 / 0

    with pytest.raises(ZeroDivisionError):
        try_training(Task(tmp_path, lambda: Faulty(4, 2), (X, Y)))


def test_data_that_the_recipe_cannot_read_gives_a_warning(tmp_path, capsys):
    try_training(Task(tmp_path, code=SimpleNamespace(build_model=mlp, load_data=lambda path, _: np.load(path))))
    assert "IsADirectoryError, so the model was not tried on train samples" in capsys.readouterr().err


class Detector(nn.Sequential):
    def forward(self, rows, targets=None):
        outputs = super().forward(rows)
        return {"box": functional.mse_loss(outputs, targets)} if self.training else list(outputs)


def detector_task(path, **hooks):
    def step(model, batch):
        return sum(model(*batch).values())

    return Task(path, lambda: Detector(nn.BatchNorm1d(4), nn.Linear(4, 4)), (X, X / 4), step=step, **hooks)


def test_a_model_with_a_loss_only_in_training_mode_reports_the_metrics_of_evaluate(tmp_path, capsys):
    def evaluate(model, data, config):
        return {"error": functional.mse_loss(torch.stack(model(data[0])), data[1])}

    task = detector_task(tmp_path, evaluate=evaluate)
    assert "only in training mode, so there is no test loss" in capsys.readouterr().err
    try_training(task, metric="error")
    metrics = task.train()
    assert list(metrics) == ["error"]
    assert metrics["error"] < 0.2 * task.report["received"]["metrics"]["error"]
    with pytest.raises(Failure, match="selects by the test loss"):
        try_training(task, metric="loss")
    assert detector_task(tmp_path).train() == {}
