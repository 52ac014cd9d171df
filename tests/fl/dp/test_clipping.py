"""The sensitivity of private training, per unit and under malicious weights."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.dp import clipping
from bflnode.fl.dp.accounting import CLIP
from bflnode.fl.dp.dp_sgd import Privacy, train_privately
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig

COUNT = 7

models = pytest.mark.parametrize(
    "model", [architecture(f"{name}/1x8x8/2") for name in ("linear", "mlp", "cnn", "convnet")]
)


def rows(count: int) -> LabelledData:
    inputs = np.random.default_rng(0).normal(size=(count, 1, 8, 8)).astype(np.float32)
    return LabelledData(inputs, np.zeros(count, dtype=np.int64), ("a", "b"))


def gradient_sum(model: Architecture, base: bytes, data: LabelledData) -> torch.Tensor:
    """Recover the sum from a step without noise, which is long enough to be exact beside large weights."""
    config = TrainingConfig(epochs=1, learning_rate=1e6)
    after = train_privately(model, base, Shard(data, data), config, Privacy(0, b"", COUNT)).trained
    steps = [(before.astype(float) - after[name]).ravel() for name, before in parse(base, model.table).items()]
    return torch.from_numpy(np.concatenate(steps)) * COUNT / config.learning_rate


@models
@pytest.mark.parametrize("memory", [1, clipping.MAX_GRADIENT_ELEMENTS])
def test_unit_gradients_agree_with_autograd(model: Architecture, memory: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clipping, "MAX_GRADIENT_ELEMENTS", memory)
    sizes = [1, 1, 2, 2, 2, 5, 5, 300]
    units = np.random.default_rng(0).permutation(np.repeat(np.arange(len(sizes), dtype=np.uint64), sizes))
    labels = (np.arange(len(units)) % 4 == 0).astype(np.int64)
    data, base = LabelledData(rows(len(units)).inputs / 4, labels, ("a", "b"), units=units), model.initial_weights(1)
    classifier, gradients = model.load(base), []
    names = [spec.name for spec in model.table.tensors]
    for unit in range(len(sizes)):
        logits = classifier(torch.from_numpy(data.inputs[units == unit]))
        loss = torch.nn.functional.cross_entropy(logits, torch.from_numpy(labels[units == unit]), reduction="sum")
        parts = zip(names, torch.autograd.grad(loss, [classifier.get_parameter(name) for name in names]), strict=True)
        gradients.append(
            torch.cat(
                [part.flatten() * (model.name in ("linear", "mlp") or "decision" in name) for name, part in parts]
            )
        )
    norms = torch.stack(gradients).norm(dim=1)

    assert norms.min() < CLIP < norms.max()
    expected = (CLIP / norms).clamp(max=1) @ torch.stack(gradients)
    assert torch.allclose(gradient_sum(model, base, data).float(), expected, atol=1e-4)


@models
@pytest.mark.parametrize("visits", [1, 2])
@pytest.mark.parametrize("value", [1e18, 3e38])
def test_an_extreme_unit_of_a_new_class_is_bounded_and_breaks_nothing(
    model: Architecture, visits: int, value: float
) -> None:
    weights = parse(model.initial_weights(1), model.table)
    base, data = serialize({name: np.sign(tensor) * np.float32(2**20) for name, tensor in weights.items()}), rows(20)
    data.inputs[:visits], data.labels[0] = value, 1
    if visits > 1:
        data = replace(data, units=np.arange(20, dtype=np.uint64) // np.uint64(visits))

    change = gradient_sum(model, base, data) - gradient_sum(model, base, data.take(np.arange(visits, 20)))
    assert change.norm() <= CLIP + 1e-3
    config = TrainingConfig(epochs=3, learning_rate=1e39)
    result = train_privately(model, base, Shard(data, data), config, Privacy(5, b"secret", COUNT))
    assert result.post is not None
    assert np.isfinite([*result.losses, result.received.accuracy, result.post.loss]).all()


@pytest.mark.parametrize("name", ["mlp", "cnn", "convnet"])
def test_weights_that_amplify_rounding_do_not_let_one_row_change_others(name: str) -> None:
    """Both logits are huge and equal up to their last bits, so rounding decides each row's gradient."""
    model, data = architecture(f"{name}/1x8x8/2"), rows(9)
    for seed in range(3):
        weights = {key: 8 * tensor for key, tensor in parse(model.initial_weights(seed), model.table).items()}
        row = weights["decision.weight"][0] * np.float32(2**17)
        base = serialize({**weights, "decision.weight": np.stack([row, np.nextafter(row, 2 * row)])})
        alone = torch.stack([gradient_sum(model, base, data.take(np.array([index]))) for index in range(len(data))])

        assert torch.allclose(gradient_sum(model, base, data), alone.sum(0), atol=1e-3)
