"""Measures the CPU time of a whole task over all its processes, beside another version or a plain FedAvg loop.

    python -m benchmarks.task_cost cnn --rounds 4 --epochs 1 --against OLD/.venv/bin/python
    python -m benchmarks.task_cost cnn --rounds 8 --epochs 5 --no-control --against plain
    python -m benchmarks.task_cost trees --rounds 50 --against OLD/.venv/bin/python

`cnn`: three sites train a user's small CNN on Fashion-MNIST (Debian's dataset-fashion-mnist) through `start_testnet`.
`trees`: `bflnode testnet run` boosts trees on five nodes, on a synthetic table with ten numeric columns.

Both sides of a pair run at once, because a shared machine's speed varies by a third from one run to the next. The time
includes starting and stopping the nodes, but not reading the data or the caller's own import of torch. `digest` is a
hash of the seeded CNN task's global, personalised and local-only models, and of each round's scores.
"""

import argparse
import ctypes
import gzip
import hashlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import torch
from torch import nn

IMAGES = Path("/usr/share/datasets/fashion-mnist")
CNN_SITES, TREE_SITES, BATCH_SIZE, COLUMNS = 3, 5, 64, 10
PR_SET_CHILD_SUBREAPER = 36

Samples = tuple[torch.Tensor, torch.Tensor]
Figures = dict[str, Any]


def small_cnn() -> nn.Module:
    layers: list[nn.Module] = []
    for channels in ((1, 16), (16, 32)):
        layers += [nn.Conv2d(*channels, kernel_size=3), nn.ReLU(), nn.MaxPool2d(2)]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(32 * 5 * 5, 128), nn.ReLU(), nn.Linear(128, 10))


def read_images(count: int) -> Samples:
    def values(name: str, header_bytes: int, size: int) -> torch.Tensor:
        with gzip.open(IMAGES / name) as file:
            return torch.frombuffer(bytearray(file.read(header_bytes + size)[header_bytes:]), dtype=torch.uint8)

    pixels = values("train-images-idx3-ubyte.gz", 16, count * 28 * 28)
    return pixels.view(count, 1, 28, 28) / 255, values("train-labels-idx1-ubyte.gz", 8, count).long()


def write_table(path: Path, rows: int) -> None:
    random = np.random.default_rng(0)
    inputs = random.normal(size=(rows, COLUMNS))
    logits = 2 * inputs[:, 0] * inputs[:, 1] + np.sin(2 * inputs[:, 2:6]).sum(axis=1)
    table = np.column_stack([inputs, logits > random.logistic(size=rows)])
    header = ",".join([*(f"x{index}" for index in range(COLUMNS)), "outcome"])
    np.savetxt(path, table, fmt="%.5g", delimiter=",", header=header, comments="")


