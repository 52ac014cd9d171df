"""What a client makes of a shared model for itself."""

import numpy as np
import pytest
import torch

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import logits, repeatable_torch
from bflnode.fl.models.networks import Classifier, get_tensors, set_tensors
from bflnode.fl.train.fine_tuning import own_model
from bflnode.fl.train.local import measure
from bflnode.fl.train.prior import WithPrior, fitted_prior

LINEAR = architecture("linear/1x1x2/2")


def patients(count: int, ill: float = 0.5) -> LabelledData:
    """Only the second input speaks for the second class, and the odds grow by e with it."""
    draw = np.random.default_rng(1)
    inputs = draw.normal(size=(count, 1, 1, 2)).astype(np.float32)
    odds = inputs[:, 0, 0, 1] + np.log(ill / (1 - ill))
    return LabelledData(inputs, (draw.random(count) < 1 / (1 + np.exp(-odds))).astype(np.int64), ("healthy", "ill"))


def shared(weights: tuple[float, float] = (1, 0)) -> Classifier:
    """A model of others, for whom the first input says it."""
    classifier = LINEAR.load(LINEAR.initial_weights(1))
    tensors = {name: np.zeros_like(tensor) for name, tensor in get_tensors(classifier).items()}
    tensors["decision.weight"][1] = weights
    set_tensors(classifier, tensors)
    return classifier


def weights_of(model: WithPrior) -> list[float]:
    rows = model.classifier.decision.weight.detach().numpy()
    return [round(float(weight), 1) for weight in rows[1] - rows[0]]


def test_the_more_samples_a_client_has_the_further_it_goes_from_the_shared_model() -> None:
    with repeatable_torch(1):
        few, many = (weights_of(own_model(shared(), patients(count))) for count in (10, 5000))

    assert few[0] > 0.8
    assert few[1] < 0.2
    assert many == pytest.approx([0, 1], abs=0.11)


def test_new_samples_are_predicted_better_than_with_a_prior_alone() -> None:
    here, new = patients(300).take(np.arange(200)), patients(300).take(np.arange(200, 300))

    with repeatable_torch(1):
        assert measure(own_model(shared(), here), new).loss < measure(fitted_prior(shared(), here), new).loss - 0.1


@pytest.mark.parametrize("ill", [0, 7, 50])
def test_classes_are_expected_as_often_as_they_occur(ill: int) -> None:
    """And one that doesn't occur half a time: it may well in a patient to come."""
    here = LabelledData(patients(50).inputs, (np.arange(50) < ill).astype(np.int64), ("healthy", "ill"))

    with repeatable_torch(1), torch.inference_mode():
        expected = own_model(shared(), here)(torch.from_numpy(here.inputs)).softmax(1)[:, 1].sum()

    assert float(expected) == pytest.approx(50 * (ill + 0.5) / 51, rel=1e-3)


def test_a_client_with_one_class_still_ranks_its_patients_as_others_do() -> None:
    here = LabelledData(patients(100).inputs, np.ones(100, dtype=np.int64), ("healthy", "ill"))

    with repeatable_torch(1):
        assert weights_of(own_model(shared((0, 1)), here)) == pytest.approx([0, 1], abs=0.11)


@pytest.mark.parametrize("weight", [3e38, -1e20])
def test_a_hostile_model_gives_numbers_too(weight: float) -> None:
    chosen, here = architecture("mlp/1x1x2/2"), patients(50)
    classifier = chosen.load(chosen.initial_weights(1))
    set_tensors(classifier, {name: np.full_like(tensor, weight) for name, tensor in get_tensors(classifier).items()})

    with repeatable_torch(1):
        assert np.isfinite(logits(own_model(classifier, here), here.inputs)).all()
