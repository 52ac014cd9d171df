"""Compare bflnode's training of ResNet-18 on a CPU with plain torchvision: time, outputs and gradients.

    python -m benchmarks.resnet_step --sides 32

Both train the same weights on the same random images with Adam, taking turns on one thread. The plain side is
torchvision's module with torch's fused Adam, its fastest. bflnode's time is that of `fit`, so it includes changing the
memory layout and recalibrating BatchNorm; "step" excludes these. Differences are the largest of any tensor, relative to
that tensor's largest value. In float32, rounding can change the sign before a ReLU, which changes that batch's
gradients by far more; the comparison in float64 is free of this.
"""

import argparse
import copy
import time
from collections.abc import Callable, Sequence
from functools import partial
from statistics import median

import numpy as np
import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData, numbered_classes
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.models.networks import laid_out_for_training
from bflnode.fl.train.fitting import TrainingConfig, fit
from bflnode.fl.train.optimisers import Adam, Optimiser

from . import plain
from .round_times import machine

CLASSES = 10


def seconds(work: Callable[[], object]) -> float:
    """CPU time."""
    started = time.process_time()
    work()
    return time.process_time() - started


def train(module: nn.Module, optimiser: Optimiser | torch.optim.Optimizer, batches: Sequence[plain.Batch]) -> None:
    """One step per batch."""
    for inputs, labels in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(inputs), labels).backward()  # type: ignore[no-untyped-call]  # torch's
        optimiser.step()


def output_and_gradients(module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> list[torch.Tensor]:
    """The logits, followed by the loss's gradient for each parameter."""
    logits = module(inputs)
    return [logits.detach(), *torch.autograd.grad(nn.functional.cross_entropy(logits, labels), [*module.parameters()])]


def differences(ours: nn.Module, theirs: nn.Module, batch: plain.Batch) -> tuple[float, float]:
    """The largest relative differences of the outputs and of the gradients."""
    expected = output_and_gradients(theirs, *batch)
    with laid_out_for_training(ours, (batch[0].shape[2], batch[0].shape[3])):
        found = output_and_gradients(ours, *batch)
    pairs = zip(found, expected, strict=True)
    output, *gradients = (float((one - other).abs().max() / other.abs().max()) for one, other in pairs)
    return output, max(gradients)


def summary(ratios: Sequence[float]) -> str:
    """The median and the range."""
    return f"{median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"


def compare(side: int, options: argparse.Namespace) -> str:
    """A table row for one image size."""
    chosen, generator = architecture(f"resnet18/3x{side}x{side}/{CLASSES}"), np.random.default_rng(options.seed)
    samples = options.batch_size * options.steps
    pixels = generator.integers(256, size=(samples, *chosen.input_shape), dtype=np.uint8)
    data = LabelledData(pixels, generator.integers(CLASSES, size=samples), numbered_classes(CLASSES))
    batches = list(plain.shuffled(plain.in_torch(data), options.batch_size, torch.Generator().manual_seed(0)))
    ours, theirs = chosen.load(chosen.initial_weights(options.seed)), plain.network(chosen)
    theirs.load_state_dict(ours.state_dict())

    outputs, gradients = zip(*(differences(ours, theirs, batch) for batch in batches), strict=True)
    inputs, labels = batches[0]
    exact = differences(copy.deepcopy(ours).double(), copy.deepcopy(theirs).double(), (inputs.double(), labels))

    times, steps, fits = [], [], []
    torch_adam = torch.optim.Adam(theirs.parameters(), fused=True)
    config = TrainingConfig(epochs=options.epochs, batch_size=options.batch_size)
    for _ in range(options.runs):
        times.append(seconds(lambda: train(theirs, torch_adam, batches)))
        with laid_out_for_training(ours, (side, side)):
            adam = Adam([*ours.parameters()], config.learning_rate)
            steps.append(seconds(partial(train, ours, adam, batches)) / times[-1])
        fits.append(seconds(lambda: fit(ours, data, config)) / options.epochs / times[-1])
    cells = (
        side,
        f"{1000 * median(times) / samples:.1f}",
        summary(steps),
        summary(fits),
        f"{max(outputs):.0e}",
        " ".join(f"{one:.0e}" for one in sorted(gradients)),
        f"{max(exact):.0e}",
    )
    return f"| {' | '.join(map(str, cells))} |"


def main() -> None:
    """Print the comparison."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sides", type=int, nargs="+", default=[8, 32, 64, 128], help="image sizes in pixels")
    parser.add_argument("--batch-size", type=int, default=64)
    parser.add_argument("--steps", type=int, default=4, help="in an epoch")
    parser.add_argument("--epochs", type=int, default=5, help="of `fit`")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    print(machine("cpu"))
    print("| pixels | torchvision, ms per image | step | fit | outputs | gradients, by batch | in float64 |")
    print(f"|{'---|' * 7}")
    with repeatable_torch(1):
        for side in options.sides:
            print(compare(side, options), flush=True)


if __name__ == "__main__":
    main()
