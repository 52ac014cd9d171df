"""Compares the accuracy of a task with and without compressed updates, on the same partitions and seeds.

Run with `python -m benchmarks.compression`. Each case is a pair of experiments. The last round's base model gives the
global accuracy, and its model after local training the personalised accuracy.
"""

import statistics
import subprocess
import sys
import tempfile
from csv import DictReader
from pathlib import Path
from typing import Any

import click
import tomli_w

FASHION = {"kind": "fashion-mnist", "samples": 4000, "test_samples": 4000}

CASES: dict[str, dict[str, Any]] = {
    "digits, mlp": {"architecture": "mlp", "clients": 8, "rounds": 20},
    "digits, linear, epsilon 2": {"architecture": "linear", "clients": 4, "rounds": 15, "task": {"epsilon": 2}},
    "Fashion-MNIST, mlp": {"architecture": "mlp", "clients": 20, "rounds": 20, "data": FASHION},
    "Fashion-MNIST, cnn": {
        "architecture": "cnn",
        "clients": 8,
        "rounds": 10,
        "data": FASHION,
        "training": {"epochs": 2},
    },
    "digits, resnet18": {"architecture": "resnet18", "clients": 4, "rounds": 8, "training": {"epochs": 1}},
}

METRICS = {"global": "global", "personalised": "post"}
"""The columns of rounds.csv."""


def accuracies(case: dict[str, Any], task: dict[str, Any], seeds: list[int]) -> dict[str, list[float]]:
    """Each metric after the last round, by seed."""
    document = {"name": "compression", "seeds": seeds, "alphas": [0.5], "evaluate_every": case["rounds"], **case}
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        file, output = Path(folder, "experiment.toml"), Path(folder, "output")
        file.write_text(tomli_w.dumps(document | {"task": case.get("task", {}) | task}))
        command = [Path(sys.executable).with_name("bflnode"), "experiment", "run", file, "-o", output]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        with (output / "rounds.csv").open() as table:
            last = {int(row["seed"]): row for row in DictReader(table) if int(row["round"]) == case["rounds"]}
    return {name: [float(last[seed][column]) for seed in seeds] for name, column in METRICS.items()}


@click.command(help=__doc__)
@click.option("--case", "names", type=click.Choice(list(CASES)), multiple=True, help="Repeatable; default: all.")
@click.option("--seeds", default=3, type=click.IntRange(1), help="Number of seeds, from 1.")
@click.option("--control", is_flag=True, help="Instead of compressing, change the server learning rate by 0.001.")
def main(names: tuple[str, ...], seeds: int, control: bool) -> None:
    click.echo("| case | " + " | ".join(f"{name}: plain, changed, differences" for name in METRICS) + " |")
    for name in names or CASES:
        step = 1.001 if "task" in CASES[name] else 1.251  # the default is 1 with an epsilon
        change = {"server_step": step} if control else {"compression": "int8"}
        plain, changed = (accuracies(CASES[name], task, list(range(1, seeds + 1))) for task in ({}, change))
        cells = []
        for metric in METRICS:
            differences = [new - old for old, new in zip(plain[metric], changed[metric], strict=True)]
            means = f"{statistics.mean(plain[metric]):.4f}, {statistics.mean(changed[metric]):.4f}"
            cells.append(
                f"{means}, {statistics.mean(differences):+.4f} ({min(differences):+.4f} to {max(differences):+.4f})"
            )
        click.echo(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
