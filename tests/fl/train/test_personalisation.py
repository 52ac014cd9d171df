"""Regularised local training: label smoothing, image shifts and the personalised model."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from scipy.ndimage import shift
from sklearn.linear_model import LogisticRegression

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.methods.method import ClientContext, FedAvg, MethodError
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.networks import get_tensors, load_classifier
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train import personalisation
from bflnode.fl.train.augmentation import uses_shifts
from bflnode.fl.train.clipping import LARGEST_RECEIVED
from bflnode.fl.train.fitting import Fit, TrainingConfig, TrainingError
from bflnode.fl.train.local import measure
from bflnode.fl.train.objectives import SmoothedCrossEntropy
from bflnode.fl.train.personalisation import MovingAverage, personalise
from bflnode.fl.train.prior import with_prior
from bflnode.fl.train.sampling import RandomShifts
from bflnode.fl.train.trainer import fit, fit_all

CONFIG = TrainingConfig(epochs=2, batch_size=16, optimiser="sgd", learning_rate=0.1, device="cpu")
LINEAR = architecture("linear/1x1x30/3")
REGULARISED = PriorRows(local_training="regularised")


def noise(model, labels):
    inputs = np.random.default_rng(0).normal(size=(len(labels), *model.input_shape)).astype(np.float32)
    return LabelledData(inputs, np.array(labels), ("a", "b", "c"))


def initial(model, seed=1):
    return parse(model.initial_weights(seed), model.table)


def loaded(model, tensors, data):
    return with_prior(load_classifier(model, tensors), data.histogram())


def client(name, labels=(0, 0, 1) * 8):
    model = architecture(name)
    data = noise(model, labels)
    return ClientContext(
        client=0, round=1, architecture=model, shard=Shard(data, data), config=CONFIG, received=initial(model)
    )


def head(slope):
    """With slope 3, the true model of `logistic_site`."""
    weight = np.zeros((3, 30), np.float32)
    weight[1, 0] = slope
    return {"decision.weight": weight, "decision.bias": np.zeros(3, np.float32)}


def logistic_site():
    data = noise(LINEAR, [0] * 400)
    is_second = 3 * data.inputs[:, 0, 0, 0] > np.random.default_rng(1).logistic(size=len(data))
    return replace(data, labels=is_second.astype(np.int64))


def test_smoothing_is_torchs_cross_entropy_with_soft_targets_alone_and_in_a_stack():
    def reference(module, inputs, labels):
        prior = module.log_prior.exp()
        targets = 0.9 * torch.eye(3)[labels] + 0.1 * prior
        return torch.nn.functional.cross_entropy(module(inputs)[:, prior > 0], targets[:, prior > 0])

    model, smoothed = architecture("mlp/1x4x4/3"), SmoothedCrossEntropy(0.1)
    sites = [noise(model, [0, 0, 2] * 7), noise(model, [0, 1, 1, 2] * 10)]
    stacked = [Fit(loaded(model, initial(model), data), data, CONFIG, smoothed) for data in sites]
    for one, losses in zip(stacked, fit_all(stacked), strict=True):
        for objective in (reference, smoothed.__call__):
            alone = loaded(model, initial(model), one.data)
            assert fit(alone, one.data, CONFIG, objective) == pytest.approx(losses, abs=1e-5)
            torch.testing.assert_close(alone.state_dict(), one.module.state_dict())


def test_images_get_every_shift_up_to_a_sixteenth_of_their_shorter_side():
    image = np.random.default_rng(0).random((2, 32, 48), np.float32)
    found = RandomShifts(32, 48, 0, torch.device("cpu"))(torch.from_numpy(np.stack([image] * 300)), [100, 200]).numpy()
    expected = (shift(image, (0, y, x), order=0, mode="nearest") for y in range(-2, 3) for x in range(-2, 3))
    assert {one.tobytes() for one in found} == {one.tobytes() for one in expected}


@pytest.mark.parametrize(
    ("mode", "name", "samples", "expected"),
    [
        ("auto", "cnn/1x16x16/3", 193, True),
        ("auto", "cnn/1x16x16/3", 192, False),
        ("auto", "cnn/1x8x8/3", 1000, False),
        ("auto", "mlp/1x16x16/3", 1000, False),
        ("off", "cnn/1x16x16/3", 1000, False),
        ("on", "mlp/1x8x8/3", 10, True),
    ],
)
def test_automatic_shifts_need_convolutions_sixteen_pixels_and_twenty_steps(mode, name, samples, expected):
    assert uses_shifts(mode, architecture(name), samples, epochs=5, batch_size=64) == expected


@pytest.mark.parametrize(("method", "default"), [(FedAvg(), "off"), (PriorRows(), "off"), (REGULARISED, "on")])
def test_only_regularised_training_shifts_by_default(method, default):
    local = replace(client("cnn/1x16x16/3"), config=replace(CONFIG, epochs=10))
    sent = {mode: serialize(replace(method, image_shifts=mode).train(local).sent) for mode in ("on", "off")}
    assert sent["on"] != sent["off"]
    assert serialize(method.train(local).sent) == sent[default]


@pytest.mark.parametrize(("name", "is_smoothed"), [("mlp/1x1x16/3", False), ("mlp/1x4x4/3", True)])
def test_labels_of_rows_and_embeddings_are_not_smoothed(name, is_smoothed):
    plain, regularised = (serialize(method.train(client(name)).sent) for method in (PriorRows(), REGULARISED))
    assert (plain != regularised) == is_smoothed


def test_settings_that_cannot_take_effect_are_refused():
    with pytest.raises(TrainingError, match="rows or embeddings"):
        FedAvg(image_shifts="on").train(client(LINEAR.id))
    with pytest.raises(MethodError, match='need local_training = "plain"'):
        replace(REGULARISED, memory=0)
    with pytest.raises(MethodError, match="use one of auto, on, off"):
        FedAvg(image_shifts="yes")


@pytest.mark.parametrize(("age", "average"), [(1, 3.0), (2, 1.8)])
def test_a_fitting_shared_model_is_averaged_and_missed_rounds_age_the_average(age, average):
    data = logistic_site()
    model = loaded(LINEAR, head(0), data)
    torch.testing.assert_close(personalise(model, head(3), MovingAverage(head(5), age), data, CONFIG), head(average))
    torch.testing.assert_close(get_tensors(model.classifier), head((3 + average) / 2))


def test_a_shifted_site_refits_the_rows_of_its_classes_but_not_the_average():
    data = logistic_site()
    model = loaded(LINEAR, head(-1), data)
    assert serialize(personalise(model, head(-3), None, data, CONFIG)) == serialize(head(-1))
    assert measure(model, data).accuracy > 0.8
    assert not model.classifier.decision.weight[2].any()


def test_a_large_site_embeds_a_bounded_subsample_and_does_not_refit_on_a_small_one(monkeypatch):
    monkeypatch.setattr(personalisation, "MAX_VALUES", 33 * 100)
    data = logistic_site()
    model, batches = loaded(LINEAR, head(-1), data), []
    model.classifier.representation.register_forward_hook(lambda _, __, output: batches.append(len(output)))
    personalise(model, head(-3), None, data, CONFIG)
    assert (batches, serialize(get_tensors(model.classifier))) == ([100], serialize(head(-1)))


@pytest.mark.parametrize("shape", [(60, 8), (12, 40)], ids=["primal", "dual"])
def test_the_refit_is_scikit_learns_penalised_logistic_regression(shape):
    inputs, labels = np.random.default_rng(0).normal(size=shape) / shape[1] ** 0.5, np.arange(shape[0]) % 3
    expected = LogisticRegression(C=10, fit_intercept=False, tol=1e-8).fit(inputs, labels).coef_
    found = personalisation._fitted_change(inputs, np.zeros((len(labels), 3)), np.eye(3)[labels])
    np.testing.assert_allclose(found.T, expected, atol=5e-3)


@pytest.mark.parametrize("labels", [(1,), (1,) * 20])
@pytest.mark.parametrize("name", ["mlp/1x4x4/3", "cnn/1x8x8/3"])
def test_a_site_with_one_class_still_sends_a_new_feature_extractor(name, labels):
    local = client(name, labels)
    update = REGULARISED.train(local)
    assert serialize(update.sent) == serialize(PriorRows().train(local).sent) != serialize(local.received)
    assert measure(update.model, local.shard.test).accuracy == 1


@pytest.mark.slow
@pytest.mark.parametrize("scale", [1, LARGEST_RECEIVED])
def test_batch_norm_statistics_belong_to_the_personalised_weights(scale):
    resnet = architecture("resnet18/1x8x8/3")
    data = noise(resnet, [0, 1] * 8)
    start = {name: one * scale if "weight" in name else one for name, one in initial(resnet, 2).items()}
    model = loaded(resnet, initial(resnet), data)
    personalise(model, start, None, data, CONFIG)
    network = resnet.load(resnet.dump(model.classifier)).representation
    variance = network.conv1(torch.tensor(data.inputs)).var((0, 2, 3))
    torch.testing.assert_close(network.bn1.running_var, variance, rtol=1e-4, atol=0)
