"""Compare an own model at a site with a plain PyTorch loop that has the same dataset, optimiser and steps.

    python -m benchmarks.training_path [transformer] [resnet18] [lora]

`transformer` and `resnet18` time the steps of one epoch, and a node's whole training job of five epochs with the
default method: evaluations, personalisation, transfers and files included. The plain loop only trains. The two forms
alternate, after a warm-up, on one CPU thread. Data is random, from seed 0.

`lora` samples the resident memory of a real node and all its processes, through two rounds, their baselines and the
final scores. Shared libraries count once per process. It downloads DistilBERT, and needs transformers and peft.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image

from benchmarks.own_models import cpu_s
from benchmarks.result_tables import spread, table
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.in_process import imported_recipe
from bflnode.fl.recipes.installation import RecipeConfig
from bflnode.fl.recipes.learner import describe, trial
from bflnode.fl.tensors.weights import serialize
from bflnode.fl.train.fitting import TrainingConfig, together
from bflnode.fl.train.own_data import lazy_data
from bflnode.fl.train.settings import REGULARISED, TrainingOptions
from bflnode.fl.train.site_round import SiteRound
from bflnode.node.config.home import Home
from bflnode.node.workers.learners import learner_for
from bflnode.node.workers.worker_protocol import LookAhead, PersonalFiles, RecipeRun, TrainJob

BATCH_SIZE, EPOCHS = 16, 5

TRAINING = TrainingOptions(local_training=REGULARISED, image_shifts="off").for_task()

COMMON = """
import torch
from torch import nn

def tokens(split, samples, length):
    samples //= 1 if split == "train" else 4
    return torch.utils.data.TensorDataset(torch.randint(1000, 2000, (samples, length)), torch.arange(samples) % 4)

def plain_loop(model, data, epochs, batch_size):
    optimiser = torch.optim.Adam([one for one in model.train().parameters() if one.requires_grad])
    loader = torch.utils.data.DataLoader(data, batch_size, shuffle=True)
    for _ in range(epochs):
        for inputs, labels in loader:
            optimiser.zero_grad()
            outputs = model(inputs)
            nn.functional.cross_entropy(getattr(outputs, "logits", outputs), labels).backward()
            optimiser.step()
"""

RECIPES = {
    "transformer": """
class Mean(nn.Module):
    def forward(self, values):
        return values.mean(1)

def build_model():
    layers = [nn.TransformerEncoderLayer(64, 4, 256, batch_first=True) for _ in range(2)]
    return nn.Sequential(nn.Embedding(2000, 64), *layers, Mean(), nn.Linear(64, 4))

def load_data(path, split):
    return tokens(split, 512, 32)
""",
    "resnet18": """
from torchvision import datasets, models, transforms

def build_model():
    return models.resnet18(num_classes=4)

def load_data(path, split):
    resize = transforms.RandomResizedCrop(112) if split == "train" else transforms.Resize((112, 112))
    return datasets.ImageFolder(path / split, transforms.Compose([resize, transforms.ToTensor()]))
""",
    "lora": """
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForSequenceClassification

def build_model():
    base = AutoModelForSequenceClassification.from_pretrained("distilbert/distilbert-base-uncased", num_labels=4)
    return get_peft_model(base, LoraConfig(task_type="SEQ_CLS", target_modules=["q_lin", "v_lin"]))

def load_data(path, split):
    return tokens(split, 128, 16)
