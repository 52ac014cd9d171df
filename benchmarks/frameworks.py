"""Compare FedAvg in `bflnode experiment`, plain PyTorch, pfl-research, PFLlib and Flower's simulation engine.

    python -m venv /tmp/pfl && /tmp/pfl/bin/pip install pfl==0.6.0 torch==2.14.1 torchvision==0.29.1
    python -m venv /tmp/flower && /tmp/flower/bin/pip install 'flwr[simulation]' torch==2.14.1 torchvision==0.29.1
    python -m benchmarks.frameworks --pfl /tmp/pfl/bin/python --flower /tmp/flower/bin/python --pfllib CLONE

All train the same clients from the same initial model on the same batches with Adam, and evaluate each client before
and after training. The other frameworks have a client in plain PyTorch (`plain`); Flower also runs with bflnode's
training code. Only bflnode writes tables and a checkpoint in each round. The frameworks take turns, with a new seed per
turn. Flower's engine is Ray, with usage reports and cloud detection turned off.

The benefit of `--bfloat16` on a GPU is unmeasured, and a CPU gains nothing, so bflnode has no mixed precision.
"""

import argparse
import csv
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from math import nan
from pathlib import Path
from statistics import fmean, median

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.loaders.datasets import FASHION_MNIST_FOLDER
from bflnode.fl.models.architectures import architecture
from bflnode.fl.simulation.population import load_data
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.train.fitting import TrainingError
from bflnode.fl.train.local import choose_device
from bflnode.node.experiments.round import drawn_seed

from .exercise import Exercise
from .round_times import RunFailed, Taken, machine, run

ROOT = Path(__file__).resolve().parent.parent
CLIENTS = 20
FEWEST_ROUNDS = 3
COLUMNS = 13
ADULT_TARGET = "income"
TRAINING = {"epochs": 5, "learning_rate": 0.001}
QUIET = {"FLWR_TELEMETRY_ENABLED": "0", "RAY_USAGE_STATS_ENABLED": "0"}


@dataclass(frozen=True)
class Case:
    """What is learnt.

    Attributes:
        kind: of data.
        model: id of its architecture.
        batch_size: samples a step.
        samples: for training, over all clients; 0 for all there are.
        rounds: so many that their times add up to a second or more.
        test_samples: over all clients; 0 for all there are.
        clients: 0 for `CLIENTS`.
        alpha: of the partition.
    """

    kind: str
    model: str
    batch_size: int
    samples: int
    rounds: int
    test_samples: int = 0
    clients: int = 0
    alpha: float = 0.5


CASES = {
    "tables": Case("npz", f"mlp/1x1x{COLUMNS}/2", 4, 2_000, 10),
    "digits": Case("digits", "mlp/1x8x8/10", 64, 0, 40),
    "images": Case("fashion-mnist", "cnn/1x28x28/10", 64, 4_000, 5),
    "adult": Case("table", "mlp", 64, 10_000, 6, clients=100, alpha=0),
    "resnet": Case("fashion-mnist", "resnet18/1x28x28/10", 64, 4_000, 5),
}


def table(path: Path, case: Case, seed: int) -> Path:
    """A table whose class is the sign of a sum of its columns, a tenth of them wrong."""
    generator, half = np.random.default_rng(seed), case.samples
    x = generator.random((2 * half, 1, 1, COLUMNS), dtype=np.float32)
    is_wrong = generator.random(2 * half) < 0.1
    y = (((x[:, 0, 0] - 0.5) @ generator.normal(size=COLUMNS) > 0) ^ is_wrong).astype(np.int64)
    np.savez(path, x_train=x[:half], y_train=y[:half], x_test=x[half:], y_test=y[half:])
    return path


@cache
def encoded_adult(path: Path) -> Shard:
    return load_data("table", path, table=TableOptions(target=ADULT_TARGET))


def exercise_of(case: Case, seed: int, folder: Path, device: str, workers: int, adult: Path | None = None) -> Exercise:
    initial, numbers, clients = folder / "initial", range(1, case.rounds + 1), case.clients or CLIENTS
    path, source = table(folder / "table.npz", case, seed) if case.kind == "npz" else None, None
    if case.kind == "table":
        assert adult is not None, "`check` asks for it"
        whole, path, source = encoded_adult(adult), folder / "adult.npz", (str(adult.absolute()), ADULT_TARGET)
        train, test = whole.train, whole.test
        np.savez(path, x_train=train.inputs, y_train=train.labels, x_test=test.inputs, y_test=test.labels)
        case = replace(case, kind="npz", model=f"{case.model}/1x1x{whole.input_shape[2]}/{whole.classes}")
    initial.write_bytes(architecture(case.model).initial_weights(seed))
    return Exercise(
        kind=case.kind,
        path=path and str(path),
        table=source,
        model=case.model,
        population={
            "clients": clients,
            "alpha": case.alpha,
            "seed": seed,
            "samples": case.samples,
            "test_samples": case.test_samples,
        },
        training={**TRAINING, "batch_size": case.batch_size},
        seeds=[[drawn_seed("training", seed, number, client) for client in range(clients)] for number in numbers],
        initial=str(initial),
        results=str(folder / "results.json"),
        device=device,
        workers=workers,
    )


