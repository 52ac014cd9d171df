"""Training that tells next to nothing about a sample."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes
from bflnode.fl.dp.accounting import CLIP
from bflnode.fl.dp.dp_sgd import Privacy, train_privately
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import evaluate
from bflnode.fl.train.prior import fitted_prior
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round

STEP = TrainingConfig(epochs=1, learning_rate=0.3)
OPEN = Privacy(noise=0, secret=b"")
"""No noise: what stays at home."""

SAMPLES = 50


def table(samples: int, features: int = 3) -> LabelledData:
    inputs = np.random.default_rng(0).normal(size=(samples, 1, 1, features)).astype(np.float32)
    return LabelledData(inputs, (inputs[:, 0, 0, 0] > 0).astype(np.int64), numbered_classes(2))


def moved(chosen: Architecture, data: LabelledData, privacy: Privacy, config: TrainingConfig = STEP) -> torch.Tensor:
    """All of a model's step, times the samples and by the learning rate: the sum of gradients with its noise."""
    start = chosen.initial_weights(1)
    trained = serialize(train_privately(chosen, start, Shard(data, data), config, privacy).trained)
    steps = [
        before.astype(np.float64) - after
        for before, after in zip(
            parse(start, chosen.table).values(), parse(trained, chosen.table).values(), strict=True
        )
    ]
    return torch.from_numpy(np.concatenate([step.reshape(-1) for step in steps])) * len(data) / config.learning_rate


@pytest.mark.parametrize("name", ["linear", "mlp"])
def test_a_step_takes_the_sum_of_gradients_that_are_each_cut_to_the_same_length(name: str) -> None:
    """Held against torch's own gradient of each sample by itself."""
    chosen, data = architecture(f"{name}/1x1x3/2"), table(SAMPLES)
    data = replace(data, inputs=data.inputs * np.float32(2))
    classifier = chosen.load(chosen.initial_weights(1))
    total, lengths = torch.zeros(chosen.table.elements), list[float]()
    for index in range(SAMPLES):
        classifier.zero_grad()
        logits = classifier(torch.from_numpy(data.inputs[index : index + 1]))
        torch.nn.functional.cross_entropy(logits, torch.from_numpy(data.labels[index : index + 1])).backward()
        gradient = torch.cat(
            [dict(classifier.named_parameters())[own.name].grad.flatten() for own in chosen.table.tensors]
        )
        lengths.append(float(gradient.norm()))
        total += gradient / max(1, lengths[-1] / CLIP)

    assert min(lengths) < CLIP < max(lengths)
    assert torch.allclose(moved(chosen, data, OPEN).float(), total, atol=1e-3)


def test_one_sample_more_moves_the_sum_by_the_clip_at_most_however_odd_it_is() -> None:
    chosen, data = architecture("linear/1x1x3/2"), table(SAMPLES)
    odd = LabelledData(np.full((1, 1, 1, 3), 1e9, dtype=np.float32), np.array([0]), data.class_names)
    more = LabelledData(
        np.concatenate([data.inputs, odd.inputs]), np.concatenate([data.labels, odd.labels]), data.class_names
    )

    assert float((moved(chosen, more, OPEN) - moved(chosen, data, OPEN)).norm()) == pytest.approx(CLIP, abs=1e-3)


def test_noise_has_the_size_asked_for_whatever_the_number_of_samples() -> None:
    chosen = architecture("linear/1x1x3000/2")
    for samples in (10, 200):
        data = table(samples, features=3000)
        noise = moved(chosen, data, Privacy(5, b"secret")) - moved(chosen, data, OPEN)
        assert float(noise.std()) == pytest.approx(5 * CLIP, rel=0.05)


