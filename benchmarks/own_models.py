"""Compare built-in networks with their copies in plain PyTorch, given as recipes without a training loop.

    python -m benchmarks.own_models accuracy mlp cnn
    python -m benchmarks.own_models time mlp cnn convnet resnet18

`accuracy` runs an experiment for each form: digits, 8 sites, alpha 0.5, 10 rounds of the default method. It shows the
mean accuracy of the personalised models. A copy draws other initial weights from the same seed.

`time` runs a node's training job with the default method on random 3x32x32 images, alternating between both forms.
It counts the CPU time of all processes, so it includes the transfers to the sandbox. The first round, which starts
the recipe's process, is shown apart.
"""

import argparse
import csv
import os
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import numpy as np

from benchmarks.result_tables import spread, table
from bflnode.consensus.chain.terms import BFLN_TERMS, ImageShifts
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.recipes.installation import RecipeConfig, Sandbox
from bflnode.fl.recipes.learner import describe, trial
from bflnode.fl.tensors.weights import serialize
from bflnode.node.duties.local_baseline import baseline_job
from bflnode.node.workers.learners import learner_for
from bflnode.node.workers.worker_protocol import RecipeRun, TrainJob

ROUNDS = 10

COPIES = {
    "mlp": """
def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(CHANNELS * SIDE**2, 64), nn.ReLU(), nn.Linear(64, 10))
""",
    "cnn": """
def build_model():
    return nn.Sequential(
        nn.Conv2d(CHANNELS, 8, 5, padding=2), nn.MaxPool2d(2), nn.ReLU(),
        nn.Conv2d(8, 16, 5, padding=2), nn.MaxPool2d(2), nn.ReLU(),
        nn.Flatten(), nn.Linear(SIDE**2, 32), nn.ReLU(), nn.Linear(32, 10),
    )
""",
    "convnet": """
class Standardise(nn.Module):
    def forward(self, images):
        return (images - 0.5) / 0.25

def block(inputs, outputs):
    return nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.MaxPool2d(2), nn.GroupNorm(4, outputs), nn.ReLU()

def build_model():
    grid = min(2, SIDE // 8)
    blocks = *block(CHANNELS, 16), *block(16, 32), *block(32, 64)
    return nn.Sequential(Standardise(), *blocks, nn.AdaptiveMaxPool2d(grid), nn.Flatten(), nn.Linear(64 * grid**2, 10))
""",
    "resnet18": """
from torchvision.models import resnet18

def build_model():
    body = resnet18(num_classes=32)
    body.conv1 = nn.Conv2d(CHANNELS, 64, 7, stride=2, padding=3, bias=False)
    return nn.Sequential(body, nn.Linear(32, 10))
""",
}


def write_copy(name: str, folder: Path, channels: int, side: int) -> Path:
    folder.mkdir()
    (folder / "recipe.py").write_text(f"from torch import nn\nCHANNELS, SIDE = {channels}, {side}\n{COPIES[name]}")
    return folder


def accuracies(model: str, output: Path, seeds: int) -> list[float]:
    """The last round's accuracy for each seed; `model` is a line of an experiment file."""
    file = output.with_suffix(".toml")
    settings = f"clients = 8\nrounds = {ROUNDS}\nseeds = {[*range(1, seeds + 1)]}"
    file.write_text(f'name = "copy"\n{model}\n{settings}\nmethods = [{{ name = "prior-rows" }}]')
    command = [Path(sys.executable).with_name("bflnode"), "experiment", "run", file, "-o", output, "--jobs=1"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    with (output / "rounds.csv").open() as rows:
        return [float(row["post"]) for row in csv.DictReader(rows) if int(row["round"]) == ROUNDS]


def accuracy_row(name: str, folder: Path, options: argparse.Namespace) -> list[str]:
    built_in = accuracies(f'architecture = "{name}/1x8x8/10"', folder / "built-in", options.repeats)
    own = accuracies(f'recipe = "{write_copy(name, folder / "copy", 1, 8)}"', folder / "own", options.repeats)
    return [name, spread(built_in), spread(own), spread(np.subtract(own, built_in).tolist(), "+.3f")]


def cpu_s(process: int) -> float:
    """The CPU time of a process and its living descendants."""
    threads = list(Path(f"/proc/{process}/task").iterdir())
    own_ns = sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)
    children = (int(child) for thread in threads for child in (thread / "children").read_text().split())
    return own_ns / 1e9 + sum(map(cpu_s, children))


def round_s(job: TrainJob) -> float:
    job = baseline_job(job, replace(BFLN_TERMS, image_shifts=ImageShifts.OFF), is_first=False)
    started = cpu_s(os.getpid())
    learner_for(job).train(job, lambda *_: None, 1)
    return cpu_s(os.getpid()) - started


def random_images(samples: int) -> LabelledData:
    random = np.random.default_rng(samples)
    images = random.integers(256, size=(samples, 3, 32, 32), dtype=np.uint8)
    return LabelledData(images, random.integers(10, size=samples), tuple("0123456789"))


def time_row(name: str, folder: Path, options: argparse.Namespace) -> list[str]:
    network, data = architecture(f"{name}/3x32x32/10"), folder / "site.npz"
    save_shard(data, Shard(random_images(options.samples), random_images(options.samples // 4)))

    def job(form: str, architecture_id: str, initial: bytes) -> TrainJob:
        (folder / form).write_bytes(initial)
        return TrainJob(architecture_id, str(folder / form), str(data), str(folder / f"{form}.trained"))

    with trial(write_copy(name, folder / "copy", 3, 32)) as plain:
        spec, tensors = describe(plain, RecipeConfig(seed=1, device="cpu"))
        assert spec.table.elements == network.table.elements, "the copy has the same layers"
        own = replace(
            job("own", spec.architecture_id, serialize(tensors)),
            manifest=TaskManifest(recipe=spec).to_bytes(),
            recipe=RecipeRun(replace(plain, sandbox=Sandbox())),
        )
        built_in = job("built-in", network.id, network.initial_weights(1))
        first, *later = [(round_s(built_in), round_s(own)) for _ in range(1 + options.repeats)]
    built_in_s, own_s = zip(*later, strict=True)
    columns = (built_in_s, own_s, np.divide(own_s, built_in_s).tolist())
    return [name, *(spread(column, ".2f") for column in columns), f"{first[1] - fmean(own_s):.1f}"]


MEASUREMENTS = {
    "accuracy": (accuracy_row, ("network", "built-in", "copy", "difference")),
    "time": (time_row, ("network", "built-in, s", "copy, s", "ratio", "copy's start, s")),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measurement", choices=MEASUREMENTS)
    parser.add_argument("networks", nargs="+", choices=COPIES)
    parser.add_argument("--repeats", type=int, default=5, help="seeds, or timed rounds")
    parser.add_argument("--samples", type=int, default=1000, help="training images of a timed round")
    options = parser.parse_args()
    (measure, titles), rows = MEASUREMENTS[options.measurement], []
    for name in options.networks:
        with tempfile.TemporaryDirectory() as folder:
            rows.append(measure(name, Path(folder), options))
    print(table(titles, rows))


if __name__ == "__main__":
    main()