@dataclass(frozen=True)
class Outcome:
    """What a run took, and the mean accuracies of its last round before and after training."""

    taken: Taken
    received: float
    post: float


Side = Callable[[Exercise, Path], Outcome]


def experiment_file(exercise: Exercise, folder: Path, method: str) -> Path:
    """The exercise as an experiment of bflnode."""
    file, population = folder / "experiment.toml", exercise.population
    kind, path = exercise.kind, "" if exercise.path is None else f"path = {json.dumps(exercise.path)}\n"
    if exercise.table is not None:
        kind, path = "table", "path = {}\ntarget = {}\n".format(*map(json.dumps, exercise.table))
    rounds = len(exercise.seeds)
    file.write_text(
        f'name = "beside-others"\nrounds = {rounds}\nclients = {population["clients"]}\n'
        f"seeds = [{population['seed']}]\n"
        f'alphas = [{population["alpha"]}]\narchitecture = "{exercise.model}"\nevaluate_every = {rounds}\n'
        f'[data]\nkind = "{kind}"\n{path}samples = {population["samples"]}\n'
        f"test_samples = {population['test_samples']}\n"
        f"[training]\nepochs = {exercise.training['epochs']}\nbatch_size = {exercise.training['batch_size']}\n"
        f'device = "{exercise.device}"\n[[methods]]\nname = "{method}"\n'
        + ('weighting = "uniform"\n' if method == "fedavg" else "")
    )
    return file


def run_ours(exercise: Exercise, folder: Path) -> Outcome:
    file, results = experiment_file(exercise, folder, "fedavg"), folder / "results"
    program = [sys.executable, "-m", "bflnode.node.cli", "experiment", "run", str(file), "-o", str(results)]
    taken = run([*program, "--jobs", str(exercise.workers)], {})
    with (results / "rounds.csv").open() as rows:
        last = list(csv.DictReader(rows))[-1]
    return Outcome(taken, float(last["received"]), float(last["post"]))


def run_app(exercise: Exercise, folder: Path, *, program: str, app: str, more: Sequence[str] = ()) -> Outcome:
    """Run another side, a program of this package, under its Python."""
    view = folder / "view" / "bflnode"  # of `fl` alone: the rest wants packages that may be missing there
    view.mkdir(parents=True)
    (view / "fl").symlink_to(ROOT / "fl")
    exercise.write(folder / "exercise.json")
    (folder / "ray_bootstrap_config.yaml").write_text("{}")  # else Ray asks clouds whose machine this is
    paths = os.pathsep.join((str(view.parent), str(ROOT)))
    command = [program, "-m", f"benchmarks.{app}", str(folder / "exercise.json"), *more]
    taken = run(command, {**QUIET, "HOME": str(folder), "PYTHONPATH": paths})
    found = json.loads(Path(exercise.results).read_text())
    return Outcome(taken, **found)


def run_mixed(exercise: Exercise, folder: Path) -> Outcome:
    return run_app(replace(exercise, is_mixed=True), folder, program=sys.executable, app="plain_app")


def sides_of(options: argparse.Namespace) -> dict[str, Side]:
    """Those that can run here, ours first."""
    found: dict[str, Side] = {
        "bflnode": run_ours,
        "PyTorch": partial(run_app, program=sys.executable, app="plain_app"),
    }
    if options.bfloat16:
        found["PyTorch, bfloat16"] = run_mixed
    if options.pfl:
        found["pfl-research"] = partial(run_app, program=options.pfl, app="pfl_app")
    if options.pfllib:
        found["PFLlib"] = partial(run_app, program=sys.executable, app="pfllib_app", more=[str(options.pfllib)])
    if options.flower:
        flower = partial(run_app, program=options.flower, app="flower_app")
        found["Flower"] = flower
        found["Flower, our clients"] = lambda exercise, folder: flower(replace(exercise, has_own_clients=True), folder)
    return found


def compare(case: Case, sides: dict[str, Side], options: argparse.Namespace) -> None:
    """Print the table of a case."""
    found: dict[str, list[Outcome]] = {side: [] for side in sides}
    for seed in options.seeds:
        for side, play in sides.items():
            with tempfile.TemporaryDirectory(prefix="bflnode-beside-") as folder:
                exercise = exercise_of(case, seed, Path(folder), options.device, options.workers, options.adult)
                try:
                    found[side].append(play(exercise, Path(folder)))
                except RunFailed as error:  # others go on: the machine may be rented for them
                    print(f"\n{side}, seed {seed}: {error}", file=sys.stderr, flush=True)
    setting = f"{case.clients or CLIENTS} clients, alpha {case.alpha:g}, {case.kind}, {case.model}"
    print(f"\n{setting}, batches of {case.batch_size}, {case.samples or 'all'} samples\n\n{HEAD}")
    whole = {side: outcomes for side, outcomes in found.items() if len(outcomes) == len(options.seeds)}
    for side, outcomes in whole.items():
        cells = row(outcomes, next(iter(whole.values())), is_on_gpu=options.device != "cpu")
        print(f"| {side} | {' | '.join(cells)} |")
    sys.stdout.flush()