def test_the_same_training_gives_the_same_bytes_and_anything_else_another_noise() -> None:
    """Two models with the same noise would bare the difference of their gradients."""
    chosen, data, privacy = architecture("linear/1x1x3000/2"), table(20, features=3000), Privacy(5, b"secret")
    first = moved(chosen, data, privacy) - moved(chosen, data, OPEN)

    assert torch.equal(moved(chosen, data, privacy) - moved(chosen, data, OPEN), first)
    other = data.take(np.arange(19))
    slower = replace(STEP, learning_rate=0.2)
    for noise in (
        moved(chosen, data, Privacy(5, b"Secret")) - moved(chosen, data, OPEN),
        moved(chosen, other, privacy) - moved(chosen, other, OPEN),
        moved(chosen, data, privacy, slower) - moved(chosen, data, OPEN, slower),
    ):
        assert abs(float(torch.corrcoef(torch.stack([noise, first]))[0, 1])) < 0.05


def test_digits_are_learnt_with_privacy() -> None:
    digits, chosen, reports = load_digits(), architecture("linear/1x8x8/10"), list[tuple[int, int, float]]()
    config = TrainingConfig(epochs=30, learning_rate=1)

    result = train_privately(
        chosen,
        chosen.initial_weights(0),
        digits,
        config,
        Privacy(20, b"secret"),
        lambda *report: reports.append(report),
    )

    assert evaluate(chosen, chosen.initial_weights(0), digits.test).accuracy < 0.2
    assert evaluate(chosen, serialize(result.trained), digits.test).accuracy > 0.8
    assert reports == [(step, 30, loss) for step, loss in enumerate(result.losses, start=1)]
    assert (
        evaluate(chosen, serialize(result.trained), digits.test, digits.train, is_fitted=True).accuracy
        == result.post.accuracy
    )


def test_of_a_model_with_convolutions_only_the_decision_is_trained() -> None:
    """With what it sees already, other digits are told apart in a few steps."""
    digits, chosen = load_digits(), architecture("cnn/1x8x8/10")
    others = digits.train.take(np.flatnonzero(digits.train.labels < 5))
    start = run_round(
        SiteRound(chosen, others, TrainingConfig(epochs=5, learning_rate=0.01), SiteTraining()),
        parse(chosen.initial_weights(1), chosen.table),
        others,
    )
    config = TrainingConfig(epochs=30, learning_rate=0.3)

    result = train_privately(chosen, serialize(start.trained), digits, config, Privacy(20, b"secret"))

    before, after = start.trained, result.trained
    changed = {name for name in before if not np.array_equal(before[name], after[name])}
    assert changed == {"decision.bias", "decision.weight"}
    assert evaluate(chosen, serialize(result.trained), digits.test).accuracy > 0.6
    assert (
        evaluate(chosen, serialize(result.trained), digits.test, digits.train, is_fitted=True).accuracy
        == result.post.accuracy
    )


@pytest.mark.parametrize("ill", [0, 7, 50])
def test_a_fitted_prior_expects_classes_as_often_as_they_occur(ill: int) -> None:
    """And one that doesn't occur half a time: it may well in a patient to come."""
    chosen, data = architecture("mlp/1x1x3/2"), table(SAMPLES)
    here = LabelledData(data.inputs, (np.arange(SAMPLES) < ill).astype(np.int64), data.class_names)
    with repeatable_torch(1), torch.inference_mode():
        fitted = fitted_prior(chosen.load(chosen.initial_weights(1)), here)
        expected = fitted(torch.from_numpy(here.inputs)).softmax(1)[:, 1].sum()

    assert float(expected) == pytest.approx(SAMPLES * (ill + 0.5) / (SAMPLES + 1), rel=1e-3)


def test_an_empty_view_gives_a_step_of_noise_alone() -> None:
    chosen, stand_in = architecture("linear/1x1x3/2"), table(1)
    view, start = Shard(stand_in.take(np.arange(0)), stand_in, is_view=True), chosen.initial_weights(1)
    quiet, noisy = (
        serialize(train_privately(chosen, start, view, STEP, Privacy(noise, b"", 10)).trained) for noise in (0, 1)
    )
    assert quiet == start != noisy
