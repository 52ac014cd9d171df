"""FedAvg (McMahan et al. 2017) in plain PyTorch. It runs in a process that never imports bflnode.

A site trains as one uninterrupted script would. At each round's start it only loads the global model and clears the
optimiser's state. To keep that loop plain, a site repeats its earlier rounds for each new one.
"""

import runpy
import sys
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import torch
from torch import nn
from torch.utils.data import DataLoader

ROUNDS, EPOCHS, LEARNING_RATE, SEED = 2, 5, 0.02, 1

Batches = list[list[int]]
"""Indices into a site's training set."""


@dataclass(frozen=True)
class Site:
    """A site's data, and the batches of each epoch and of its last recalibration. Empty if the recipe draws them."""

    folder: Path
    epochs: list[Batches]
    calibration: Batches


@dataclass(frozen=True)
class Job:
    recipe: Path
    sites: list[Site]
    seed: int
    batch_size: int
    is_bfloat16: bool
    has_median_statistics: bool


def federated_averaging(job: Job) -> tuple[dict, dict]:
    """The initial and the final `state_dict`, as NumPy arrays."""
    if str(job.recipe) not in sys.path:
        sys.path.append(str(job.recipe))
    code = SimpleNamespace(**runpy.run_path(str(job.recipe / "recipe.py")))
    torch.manual_seed(job.seed)
    models = [code.build_model().state_dict()]
    datasets = [code.load_data(site.folder, "train") for site in job.sites]
    samples = [len(getattr(data, "dataset", data)) for data in datasets]
    for _ in range(ROUNDS):
        trained = [train_site(code, job, site, data, models) for site, data in zip(job.sites, datasets, strict=True)]
        models.append(aggregate(trained, samples, job.has_median_statistics))
    assert "bflnode" not in sys.modules
    return tuple({name: tensor.numpy() for name, tensor in model.items()} for model in (models[0], models[-1]))


def aggregate(states, samples, has_median_statistics):
    result = {}
    for name, first in states[0].items():
        values = torch.stack([state[name] for state in states]).double()
        if has_median_statistics and name.endswith(("running_mean", "running_var")):
            combined = values.median(0).values
        else:
            combined = sum(count * value for count, value in zip(samples, values, strict=True)) / sum(samples)
        result[name] = combined.to(first.dtype)
    return result


def train_site(code, job, site, data, starts):
    """The site's `state_dict` after as many rounds as there are global models in `starts`."""
    model = code.build_model().train()
    if hasattr(code, "train"):
        model.load_state_dict(starts[-1])
        settings = {"epochs": EPOCHS, "batch_size": job.batch_size, "learning_rate": LEARNING_RATE}
        code.train(model, data, SimpleNamespace(round=len(starts), state=job.recipe.parent / "state", **settings))
    elif hasattr(model, "training_step"):
        fit_with_lightning(model, job, site, data, starts)
    else:
        fit(code, model, site, data, starts)
        recalibrate(model, DataLoader(data, batch_sampler=site.calibration))
    return model.state_dict()


def begin_epoch(epoch, model, optimiser, starts):
    if epoch % EPOCHS == 0:
        model.load_state_dict(starts[epoch // EPOCHS])
        optimiser.state.clear()


def fit(code, model, site, data, starts):
    optimiser, scheduler = optimiser_and_scheduler(code, model, total_steps=sum(map(len, site.epochs)))
    follows_batches = isinstance(scheduler, torch.optim.lr_scheduler.OneCycleLR)
    for epoch in range(EPOCHS * len(starts)):
        begin_epoch(epoch, model, optimiser, starts)
        for batch in epoch_loader(code, site, data, epoch):
            optimiser.zero_grad()
            batch_loss(code, model, batch).backward()
            optimiser.step()
            if follows_batches:
                scheduler.step()
        if scheduler and not follows_batches:
            scheduler.step()


def epoch_loader(code, site, data, epoch):
    if isinstance(data, DataLoader):
        return data
    return DataLoader(data, batch_sampler=site.epochs[epoch], collate_fn=getattr(code, "collate", None))


def optimiser_and_scheduler(code, model, total_steps):
    if not hasattr(code, "optimiser"):
        return torch.optim.Adam(model.parameters(), LEARNING_RATE), None
    config = SimpleNamespace(learning_rate=LEARNING_RATE, total_epochs=ROUNDS * EPOCHS, total_steps=total_steps)
    result = code.optimiser(model.parameters(), config)
    return result if isinstance(result, tuple) else (result, None)


def batch_loss(code, model, batch):
    if hasattr(code, "step"):
        return code.step(model, batch)
    inputs, targets = batch
    return getattr(code, "loss", nn.functional.cross_entropy)(model(inputs), targets)


def recalibrate(model, loader):
    """Torch's own estimate of BatchNorm's statistics. It resets the step counters, which bflnode keeps."""
    counters = {name: one.clone() for name, one in model.state_dict().items() if name.endswith("num_batches_tracked")}
    torch.optim.swa_utils.update_bn(loader, model)
    model.load_state_dict(counters, strict=False)


def fit_with_lightning(model, job, site, data, starts):
    import lightning

    class Rounds(lightning.Callback):
        def on_train_epoch_start(self, trainer, module):
            begin_epoch(trainer.current_epoch, module, trainer.optimizers[0], starts)

        def on_train_epoch_end(self, trainer, module):
            trainer.should_stop = trainer.current_epoch + 1 == EPOCHS * len(starts)

    class RecordedBatches:
        def __len__(self):
            return len(site.epochs[0])

        def __iter__(self):
            yield from site.epochs[trainer.current_epoch]

    trainer = lightning.Trainer(
        accelerator="cpu",
        precision="bf16-mixed" if job.is_bfloat16 else "32-true",
        max_epochs=ROUNDS * EPOCHS,
        callbacks=[Rounds()],
        barebones=True,
    )
    trainer.fit(model, DataLoader(data, batch_sampler=RecordedBatches()))
