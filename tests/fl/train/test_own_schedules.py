"""The learning rate of each batch over three rounds, beside one run of Lightning's `Trainer` or of timm's loop."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.optim import SGD, lr_scheduler
from torch.utils.data import DataLoader, TensorDataset

from tests.fl.train.test_own_contract import EPOCHS, RATE, Task, X, Y, assert_same_weights, mlp
from tests.fl.train.test_own_contract import _restored_determinism as _restored_determinism

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

ROUNDS, BATCHES, BATCH_SIZE = 3, 3, 8
DATA = X[:1].repeat(BATCHES * BATCH_SIZE, 1), Y[:1].repeat(BATCHES * BATCH_SIZE)
"""All samples are equal, so their order cannot matter."""


def timm_cosine(sgd, **options):
    from timm.scheduler import CosineLRScheduler

    return CosineLRScheduler(sgd, **{"t_initial": 12, "warmup_t": 5, "warmup_lr_init": 1e-6} | options)


def halving(sgd):
    return lr_scheduler.StepLR(sgd, 2, 0.5)


def warm_up(module, sgd):
    return lr_scheduler.LinearLR(sgd, 0.1, total_iters=module.trainer.estimated_stepping_batches - 4)


def module_class(seen, schedulers, after_step=None, **methods):
    """It optimises manually if it has `after_step`. `seen` gets the rate and `global_step` of each trained batch."""
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net, self.automatic_optimization = mlp(), after_step is None
            self.register_buffer("batches", torch.zeros(()))

        def configure_optimizers(self):
            sgd = SGD(self.parameters(), RATE)
            self.held = schedulers(self, sgd)
            return [sgd], self.held

        def training_step(self, batch, index):
            loss, sgd = functional.cross_entropy(self.net(batch[0]), batch[1]), self.optimizers()
            state = sgd.param_groups[0]["lr"], self.global_step
            if self.training and loss.requires_grad:
                loss.register_hook(lambda _: seen.append(state))
            self.batches += self.training
            if after_step is None:
                return loss
            sgd.zero_grad()
            self.manual_backward(loss)
            sgd.step()
            after_step(self, index)
            return None

    return type("Module", (Module,), methods)


def trained(folder, build, **names):
    task = Task(folder, build, DATA, **names)
    initial = task.delivered().classifier
    for number in range(1, ROUNDS + 1):
        task.train(number, BATCH_SIZE)
    return task, initial


def step_if(condition):
    return lambda module, index: module.lr_schedulers().step() if condition(module, index) else None


def one_halving(_, sgd):
    return [halving(sgd)]


def step_with_closure(self, batch, _):
    def closure():
        self.zero_grad()
        self.manual_backward(functional.cross_entropy(self.net(batch[0]), batch[1]))

    self.optimizers().step(closure=closure)


MODULES = {
    "the default interval is the epoch": {
        "schedulers": lambda module, sgd: [halving(sgd), {"scheduler": warm_up(module, sgd), "interval": "step"}]
    },
    "also for OneCycleLR": {
        "schedulers": lambda _, sgd: [lr_scheduler.OneCycleLR(sgd, RATE, 36, cycle_momentum=False)]
    },
    "a frequency counts within the epoch": {
        "schedulers": lambda _, sgd: [{"scheduler": halving(sgd), "interval": "step", "frequency": 2}]
    },
    "one scheduler overwrites another": {
        "schedulers": lambda _, sgd: [
            lr_scheduler.LambdaLR(sgd, lambda epoch: 1 / (1 + epoch)),
            {"scheduler": lr_scheduler.ExponentialLR(sgd, 0.9), "interval": "step"},
        ]
    },
    "timm in lr_scheduler_step": {
        "schedulers": lambda _, sgd: [timm_cosine(sgd)],
        "lr_scheduler_step": lambda self, scheduler, metric: scheduler.step(epoch=self.current_epoch),
    },
    "timm per batch in lr_scheduler_step": {
        "schedulers": lambda _, sgd: [{"scheduler": timm_cosine(sgd, t_in_epochs=False), "interval": "step"}],
        "lr_scheduler_step": lambda self, scheduler, metric: scheduler.step_update(self.global_step),
    },
    "manual, each batch": {
        "schedulers": lambda module, sgd: [warm_up(module, sgd)],
        "after_step": step_if(lambda *_: True),
        "on_train_epoch_end": lambda _: None,
    },
    "manual, every second batch": {"schedulers": one_halving, "after_step": step_if(lambda _, index: index % 2)},
    "manual, every third epoch": {
        "schedulers": one_halving,
        "after_step": step_if(lambda self, _: self.trainer.is_last_batch and self.current_epoch % 3 == 2),
    },
    "manual, never": {"schedulers": one_halving, "after_step": lambda *_: None},
    "manual, through an attribute": {"schedulers": one_halving, "after_step": lambda self, _: self.held[0].step()},
    "manual, in a hook": {
        "schedulers": one_halving,
        "after_step": lambda *_: None,
        "on_train_epoch_end": lambda self: self.lr_schedulers().step(),
    },
    "manual, timm": {
        "schedulers": lambda _, sgd: [timm_cosine(sgd, t_initial=36, t_in_epochs=False)],
        "after_step": lambda self, _: self.lr_schedulers().step_update(self.global_step),
    },
    "manual, with a closure": {
        "schedulers": lambda *_: [],
        "after_step": lambda *_: None,
        "training_step": step_with_closure,
    },
    "manual, two optimiser steps": {
        "schedulers": lambda *_: [],
        "after_step": lambda self, _: self.optimizers().step(),
    },
}


@pytest.mark.parametrize("name", MODULES)
def test_a_lightning_module_has_the_rates_steps_and_weights_of_its_trainer(tmp_path, capsys, name):
    import lightning

    seen = []
    task, model = trained(tmp_path, module_class(seen, **MODULES[name]))
    found = seen[-ROUNDS * EPOCHS * BATCHES :]
    seen.clear()
    options = {"barebones": True, "accelerator": "cpu", "default_root_dir": tmp_path}
    trainer = lightning.Trainer(max_epochs=ROUNDS * EPOCHS, **options)
    trainer.fit(model.train(), DataLoader(TensorDataset(*DATA), BATCH_SIZE))
    np.testing.assert_allclose(found, seen, rtol=1e-9)
    assert_same_weights(task, model)
    assert "only approximately" not in capsys.readouterr().err


def test_steps_that_later_rounds_cannot_resume_get_a_warning(tmp_path, capsys):
    trained(tmp_path, module_class([], one_halving, step_if(lambda self, _: self.global_step < 5)))
    assert "resume the schedule and global_step only approximately" in capsys.readouterr().err


def rates_with(folder, optimiser):
    """The rate of each batch of a plain module."""
    rates = []

    def recording(parameters, config):
        sgd = SGD(parameters, config.learning_rate)
        sgd.register_step_pre_hook(lambda *_: rates.append(sgd.param_groups[0]["lr"]))
        return sgd, optimiser(sgd, config)

    trained(folder, mlp, loss=functional.cross_entropy, optimiser=recording)
    return rates[-ROUNDS * EPOCHS * BATCHES :]


@pytest.mark.parametrize("options", [{}, {"t_in_epochs": False, "t_initial": 36}], ids=["epochs", "steps"])
def test_a_scheduler_of_timm_gives_the_rates_of_timms_loop(tmp_path, capsys, options):
    sgd, expected = SGD(nn.Linear(1, 1).parameters(), RATE), []
    scheduler = timm_cosine(sgd, **options)
    for epoch in range(ROUNDS * EPOCHS):
        for _ in range(BATCHES):
            expected.append(sgd.param_groups[0]["lr"])
            scheduler.step_update(len(expected))
        scheduler.step(epoch + 1)
    assert rates_with(tmp_path, lambda sgd, _: timm_cosine(sgd, **options)) == expected
    assert "does not run" not in capsys.readouterr().err


def test_a_scheduler_that_cannot_run_does_not_leave_its_warm_up_rate(tmp_path, capsys):
    def scheduler(sgd, _):
        sgd.param_groups[0].update(initial_lr=sgd.param_groups[0]["lr"], lr=1e-6)
        return SimpleNamespace(step=lambda loss: None)

    assert set(rates_with(tmp_path, scheduler)) == {RATE}
    assert "SimpleNamespace does not run" in capsys.readouterr().err


def test_a_guessed_interval_among_several_schedulers_gets_a_warning(tmp_path, capsys):
    def schedulers(sgd, config):
        return {"scheduler": lr_scheduler.LinearLR(sgd, total_iters=config.total_steps), "interval": "step"}, halving(
            sgd
        )

    rates_with(tmp_path, schedulers)
    assert "StepLR advances with each batch, because config.total_steps was read" in capsys.readouterr().err
