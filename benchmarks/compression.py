"""Compares the accuracy of a task with and without compressed updates, on the same partitions and seeds.

Run with `python -m benchmarks.compression`. The last round's base model gives the global accuracy, and its model after
local training the personalised accuracy. The control has no compression, and a server learning rate that is higher by
0.001: it shows how far an unrelated small change moves the result. With differential privacy, all runs of a seed get
the same noise, unless you ask for `--fresh-noise`. The SGD cases have unscaled inputs, so that one large gradient can
round the rest of its block to zero.

Global accuracy is measured on 157 held-out digits, or up to 2,000 images of Fashion-MNIST. Alpha is 0.5, and the format
was not tuned on these seeds. Reusing noise would be unsafe on a node, where any change of the weights draws new noise.
"""

import io
import statistics
import tempfile
from contextlib import AbstractContextManager, nullcontext, redirect_stdout
from csv import DictReader
from pathlib import Path
from typing import Any
from unittest.mock import patch

import click
import numpy as np
import tomli_w
from scipy.stats import t as student
from sklearn.datasets import load_digits

from bflnode.node.cli.training.experiment import run

FASHION = {"kind": "fashion-mnist", "samples": 4000, "test_samples": 4000}
FASHION_ALL_TESTS = FASHION | {"test_samples": 10_000}
PRIVATE = {"architecture": "linear", "clients": 4, "rounds": 15, "task": {"epsilon": 2}}
RESNET = {"architecture": "resnet18", "clients": 4, "rounds": 16, "training": {"epochs": 1}}
FASHION_RESNET = RESNET | {"rounds": 12, "data": FASHION_ALL_TESTS}
OUTLIERS = {"kind": "npz", "path": "outliers.npz"}
SGD = {"clients": 4, "rounds": 10, "data": OUTLIERS, "training": {"optimiser": "sgd", "learning_rate": 0.1}}

CASES: dict[str, dict[str, Any]] = {
    "digits, mlp": {"architecture": "mlp", "clients": 8, "rounds": 20},
    "digits, cnn": {"architecture": "cnn", "clients": 4, "rounds": 10},
    "Fashion-MNIST, mlp, 4 sites": {"architecture": "mlp", "clients": 4, "rounds": 10, "data": FASHION_ALL_TESTS},
    "Fashion-MNIST, cnn, 4 sites": {
        "architecture": "cnn",
        "clients": 4,
        "rounds": 10,
        "data": FASHION | {"samples": 1000},
    },
    "digits, linear, epsilon 2": PRIVATE,
    "digits with outliers, linear, SGD": SGD | {"architecture": "linear"},
    "digits with outliers, mlp, SGD": SGD | {"architecture": "mlp"},
    "Fashion-MNIST, mlp": {"architecture": "mlp", "clients": 20, "rounds": 20, "data": FASHION},
    "Fashion-MNIST, linear, epsilon 2": PRIVATE | {"data": FASHION_ALL_TESTS},
    "Fashion-MNIST, cnn": {
        "architecture": "cnn",
        "clients": 8,
        "rounds": 10,
        "data": FASHION,
        "training": {"epochs": 2},
    },
    "digits, resnet18": RESNET,
    "Fashion-MNIST, resnet18": FASHION_RESNET,
    "Fashion-MNIST, resnet18, learning rate 0.0001": {
        **FASHION_RESNET,
        "training": {"epochs": 1, "learning_rate": 0.0001},
    },
}

METRICS = {"global": "global", "personalised": "post"}
"""The columns of rounds.csv."""


def same_noise() -> AbstractContextManager[object]:
    """Derive DP-SGD's noise from the seed, the client and the round alone (common random numbers).

    The product also derives it from the weights, so that no two gradients ever get the same noise. A change in one bit
    then redraws all later noise, which hides the effect of that change.
    """
    return patch("bflnode.fl.dp.dp_sgd._secret_of", lambda _model, _data, _config, privacy: privacy.secret)


def write_outliers(path: Path) -> None:
    """Save the digits with pixels from 0 to 1, except that the first pixel is 1,000 in one of 100 images."""
    pixels, labels = load_digits(return_X_y=True)
    inputs = (pixels / 16).astype(np.float32)
    inputs[:, 0] = 1000 * (np.random.default_rng(0).random(len(inputs)) < 0.01)
    np.savez(path, x=inputs.reshape(-1, 1, 8, 8), y=labels)


def accuracies(case: dict[str, Any], task: dict[str, Any], seeds: list[int], last: int) -> dict[str, list[float]]:
    """Each metric's mean over the last rounds, by seed."""
    every = case["rounds"] if last == 1 else 1
    document = {"name": "compression", "seeds": seeds, "alphas": [0.5], "evaluate_every": every, **case}
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        file, output = Path(folder, "experiment.toml"), Path(folder, "output")
        file.write_text(tomli_w.dumps(document | {"task": case.get("task", {}) | task}))
        if case.get("data") == OUTLIERS:
            write_outliers(Path(folder, OUTLIERS["path"]))
        with redirect_stdout(io.StringIO()):
            run([str(file), "-o", str(output)], standalone_mode=False)
        with (output / "rounds.csv").open() as table:
            rows = [row for row in DictReader(table) if int(row["round"]) > case["rounds"] - last]
    return {
        name: [statistics.mean(float(row[column]) for row in rows if int(row["seed"]) == seed) for seed in seeds]
        for name, column in METRICS.items()
    }


def change_text(before: list[float], after: list[float]) -> str:
    """The mean of the differences by seed, the half-width of its 95 % confidence interval, and their range."""
    changes = [new - old for old, new in zip(before, after, strict=True)]
    margin = student.ppf(0.975, len(changes) - 1) * statistics.stdev(changes) / len(changes) ** 0.5
    return f"{statistics.mean(changes):+.4f} ± {margin:.4f} ({min(changes):+.4f} to {max(changes):+.4f})"


@click.command(help=__doc__)
@click.option("--case", "names", type=click.Choice(list(CASES)), multiple=True, help="Repeatable; default: all.")
@click.option("--seeds", default=3, type=click.IntRange(2), help="Number of seeds, from 1.")
@click.option("--last", default=1, type=click.IntRange(1), help="Average the accuracy over so many last rounds.")
@click.option("--control/--no-control", default=True, help="Also run the control.")
@click.option("--fresh-noise", is_flag=True, help="Let each run draw its own privacy noise, as nodes do.")
def main(names: tuple[str, ...], seeds: int, last: int, *, control: bool, fresh_noise: bool) -> None:
    further = control * " change in the control |"
    click.echo("| case | accuracy | uncompressed | change with int8 |" + further)
    for name in names or CASES:
        nudged = {"server_step": 1.001 if "task" in CASES[name] else 1.251}  # the default is 1 with an epsilon
        exact, numbers = {"compression": "none"}, list(range(1, seeds + 1))
        tasks = (exact, {"compression": "int8"}, exact | nudged)[: 2 + control]
        with nullcontext() if fresh_noise else same_noise():
            plain, *others = (accuracies(CASES[name], task, numbers, last) for task in tasks)
        for metric in METRICS:
            changes = " | ".join(change_text(plain[metric], other[metric]) for other in others)
            click.echo(f"| {name} | {metric} | {statistics.mean(plain[metric]):.3f} | {changes} |")


if __name__ == "__main__":
    main()
