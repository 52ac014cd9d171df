"""The global model's test accuracy with each server optimiser and several learning rates, beside FedAvg.

OMP_NUM_THREADS=1 python -m benchmarks.server_optimisers digits fashion-mnist:/usr/share/datasets/fashion-mnist

Ten clients share a dataset, or 2,000 samples of one that has over 4,000, with label skew (alpha 0.3). They train an
MLP with a task's default settings.

The default `eta` of 0.03 was chosen from 0.01, 0.03 and 0.1 on digits and Fashion-MNIST, as one value for the three
adaptive optimisers. With two seeds, most differences from FedAvg are within the spread, also on CIFAR-10.
"""

import argparse
from dataclasses import replace
from pathlib import Path
from statistics import mean as average
from tempfile import TemporaryDirectory

from bflnode._compat.names.fl.train_local import train_tensors
from bflnode.fl.aggregate.registry import SERVER_OPTIMISERS, ServerOptimiser
from bflnode.fl.models.task_model import task_model
from bflnode.fl.simulation.population import Population, PopulationOptions, load_data, make_population
from bflnode.fl.tensors.arithmetic import mean
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import evaluate
from bflnode.node.workers.optimiser_jobs import take_step
from bflnode.node.workers.worker_protocol import OptimiserStep

CLIENTS, SAMPLES, ROUNDS = 10, 2000, 10
RATES = {"momentum": (1.0,), "adam": (0.01, 0.03, 0.1), "yogi": (0.01, 0.03, 0.1), "adagrad": (0.01, 0.03, 0.1)}


def accuracy(data: Population, optimiser: ServerOptimiser | None, seed: int, folder: Path) -> float:
    shards = [data.shard((client,)) for client in range(CLIENTS)]
    model = task_model(f"mlp/{'x'.join(map(str, shards[0].input_shape))}/{shards[0].train.classes}")
    weights, base, output = model.network.initial_weights(seed), folder / "base", folder / "output"
    for number in range(ROUNDS):
        config, start = TrainingConfig(seed=100 * seed + number, device="cpu"), parse(weights, model.table)
        trained = [parse(train_tensors(model.network, start, shard, config).model, model.table) for shard in shards]
        base.write_bytes(weights)
        output.write_bytes(serialize(mean(trained, [len(shard.train) for shard in shards])))
        if optimiser is not None:
            previous = str(folder / str(number - 1)) if number else ""
            take_step(OptimiserStep(optimiser, str(base), previous, str(folder / str(number))), model, str(output))
        weights = output.read_bytes()
    return evaluate(model.network, weights, data.held.global_test).accuracy


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("datasets", nargs="+", metavar="KIND[:PATH]")
    parser.add_argument("--seeds", type=int, default=3)
    options = parser.parse_args()
    cases = [None, *(replace(SERVER_OPTIMISERS[name], eta=eta) for name in RATES for eta in RATES[name])]
    for source in options.datasets:
        kind, _, path = source.partition(":")
        whole = load_data(kind, Path(path) if path else None)
        samples = SAMPLES if len(whole.train) > 2 * SAMPLES else 0
        populations = [
            make_population(
                whole,
                PopulationOptions(
                    clients=CLIENTS,
                    alpha=0.3,
                    seed=seed,
                    samples=samples,
                    test_samples=samples,
                    min_train=10,
                    min_test=1,
                ),
            )
            for seed in range(options.seeds)
        ]
        for case in cases:
            with TemporaryDirectory() as folder:
                found = [accuracy(data, case, seed, Path(folder)) for seed, data in enumerate(populations)]
            name = "FedAvg" if case is None else f"{case.name}, eta {case.eta:g}"
            print(f"| {kind} | {name} | {average(found):.3f} | {min(found):.3f} to {max(found):.3f} |", flush=True)


if __name__ == "__main__":
    main()
