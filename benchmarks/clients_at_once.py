"""Compare the CPU time of training an experiment's clients with a plain PyTorch loop.

    python -m benchmarks.clients_at_once

Twenty clients with equally many random samples train for five epochs with Adam. The plain side loops over clients,
epochs and batches with torch's layers and optimiser. Both take turns on one thread, so other load slows both. On a GPU,
wall-clock time is measured.

MLPs are vectorised across clients, so their speed-up shrinks as dataset sizes become unequal. CNNs train sequentially.
"""

import argparse
import time
from dataclasses import dataclass
from statistics import median

import numpy as np
import torch

from bflnode.fl.data.samples import LabelledData, numbered_classes
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.train.fitting import Fit, TrainingConfig
from bflnode.fl.train.trainer import fit_all

from . import plain
from .round_times import machine

CLIENTS = 20


@dataclass(frozen=True)
class Case:
    title: str
    model: str
    samples: int
    batch_size: int


CASES = (
    Case("tables of 13 columns, mlp", "mlp/1x1x13/2", 100, 4),
    Case("digits, mlp", "mlp/1x8x8/10", 100, 64),
    Case("28x28 images, mlp", "mlp/1x28x28/10", 200, 64),
    Case("28x28 images, small CNN", "cnn/1x28x28/10", 200, 64),
    Case("32x32 colour images, small CNN", "cnn/3x32x32/10", 200, 64),
)


def train_plainly(chosen: Architecture, clients: list[LabelledData], config: TrainingConfig, device: str) -> None:
    for data in clients:
        plain.train(
            plain.network(chosen).to(device),
            plain.in_torch(data, device),
            epochs=config.epochs,
            batch_size=config.batch_size,
            learning_rate=config.learning_rate,
        )


def train_at_once(chosen: Architecture, clients: list[LabelledData], config: TrainingConfig, device: str) -> None:
    with repeatable_torch(1):
        initial = chosen.initial_weights(0)
        fit_all([Fit(chosen.load(initial).to(device), data, config) for data in clients])


def now_s(device: str) -> float:
    """Processor time; of a GPU the clock, once it has done all that it was asked for."""
    if device == "cpu":
        return time.process_time()
    torch.cuda.synchronize()
    return time.perf_counter()


def most_memory_mib(device: str) -> float:
    """Of a GPU, since the last call; 0 without one."""
    if device == "cpu":
        return 0.0
    most = torch.cuda.max_memory_allocated() / 2**20
    torch.cuda.reset_peak_memory_stats()
    return most


def measure(device: str, repeats: int) -> None:
    """Print the table."""
    torch.set_num_threads(1)
    print(
        f"{CLIENTS} clients; {machine(device)}\n\n"
        "| data, model | samples | batch | ms of bflnode | ms of PyTorch | ratio | GPU MiB of both |\n"
        + "|---" * 7
        + "|",
        flush=True,
    )
    for case in CASES:
        chosen, config = architecture(case.model), TrainingConfig(batch_size=case.batch_size)
        generator = np.random.default_rng(1)
        shape, names = (case.samples, *chosen.input_shape), numbered_classes(chosen.classes)
        clients = [
            LabelledData(
                generator.random(shape, dtype=np.float32), generator.integers(0, chosen.classes, case.samples), names
            )
            for _ in range(CLIENTS)
        ]
        taken, memory = dict[str, list[float]](), dict[str, float]()
        for _ in range(repeats + 1):
            for side in (train_at_once, train_plainly):
                started_s = now_s(device)
                side(chosen, clients, config, device)
                taken.setdefault(side.__name__, []).append(now_s(device) - started_s)
                memory[side.__name__] = most_memory_mib(device)
        ours, theirs = (median(times[1:]) for times in taken.values())  # the first run warms up
        print(
            f"| {case.title} | {case.samples} | {case.batch_size} | {ours * 1e3:.0f} | {theirs * 1e3:.0f} | "
            f"**{theirs / ours:.1f}** | {' '.join(f'{most:.0f}' for most in memory.values())} |",
            flush=True,
        )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    measure(**vars(parser.parse_args()))