""",
}

Times = tuple[float, float]
"""Wall and CPU time in seconds."""


def write_jpegs(folder: Path) -> None:
    random = np.random.default_rng(0)
    for split, count in (("train", 64), ("test", 16)):
        for number in range(count):
            file = folder / split / str(number % 4) / f"{number}.jpg"
            file.parent.mkdir(parents=True, exist_ok=True)
            Image.fromarray(random.integers(256, size=(75, 100, 3), dtype=np.uint8)).resize((500, 375)).save(file)


def now() -> Times:
    return time.perf_counter(), cpu_s(os.getpid())


def since(start: Times) -> Times:
    wall_s, used_s = now()
    return wall_s - start[0], used_s - start[1]


def plain_times(code: Any, folder: Path, epochs: int) -> Times:
    model, data = code.build_model(), code.load_data(folder, "train")
    start = now()
    code.plain_loop(model, data, epochs, BATCH_SIZE)
    return since(start)


def step_times(code: Any, folder: Path) -> Times:
    network = own_network(code)
    data = lazy_data(code.load_data(folder, "train"), network)
    network = network.checked(data.inputs[:2])
    config = TrainingConfig(batch_size=BATCH_SIZE, epochs=1, device="cpu")
    site, module = SiteRound(network, data, config, replace(TRAINING, personalises=False)), network.build()
    found, start = [], now()
    with repeatable_torch(threads=1):
        together([site.work(module, {}, on_progress=lambda *_: found.append(since(start)))])
    return found[0]


def job_times(job: TrainJob) -> Times:
    start = now()
    learner_for(job).train(job, lambda *_: None, 1)
    return since(start)


def alternating(plain: Callable[[], Any], own: Callable[[], Any], pairs: int) -> tuple[Any, Any]:
    """The results of both forms as arrays; they take turns to go first."""
    found: dict[object, list[Any]] = {plain: [], own: []}
    for pair in range(pairs):
        for form in (own, plain) if pair % 2 else (plain, own):
            found[form].append(form())
    return np.array(found[plain]), np.array(found[own])


def time_row(title: str, plain: Any, own: Any) -> list[str]:
    wall, used = (own / plain).T.tolist()
    return [f"{title}, CPU s", *(spread(one, ".2f") for one in (plain[:, 1].tolist(), own[:, 1].tolist(), used, wall))]


def time_rows(name: str, folder: Path, pairs: int) -> list[list[str]]:
    write_jpegs(folder)
    with trial(folder / "recipe") as installation, imported_recipe(folder / "recipe", installation.digest) as code:
        spec, tensors = describe(installation, RecipeConfig(device="cpu"))
        base, trained, personal, average = (str(folder / file) for file in ("base", "trained", "personal", "average"))
        Path(base).write_bytes(serialize(tensors))
        job = TrainJob(
            *(spec.architecture_id, base, str(folder), trained),
            epochs=EPOCHS,
            batch_size=BATCH_SIZE,
            ahead=LookAhead(base, 0.5),
            manifest=TaskManifest(recipe=spec).to_bytes(),
            recipe=RecipeRun(installation),
            personal=PersonalFiles(personal, average, base),
            training=TRAINING,
        )
        job_times(replace(job, epochs=1))
        plain_times(code, folder, 1)
        steps = alternating(partial(plain_times, code, folder, 1), partial(step_times, code, folder), pairs)
        rounds = alternating(partial(plain_times, code, folder, EPOCHS), partial(job_times, job), pairs)
    return [time_row(f"{name}: steps", *steps), time_row(f"{name}: round", *rounds)]


def resident_mib(process: int) -> float:
    """The total for a process and its descendants."""
    with suppress(OSError):
        pages = int(Path(f"/proc/{process}/statm").read_text().split()[1])
        lists = Path(f"/proc/{process}/task").glob("*/children")
        children = [int(child) for file in lists for child in file.read_text().split()]
        return pages * os.sysconf("SC_PAGESIZE") / 2**20 + sum(map(resident_mib, children))
    return 0


def peak_mib(command: list[Any], is_done: Callable[[], bool] = bool) -> float:
    peak = 0.0
    with subprocess.Popen(command, stdout=sys.stderr) as process:
        try:
            while process.poll() is None and not is_done():
                peak = max(peak, resident_mib(process.pid))
                time.sleep(0.05)
            if process.returncode:
                raise subprocess.CalledProcessError(process.returncode, command)
        finally:
            process.terminate()
    return peak


def node_mib(recipe: Path) -> float:
    program = Path(sys.executable).with_name("bflnode")
    with tempfile.TemporaryDirectory() as network:
        task = [f"--recipe={recipe}", "--rounds=2", "--epochs=2", f"--batch-size={BATCH_SIZE}"]
        subprocess.run([program, "testnet", "init", "-o", network, "-v", "1", *task], check=True, stdout=sys.stderr)
        home = Home(Path(network, "node0"))
        return peak_mib([program, "start", "--home", home.root], lambda: any(home.own_models.glob("*.scores")))


def memory_rows(name: str, folder: Path, pairs: int) -> list[list[str]]:
    recipe, loop = folder / "recipe", f"plain_loop(build_model(), load_data(None, 'train'), 1, {BATCH_SIZE})"
    script = [sys.executable, "-c", (recipe / "recipe.py").read_text() + loop]
    plain, own = alternating(partial(peak_mib, script), partial(node_mib, recipe), pairs)
    sizes = (spread(one.tolist(), ".0f") for one in (plain, own))
    return [[f"{name}: peak memory, MiB", *sizes, spread((own / plain).tolist(), ".2f"), ""]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="*", help=f"any of {', '.join(RECIPES)}; default: all")
    parser.add_argument("--pairs", type=int, default=3, help="timed pairs")
    parser.add_argument("--memory-pairs", type=int, default=1)
    options, rows = parser.parse_args(), []
    if unknown := set(options.models) - set(RECIPES):
        parser.error(f"unknown models: {', '.join(unknown)}")
    os.environ.update(OMP_NUM_THREADS="1", CUDA_VISIBLE_DEVICES="")
    torch.set_num_threads(1)
    torch.manual_seed(0)
    for name in options.models or RECIPES:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "recipe").mkdir()
            Path(folder, "recipe", "recipe.py").write_text(COMMON + RECIPES[name])
            measure, pairs = (memory_rows, options.memory_pairs) if name == "lora" else (time_rows, options.pairs)
            rows += measure(name, Path(folder), pairs)
    print(table(("case", "plain", "bflnode", "ratio", "wall time ratio"), rows))


if __name__ == "__main__":
    main()
