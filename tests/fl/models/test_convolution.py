"""Convolutions that skip their padding, against torch's and torchvision's own."""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.func import functional_call, grad

from bflnode.fl.data.samples import LabelledData, as_float, numbered_classes
from bflnode.fl.models import networks
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.convolution import skipping_padding
from bflnode.fl.models.networks import laid_out_for_training
from bflnode.fl.train import fitting, objectives, trainer
from bflnode.fl.train.prior import with_prior


def random(shape, seed=0):
    return torch.rand(shape, generator=torch.Generator().manual_seed(seed))


def resnet(shape):
    chosen = architecture(f"resnet18/{'x'.join(map(str, shape))}/10")
    return chosen.load(chosen.initial_weights(1))


def convolution(kernel=3, stride=1, padding=1):
    layer = nn.Conv2d(32, 5, kernel, stride, padding, bias=False)
    layer.weight.data = random(layer.weight.shape, 1) - 0.5
    return layer


def skipping(module):
    return [
        name for name, layer in module.named_modules() if isinstance(layer, nn.Conv2d) and type(layer) is not nn.Conv2d
    ]


def output_and_gradients(module, inputs):
    inputs = inputs.clone().requires_grad_()
    outputs = module(inputs)
    loss = (outputs * random(outputs.shape, 2)).sum()
    return [outputs.detach(), *torch.autograd.grad(loss, [inputs, *module.parameters()])]


def assert_equal(found, expected, tolerance):
    for one, other in zip(found, expected, strict=True):
        assert one.shape == other.shape
        assert (one - other).abs().max() <= tolerance * other.abs().max()


@pytest.mark.slow
def test_generated_layers_have_torchs_outputs_and_gradients():
    generator, compared = np.random.default_rng(0), 0
    for _ in range(300):
        kernel, stride, padding, size = (
            tuple(generator.integers(*span, 2).tolist()) for span in ((1, 6), (1, 4), (0, 4), (1, 8))
        )
        if any(side + 2 * pad < taps for side, pad, taps in zip(size, padding, kernel, strict=True)):
            continue
        layer, inputs = convolution(kernel, stride, padding), random((int(generator.integers(1, 4)), 32, *size))
        expected = output_and_gradients(layer, inputs)
        with skipping_padding({layer: size}):
            compared += len(skipping(layer))
            assert_equal(output_and_gradients(layer, inputs), expected, 1e-5)
    assert compared > 200


@pytest.mark.parametrize("shape", [(3, 32, 32), (1, 8, 8), (1, 28, 28), (2, 5, 70), (3, 65, 47)])
@pytest.mark.slow
def test_resnet_has_torchvisions_outputs_and_gradients(shape):
    """In float64, because in float32 any other order of summation can change the sign before a ReLU."""
    module, inputs = resnet(shape).double(), random((4, *shape)).double()
    expected = output_and_gradients(module, inputs)
    with laid_out_for_training(module, shape[1:]):
        assert "representation.layer4.1.conv2" in skipping(module)
        assert_equal(output_and_gradients(module, inputs), expected, 1e-10)


@pytest.mark.parametrize("size", [(32, 32), (5, 70), (65, 47)])
def test_the_predicted_input_sizes_are_the_real_ones(size):
    module, found = resnet((3, *size)).eval(), {}
    predicted = networks._resnet_input_sizes(module, size)
    for layer in predicted:
        layer.register_forward_pre_hook(lambda layer, given: found.update({layer: list(given[0].shape[2:])}))
    module(random((1, 3, *size)))
    assert len(found) == 19
    assert found == predicted


def test_large_images_keep_torchs_kernels():
    module = resnet((3, 224, 224))
    with laid_out_for_training(module, (224, 224)):
        assert skipping(module) == []


def test_a_failed_training_leaves_torchs_layers_with_the_same_tensors_and_modes():
    module = with_prior(resnet((3, 32, 32)), [1] * 10)
    module.classifier.representation.layer1.eval()
    before, parameters = copy.deepcopy(module), list(module.parameters())
    with pytest.raises(KeyboardInterrupt), laid_out_for_training(module, (32, 32)):  # noqa: PT012
        assert len(skipping(module)) == 14
        raise KeyboardInterrupt
    assert [(type(one), one.training) for one in module.modules()] == [
        (type(one), one.training) for one in before.modules()
    ]
    assert all(new is old for new, old in zip(module.parameters(), parameters, strict=True))
    for new, old in zip(module.state_dict().values(), before.state_dict().values(), strict=True):
        assert new.is_contiguous()
        assert torch.equal(new, old)


def test_an_objective_may_use_second_derivatives_and_function_transforms():
    layer, inputs = convolution(), random((2, 32, 2, 2)).requires_grad_()

    def results():
        (slope,) = torch.autograd.grad(layer(inputs).square().sum(), inputs, create_graph=True)
        (second,) = torch.autograd.grad(slope.square().sum(), layer.weight)
        transformed = grad(lambda weight: functional_call(layer, {"weight": weight}, inputs).sum())(layer.weight)
        return [second, transformed]

    expected = results()
    with skipping_padding({layer: (2, 2)}):
        assert skipping(layer)
        assert_equal(results(), expected, 1e-5)


def test_a_strided_convolution_of_one_pixel_has_float32_gradients_under_autocast():
    layer, inputs = nn.Conv2d(128, 256, 3, 2, 1, bias=False), random((30, 128, 1, 1)).bfloat16()
    expected = torch.autograd.grad(layer(inputs.float()).square().sum(), layer.weight)
    with skipping_padding({layer: (1, 1)}):
        with torch.autocast("cpu"):
            loss = layer(inputs).square().sum()
        assert_equal(torch.autograd.grad(loss, layer.weight), expected, 1e-5)


@pytest.mark.parametrize("is_proximal", [False, True])
@pytest.mark.slow
def test_fit_skips_padding_and_takes_the_steps_of_torchs_adam(is_proximal):
    shape, generator = (3, 32, 32), np.random.default_rng(0)
    data = LabelledData(generator.integers(256, size=(6, *shape), dtype=np.uint8), np.arange(6), numbered_classes(10))
    ours, theirs, anchor = (resnet(shape).double() for _ in range(3))
    for module in (ours, theirs):
        module.register_forward_pre_hook(lambda _, given: (given[0].double(),))
    objective, seen = objectives.ProximalObjective(anchor, 1.0) if is_proximal else objectives.cross_entropy, []

    config = fitting.TrainingConfig(epochs=2)
    trainer.fit(ours, data, config, objective, on_progress=lambda *_: seen.append(len(skipping(ours))))

    adam = torch.optim.Adam(theirs.parameters(), fused=True)
    for _ in range(config.epochs):
        adam.zero_grad()
        objective(theirs, torch.from_numpy(as_float(data.inputs)), torch.from_numpy(data.labels)).backward()
        adam.step()
    assert seen == [14, 14]
    assert skipping(ours) == skipping(anchor) == []
    assert_equal(ours.parameters(), list(theirs.parameters()), 1e-6)
