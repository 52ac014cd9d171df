"""Probe samples and prototypes, written from protocol.md and algorithms.md without torch, equal the code's."""

from hashlib import sha256
from itertools import count

import numpy as np
import pytest
from numpy.lib.stride_tricks import sliding_window_view
from scipy.interpolate import CubicSpline

from bflnode.fl.aggregate.paa_prototypes import choose_probe, prototypes
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import serialize

KNOTS = (-2.5, -1.2, -0.4, 0.4, 1.2, 2.5, 5)


def sampled(seed, labels, psi):
    digests = (sha256(seed + counter.to_bytes(8, "big")).digest() for counter in count())
    words = (int.from_bytes(digest[start : start + 8], "big") for digest in digests for start in range(0, 32, 8))

    def draw(n):
        return next(word % n for word in words if word < 2**64 // n * n)

    classes = sorted(set(labels))
    large = [label for label in classes if labels.count(label) >= min(psi, 16)]
    category = large[draw(len(large))] if large else max(classes, key=labels.count)
    samples = [index for index, label in enumerate(labels) if label == category]
    size = min(psi, len(samples))
    for p in range(size):
        other = p + draw(len(samples) - p)
        samples[p], samples[other] = samples[other], samples[p]
    return category, sorted(samples[:size])


@pytest.mark.parametrize(("samples", "psi"), [(200, 8), (70, 32), (12, 32)], ids=["enough", "under psi", "under 16"])
def test_probe_sampling(samples, psi):
    for number in range(20):
        seed, labels = bytes([number]) * 32, np.random.default_rng(number).choice([0, 2, 3, 7], samples)

        found = choose_probe(seed, labels, psi)

        assert (found.category, found.indices.tolist()) == sampled(seed, labels.tolist(), psi)


def convolved(x, weight):
    side = weight.shape[2]
    padded = np.pad(x, [(0, 0), (0, 0), *[(side // 2, side // 2)] * 2])
    return np.einsum("nchwij,ocij->nohw", sliding_window_view(padded, (side, side), (2, 3)), weight)


def pooled(x, window=(2, 2), stride=(2, 2)):
    return sliding_window_view(x, window, (2, 3))[:, :, :: stride[0], :: stride[1]].max((4, 5))


def embedded(name, x, tensors):
    def flat(x):
        return x.reshape(len(x), -1)

    def dense(x, layer):
        return np.maximum(flat(x) @ tensors[f"{layer}.weight"].T + tensors[f"{layer}.bias"], 0)

    if name == "linear":
        return flat(x)
    if name == "splines":
        basis = CubicSpline(KNOTS, 2 * np.eye(len(KNOTS)), bc_type="natural")(flat(x).clip(KNOTS[0], KNOTS[-1]))
        return np.hstack([flat(x), flat(basis)])
    if name == "mlp":
        return dense(x, "hidden")
    if name == "cnn":
        for layer in ("first", "second"):
            x = convolved(x, tensors[f"{layer}.weight"]) + tensors[f"{layer}.bias"][:, None, None]
            x = np.maximum(pooled(x), 0)
        return dense(x, "code")
    x = (x - 0.5) / 0.25
    for i in range(3):
        x = pooled(convolved(x, tensors[f"convolutions.{i}.weight"]))
        groups = x.reshape(len(x), 4, -1)
        groups = (groups - groups.mean(2, keepdims=True)) / np.sqrt(groups.var(2, keepdims=True) + 1e-5)
        scale, shift = (tensors[f"norms.{i}.{part}"][:, None, None] for part in ("weight", "bias"))
        x = np.maximum(groups.reshape(x.shape) * scale + shift, 0)
    strides = [max(1, n // 2) for n in x.shape[2:]]
    return flat(pooled(x, [max(1, n - s) for n, s in zip(x.shape[2:], strides, strict=True)], strides))


@pytest.mark.parametrize(
    "identifier",
    ["linear/2x3x2/3", "splines/1x1x3/2", "mlp/2x3x4/3", "cnn/2x9x11/3", "convnet/3x9x27/3", "convnet/1x17x41/2"],
)
def test_prototypes(identifier):
    model, random = architecture(identifier), np.random.default_rng(1)
    tensors = {spec.name: random.normal(0, 0.3, spec.shape).astype(np.float32) for spec in model.table.tensors}
    inputs = random.normal(0.5, 2, (5, *model.input_shape)).astype(np.float32)
    layers = {name.removeprefix("representation."): tensor for name, tensor in tensors.items()}

    [found] = prototypes(model, [serialize(tensors)], inputs)

    assert found == pytest.approx(embedded(model.name, inputs.astype(np.float64), layers).mean(0), abs=1e-4)