def plain_fedavg(samples: Samples, options: argparse.Namespace) -> Figures:
    """The task's steps in one process, with one test of the global model per round."""
    (inputs, labels), model = samples, small_cnn()
    test, train = torch.arange(len(labels)).tensor_split([len(labels) // 5])
    weights = nn.utils.parameters_to_vector(model.parameters()).detach()
    for _ in range(options.rounds):
        total = torch.zeros_like(weights)
        for site in train.tensor_split(CNN_SITES):
            nn.utils.vector_to_parameters(weights.clone(), model.parameters())
            optimiser = torch.optim.Adam(model.parameters())
            for _ in range(options.epochs):
                for batch in site[torch.randperm(len(site))].split(BATCH_SIZE):
                    optimiser.zero_grad()
                    torch.autograd.backward(nn.functional.cross_entropy(model(inputs[batch]), labels[batch]))
                    optimiser.step()
            total += nn.utils.parameters_to_vector(model.parameters()).detach()
        weights = total / CNN_SITES
        nn.utils.vector_to_parameters(weights, model.parameters())
        with torch.no_grad():
            predicted = torch.cat([model(inputs[batch]).argmax(dim=1) for batch in test.split(4 * BATCH_SIZE)])
    return {"accuracy": round((predicted == labels[test]).float().mean().item(), 3)}


def cnn_task(samples: Samples, options: argparse.Namespace, folder: Path) -> Figures:
    from bflnode.studies import start_testnet

    config = {"training": {"control": options.control}}
    with start_testnet(samples, CNN_SITES, alpha=0, seed=0, config=config, directory=folder) as network:
        results = network.train(small_cnn, rounds=options.rounds, epochs=options.epochs).wait()
        digest = hashlib.sha256((results.accuracy().to_csv() + results.history().to_csv()).encode())
        for tensor in results.model().state_dict().values():
            digest.update(tensor.numpy().tobytes())
    for kind in ("personal", "local"):
        for path in sorted(folder.glob(f"*/data/own/*.{options.rounds}.*.{kind}")):
            digest.update(path.read_bytes())
    return {"digest": digest.hexdigest()[:16]}


def tree_task(table: Path, options: argparse.Namespace, folder: Path) -> Figures:
    command = [str(Path(sys.executable).with_name("bflnode")), "testnet", "run", "--json", "--keep", str(folder)]
    command += ["--data", str(table), "--outcome", "outcome", "--validators", str(TREE_SITES)]
    command += ["--architecture", "trees", "--min-participants", str(TREE_SITES)]
    command += ["--rounds", str(options.rounds), "--control" if options.control else "--no-control"]
    rounds = json.loads(subprocess.check_output(command))["rounds"]
    return {"rounds": len(rounds), "accuracy": rounds[-1]["post_accuracy"]}


def timed(work: Callable[[], Figures]) -> Figures:
    """The kernel adds a process's time to that of the parent which waits for it, so this process adopts all orphans."""
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise SystemExit("this system cannot count the time of orphaned processes: use Linux")
    cpu_s, wall_s = sum(os.times()[:4]), time.monotonic()
    figures = work()
    with suppress(ChildProcessError):
        while True:
            os.wait()
    return {"cpu_s": round(sum(os.times()[:4]) - cpu_s, 1), "wall_s": round(time.monotonic() - wall_s), **figures}


def measure_side(options: argparse.Namespace, scratch: Path) -> Figures:
    if options.case == "trees":
        write_table(scratch / "table.csv", options.samples)
        return timed(partial(tree_task, scratch / "table.csv", options, scratch / "net"))
    samples = read_images(options.samples)
    torch.set_num_threads(1)  # as at a node
    if options.side == "nodes":
        return timed(partial(cnn_task, samples, options, scratch / "net"))
    torch.optim.Adam(small_cnn().parameters())  # the first optimiser imports more of torch
    return timed(partial(plain_fedavg, samples, options))


def measure_pair(against: str | None) -> list[Figures]:
    """This version's figures, and then those of the other side."""
    sides = [(sys.executable, "nodes")]
    if against:
        sides.append((sys.executable, "plain") if against == "plain" else (against, "nodes"))
    commands = ([python, "-P", __file__, *sys.argv[1:], "--side", side] for python, side in sides)
    processes = [subprocess.Popen(command, stdout=subprocess.PIPE) for command in commands]
    outputs = [process.communicate()[0] for process in processes]
    if any(process.returncode for process in processes):
        raise SystemExit("a side has failed: see its error above")
    return [json.loads(output) for output in outputs]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=("cnn", "trees"))
    parser.add_argument("--samples", type=int, default=15000, help="images or rows of all sites together")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--epochs", type=int, default=1, help="the CNN's epochs per round")
    parser.add_argument("--no-control", dest="control", action="store_false", help="train no local-only baselines")
    parser.add_argument("--against", help="the Python of another version's environment, or `plain` for a plain loop")
    parser.add_argument("--pairs", type=int, default=3, help="repetitions")
    parser.add_argument("--side", choices=("nodes", "plain"), help="measure one side once, in this process")
    options = parser.parse_args()
    if options.case == "trees" and "plain" in (options.against, options.side):
        parser.error("only `cnn` has a plain loop")
    if options.side:
        with TemporaryDirectory(prefix="cost-") as scratch:
            print(json.dumps(measure_side(options, Path(scratch))))
        return
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    print(f"{processor[1] if processor else os.uname().machine}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}")
    ratios = []
    for _ in range(options.pairs):
        pair = measure_pair(options.against)
        print(" against ".join(map(json.dumps, pair)), flush=True)
        ratios.append(pair[0]["cpu_s"] / pair[-1]["cpu_s"])
    if options.against:
        print(f"CPU ratio: median {statistics.median(ratios):.2f}, from {min(ratios):.2f} to {max(ratios):.2f}")


if __name__ == "__main__":
    main()
