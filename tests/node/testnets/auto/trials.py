"""Data for trials, and the testnet that a command line creates."""

import csv
import shlex
from pathlib import Path

import numpy as np
from PIL import Image

from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import run


def write_table(name, rows, columns=("heat", "load")):
    random = np.random.default_rng(rows)
    values = {
        "heat": random.normal(50, 10, rows).round(2),
        "load": random.normal(50, 10, rows).round(2),
        "a, b": random.normal(50, 10, rows).round(2),
        "id": range(rows),
        "title": [f"about part {row} again" for row in range(rows)],
        "the report": [f"part {row} was running far too hot today" for row in range(rows)],
        "has failed": random.choice(["no", "yes"], rows),
    }
    names = (*columns, "has failed")
    Path(name).parent.mkdir(exist_ok=True)
    with Path(name).open("w", newline="") as file:
        csv.writer(file).writerows([names, *zip(*(values[one] for one in names), strict=True)])
    return ("--data", name, "--outcome", "has failed")


def write_photos(name):
    for number in range(40):
        path = Path(name, ("cat", "dog")[number % 2], f"{number}.png")
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (300 + number % 3, 70), (number, 0, 0)).save(path)
    return ("--data", name)


def created(folder, *options):
    result = run("testnet", "init", "-o", folder, *options)
    assert result.exit_code == 0, result.output
    return load_testnet(Path(folder))


def created_by(command):
    """`init` has the options of `run`, and starts no node."""
    words = shlex.split(command)
    assert words[:3] == ["bflnode", "testnet", "run"]
    folder = "next"
    if "--keep" in words:
        folder = words.pop(words.index("--keep") + 1)
        words.remove("--keep")
    return created(folder, *words[3:])


def task_of(testnet):
    return testnet.homes[0].load_genesis().tasks[0]
