"""The modules behind the architectures: their own kernels against torch's, in bits."""

import numpy as np
import pytest
import torch
from torch import nn

from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.networks import (
    build_classifier,
    get_tensors,
    halved,
    interpolated,
    laid_out_for_training,
    set_tensors,
)
from bflnode.fl.train.prior import with_prior


@pytest.mark.parametrize("shape", [(3, 2, 8, 8), (1, 1, 2, 2), (2, 3, 6, 4), (2, 1, 7, 8), (2, 1, 8, 5)])
def test_pooling_for_predictions_has_torchs_bits(shape: tuple[int, ...]) -> None:
    inputs = torch.randn(shape, generator=torch.Generator().manual_seed(1))
    with torch.inference_mode():
        assert torch.equal(halved(inputs), nn.functional.max_pool2d(inputs, 2))


def test_a_layout_for_training_leaves_the_tensors_and_the_layout_that_were() -> None:
    chosen = architecture("cnn/3x8x8/10")
    classifier = chosen.load(chosen.initial_weights(1))
    parameters = list(classifier.parameters())
    before = [(parameter.stride(), parameter.detach().clone()) for parameter in parameters]
    with laid_out_for_training(classifier):
        assert classifier.representation.second.weight.stride()[1] == 1
    assert all(map(torch.equal, parameters, (values for _, values in before)))
    assert [parameter.stride() for parameter in classifier.parameters()] == [strides for strides, _ in before]
    assert all(new is old for new, old in zip(classifier.parameters(), parameters, strict=True))


def test_classifiers_built_from_one_template_share_no_tensor() -> None:
    first, second = (build_classifier(architecture("mlp/1x8x8/10")) for _ in range(2))
    for parameter in first.parameters():
        parameter.data.fill_(1.0)
    for parameter in second.parameters():
        parameter.data.fill_(2.0)
    assert all(bool((parameter == 1.0).all()) for parameter in first.parameters())


@pytest.mark.parametrize("size", [(32, 32), (28, 28), (8, 8), (15, 70), (64, 41)])
def test_convnet_is_the_documented_sequence_of_torchs_layers(size):
    chosen = architecture(f"convnet/3x{size[0]}x{size[1]}/10")
    ours = chosen.load(chosen.initial_weights(1)).representation
    inputs = torch.rand((4, 3, *size), generator=torch.Generator().manual_seed(1))
    hidden = (inputs - 0.5) * 4
    for convolution in ours.convolutions:
        pooled = nn.functional.max_pool2d(nn.functional.conv2d(hidden, convolution.weight, padding=1), 2)
        hidden = nn.functional.group_norm(pooled, 4).relu()
    expected = nn.functional.adaptive_max_pool2d(hidden, [min(2, side) for side in hidden.shape[2:]]).flatten(1)

    with torch.inference_mode():
        torch.testing.assert_close(ours(inputs), expected)
    with laid_out_for_training(ours):
        torch.testing.assert_close(ours(inputs), expected, atol=1e-4, rtol=0)


RESNET = architecture("resnet18/3x32x32/10")


def test_an_interpolation_is_between_two_models_in_every_float() -> None:
    start, end = build_classifier(RESNET), build_classifier(RESNET)
    for classifier, value, steps in ((start, 2.0, 3), (end, 6.0, 9)):
        constant = {
            name: np.full(tensor.shape, steps if tensor.dtype == np.int64 else value, dtype=tensor.dtype)
            for name, tensor in get_tensors(classifier).items()
        }
        set_tensors(classifier, constant)

    quarter = get_tensors(interpolated(start, end, 0.25))

    assert {float(tensor.max()) for tensor in quarter.values() if tensor.dtype == np.float32} == {3.0}
    assert {int(tensor.max()) for tensor in quarter.values() if tensor.dtype == np.int64} == {9}
    assert {float(tensor.max()) for tensor in get_tensors(end).values()} == {6.0, 9.0}, "it is a copy"
    assert interpolated(start, end, 1.0) is end


def test_an_interpolation_keeps_the_label_prior_of_absent_classes() -> None:
    classes = [1.0] * 9 + [0.0]
    start, end = (with_prior(build_classifier(RESNET), classes) for _ in range(2))

    middle = interpolated(start, end, 0.5)

    assert middle.state_dict()["log_prior"].tolist() == start.log_prior.tolist()
    assert start.log_prior[9] == -float("inf")


def test_there_is_nothing_between_models_of_different_shape() -> None:
    other = build_classifier(architecture("mlp/1x8x8/10"))
    with pytest.raises(ValueError, match="model and its base model have different tensors: use an interpolation of 1"):
        interpolated(build_classifier(RESNET), other, 0.5)
