"""Trainings at once against the same ones by themselves, and against torch's own gradients."""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np
import pytest
import torch

from bflnode.fl.data.samples import LabelledData, numbered_classes
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.train.fitting import Fit, TrainingConfig, TrainingError
from bflnode.fl.train.local import measure_all
from bflnode.fl.train.objectives import Objective, ProximalObjective, cross_entropy, uniformly_smoothed
from bflnode.fl.train.prior import with_prior
from bflnode.fl.train.trainer import fit_all

SIZES = (7, 1, 40, 16)


@pytest.fixture(autouse=True)
def repeatable() -> Iterator[None]:
    with repeatable_torch(1):
        yield


def data(chosen: Architecture, samples: int) -> LabelledData:
    generator = np.random.default_rng(samples)
    inputs = generator.random((samples, *chosen.input_shape), dtype=np.float32)
    return LabelledData(inputs, generator.integers(0, 3, samples), numbered_classes(3))


def fits(name: str, *, has_priors: bool = True, **settings: object) -> list[Fit]:
    """A training for each of SIZES; the last client has a label prior that masks a class."""
    chosen = architecture(f"{name}/1x2x3/3")
    config = TrainingConfig(epochs=3, batch_size=8, learning_rate=0.05, seed=1)
    made = []
    for place, samples in enumerate(SIZES):
        own, classifier = data(chosen, samples), chosen.load(chosen.initial_weights(place))
        module = with_prior(classifier, own.histogram()) if has_priors and samples == SIZES[-1] else classifier
        made.append(Fit(module, own, config, **settings))  # type: ignore[arg-type]  # fields by name
    return made


def by_torch(objective: Objective) -> Objective:
    """The same objective under another name: its gradients are torch's."""
    return lambda module, inputs, labels: objective(module, inputs, labels)


@pytest.mark.parametrize(
    ("name", "objective"), [("linear", cross_entropy), ("mlp", cross_entropy), ("mlp", uniformly_smoothed)]
)
def test_many_at_once_learn_what_torch_teaches_each(name: str, objective: Objective) -> None:
    has_priors = objective is cross_entropy
    ours, theirs = (fits(name, has_priors=has_priors, objective=own) for own in (objective, by_torch(objective)))
    losses = fit_all(ours)
    assert np.allclose(losses, fit_all(theirs), rtol=1e-5)
    for own, other in zip(ours, theirs, strict=True):
        tensors = get_tensors(other.module)
        assert all(np.allclose(tensor, tensors[at], atol=1e-5) for at, tensor in get_tensors(own.module).items())


def test_many_at_once_are_held_near_their_anchors() -> None:
    anchors = [one.module for one in fits("mlp", has_priors=False)]
    ours, theirs = (
        [
            replace(one, objective=way(ProximalObjective(anchor, 2.0)))
            for one, anchor in zip(made, anchors[::-1], strict=True)
        ]
        for way, made in ((lambda near: near, fits("mlp", has_priors=False)), (by_torch, fits("mlp", has_priors=False)))
    )
    assert np.allclose(fit_all(ours), fit_all(theirs), rtol=1e-5)
    for own, other in zip(ours, theirs, strict=True):
        tensors = get_tensors(other.module)
        assert all(np.allclose(tensor, tensors[at], atol=1e-5) for at, tensor in get_tensors(own.module).items())


def test_what_one_learns_does_not_depend_on_the_others() -> None:
    together, alone = fits("mlp"), fits("mlp")
    assert np.allclose(fit_all(together), [fit_all([one])[0] for one in alone], rtol=1e-6)
    for own, other in zip(together, alone, strict=True):
        tensors = get_tensors(other.module)
        assert all(np.allclose(tensor, tensors[at], atol=1e-6) for at, tensor in get_tensors(own.module).items())


@pytest.mark.parametrize("part", ["representation", "decision"])
def test_only_the_parameters_that_are_named_are_trained(part: str) -> None:
    made = [replace(one, parameters=tuple(getattr(one.module, part).parameters())) for one in fits("mlp")[:2]]
    before = [get_tensors(one.module) for one in made]
    fit_all(made)
    for one, old in zip(made, before, strict=True):
        moved = {at for at, tensor in get_tensors(one.module).items() if not np.array_equal(tensor, old[at])}
        assert moved
        assert all(at.startswith(part) for at in moved)


def test_one_that_diverges_ends_all_and_says_so() -> None:
    made = fits("mlp")
    with torch.no_grad():
        next(made[1].module.parameters()).fill_(float("nan"))
    with pytest.raises(TrainingError, match="in epoch 1 of 3 the loss is nan; lower the learning rate"):
        fit_all(made)


@pytest.mark.parametrize("how", ["hook", "frozen"])
def test_a_dense_models_masked_or_frozen_weight_is_not_trained(how):
    made = fits("mlp")
    weight = made[0].module.decision.weight
    before = weight.detach().clone()
    weight.register_hook(torch.zeros_like) if how == "hook" else weight.requires_grad_(False)
    fit_all(made)
    assert torch.equal(weight, before)


def test_a_dense_model_is_measured_with_its_forward_hooks():
    one = fits("mlp")[2]
    one.module.register_forward_hook(lambda *call: torch.zeros_like(call[2]))
    assert measure_all([one.module], [one.data])[0].loss == pytest.approx(np.log(3))


def test_the_proximal_term_has_the_value_and_gradients_of_its_formula():
    one, other = fits("mlp")[:2]
    batch = torch.from_numpy(one.data.inputs), torch.from_numpy(one.data.labels)
    parameters = list(one.module.parameters())
    pairs = zip(parameters, other.module.parameters(), strict=True)
    expected = cross_entropy(one.module, *batch) + 1.5 * sum((ours - anchor).square().sum() for ours, anchor in pairs)
    loss = ProximalObjective(other.module, 3.0)(one.module, *batch)
    torch.testing.assert_close(loss, expected)
    torch.testing.assert_close(torch.autograd.grad(loss, parameters), torch.autograd.grad(expected, parameters))