HEAD = (
    "| | CPU ms a round | ms a round | times the first (each turn) | s to the end of round 1 | CPU s | MiB | GPU MiB | "
    "accuracy before, after training | after training, less the first (each turn) |\n" + "|---" * 10 + "|"
)


def row(outcomes: Sequence[Outcome], first: Sequence[Outcome], *, is_on_gpu: bool) -> list[str]:
    """A side's cells: medians of times and memory, means of accuracies."""
    taken, rounds = [one.taken for one in outcomes], [one.taken.rounds_ms for one in outcomes]
    processor, clock = map(median, zip(*rounds, strict=True))
    ratios = [
        own[is_on_gpu] / (one.taken.rounds_ms[is_on_gpu] or nan)  # a processor's clock has ticks of 10 ms
        for own, one in zip(rounds, first, strict=True)
    ]
    lacks = [one.post - own.post for one, own in zip(outcomes, first, strict=True)]
    return [
        f"{processor:.0f}",
        f"{clock:.0f}",
        f"**{median(ratios):.2f}** ({' '.join(f'{ratio:.2f}' for ratio in ratios)})",
        f"{median(one.clock[0] for one in taken):.1f}",
        f"{median(one.processor[-1] for one in taken):.1f}",
        f"{median(one.memory for one in taken):.0f}",
        f"{median(one.gpu_memory for one in taken):.0f}",
        f"{fmean(one.received for one in outcomes):.4f} {fmean(one.post for one in outcomes):.4f}",
        " ".join(f"{lack:+.4f}" for lack in lacks),
    ]


def parser(description: str | None, **defaults: object) -> argparse.ArgumentParser:
    options = argparse.ArgumentParser(description=(description or "").splitlines()[0])
    options.add_argument("--pfl", metavar="PYTHON", help="the Python that has pfl-research; without one it is left out")
    options.add_argument("--flower", metavar="PYTHON", help="the Python that has flwr[simulation]; likewise")
    options.add_argument("--pfllib", metavar="CLONE", type=Path, help="a clone of PFLlib's repository; likewise")
    options.add_argument("--adult", metavar="FILE", type=Path, help="the Adult table, with the column income")
    options.add_argument("--bfloat16", action="store_true", help="also measure plain PyTorch in mixed precision")
    options.add_argument("--cases", nargs="+", choices=CASES, default=["tables", "digits", "images"])
    options.add_argument("--model", metavar="ID", help="another architecture, as `cnn/1x8x8/10` for the digits")
    options.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    options.add_argument("--workers", type=int, default=1, help="processes of ours and of Flower's that train")
    options.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="a turn of each side with each")
    for name, what in (
        ("rounds", "3 or more"),
        ("clients", "their number"),
        ("samples", "for training, of all clients"),
        ("test-samples", "to measure them"),
    ):
        options.add_argument(f"--{name}", type=int, default=0, help=f"{what}; by the case when 0")
    options.set_defaults(**defaults)
    return options


def check(options: argparse.Namespace) -> None:
    """End with what to do, before hours of measuring, where something is missing."""
    for program in filter(None, (options.pfl, options.flower)):
        if shutil.which(program) is None:
            sys.exit(f"{program} is no program: give the Python of an environment as `--help` says")
    if options.pfllib and not (options.pfllib / "system" / "flcore").is_dir():
        sys.exit(f"{options.pfllib} has no folder system/flcore: give a clone of PFLlib")
    if "adult" in options.cases and not (options.adult and options.adult.is_file()):
        sys.exit("the case adult needs its table: give --adult FILE")
    if options.rounds and options.rounds < FEWEST_ROUNDS:
        sys.exit(
            f"{options.rounds} rounds are too few: give {FEWEST_ROUNDS} or more, since the first and last don't count"
        )
    if any(CASES[name].kind == "fashion-mnist" for name in options.cases) and not FASHION_MNIST_FOLDER.is_dir():
        sys.exit(
            f"no Fashion-MNIST in {FASHION_MNIST_FOLDER}: apt install dataset-fashion-mnist, or give other --cases"
        )
    try:
        choose_device(options.device)
    except TrainingError as error:
        sys.exit(str(error))


def compare_all(options: argparse.Namespace) -> None:
    setting = f"{TRAINING['epochs']} epochs, seeds {options.seeds}"
    print(f"\n{setting}, {options.workers} workers; {machine(options.device)}", flush=True)
    for name in options.cases:
        wanted = {what: getattr(options, what) for what in ("model", "rounds", "clients", "samples", "test_samples")}
        case = replace(CASES[name], **{what: value for what, value in wanted.items() if value})
        compare(case, sides_of(options), options)


if __name__ == "__main__":
    chosen = parser(__doc__).parse_args()
    check(chosen)
    compare_all(chosen)
