"""CPU time of an experiment's round beside a plain PyTorch loop and PFLlib, and the cost of the ledger.

    python -m benchmarks.simulator_cost --adult adult.csv --pfllib CLONE

All sides run in this process with one thread, and take turns with a new seed per turn. A time is the mean of all rounds
but the first and the last. `frameworks` also measures start-up and memory, with a process per side. So it can
include pfl-research, which needs an older Python.
"""

import argparse
import io
import json
import tempfile
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

import torch

from bflnode.node.experiments.file import read_experiment
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder

from . import frameworks, pfllib_app, plain_app
from .exercise import Exercise
from .round_times import machine

_ADULT = replace(frameworks.CASES["adult"], rounds=4)

WORKLOADS = {
    "table": (_ADULT, ("paa", "plain", "PFLlib")),
    "table-250": (replace(_ADULT, clients=250, samples=25_000), ("prior-rows",)),
    "cnn": (
        replace(frameworks.CASES["images"], rounds=3, samples=2_000, test_samples=2_000),
        ("plain", "PFLlib"),
    ),
}
"""Each with the sides that are compared with bflnode's FedAvg."""


class RoundEnds(io.StringIO):
    """Standard output that notes the CPU time at each side's line for a round."""

    def __init__(self) -> None:
        super().__init__()
        self.times: list[float] = []

    def write(self, text: str) -> int:
        if text.startswith("round "):
            self.times.append(time.process_time())
        return len(text)


def run_ours(exercise: Exercise, method: str) -> None:
    top = Path(exercise.results).parent
    file = frameworks.experiment_file(exercise, top, method)
    folder = make_folder(top / method, file, *read_experiment(file))
    run_experiment(folder, Workers(), lambda progress: exercise.end_round(progress.round))


def round_seconds(play: Callable[[Exercise], object], exercise: Exercise) -> float:
    with redirect_stdout(RoundEnds()) as ends:
        play(exercise)
    return (ends.times[-2] - ends.times[0]) / (len(ends.times) - 2)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--adult", type=Path, required=True, help="the Adult table, with the column income")
    parser.add_argument("--pfllib", metavar="CLONE", type=Path, help="a clone of PFLlib's repository")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--seeds", type=int, nargs="+", default=list(range(1, 11)))
    parser.add_argument("--output", type=Path, help="a JSON file for each turn's CPU seconds per round")
    options = parser.parse_args()
    sides: dict[str, Callable[[Exercise], object]] = {"plain": plain_app.learn}
    sides |= {method: partial(run_ours, method=method) for method in ("fedavg", "paa", "prior-rows")}
    if options.pfllib:
        sides["PFLlib"] = partial(pfllib_app.learn, clone=options.pfllib)
    torch.set_num_threads(1)
    print(machine("cpu"))
    ratios: dict[str, list[float]] = {}
    turns = []
    for seed in options.seeds:
        for name in options.workloads:
            case, others = WORKLOADS[name]
            with tempfile.TemporaryDirectory(prefix="bflnode-cost-") as folder:
                exercise = frameworks.exercise_of(case, seed, Path(folder), "cpu", 1, options.adult)
                times = {one: round_seconds(sides[one], exercise) for one in ("fedavg", *others) if one in sides}
            print(f"seed {seed}, {name}:", ", ".join(f"{one} {own:.3f} s" for one, own in times.items()), flush=True)
            turns.append({"workload": name, "seed": seed} | times)
            for side in filter(times.__contains__, others):
                ratios.setdefault(f"{name}, {side}", []).append(times[side] / times["fedavg"])
    for title, found in ratios.items():
        print(f"{title} over fedavg: {median(found):.2f} ({min(found):.2f} to {max(found):.2f})")
    if options.output:
        options.output.write_text(json.dumps(turns, indent=1))


if __name__ == "__main__":
    main()
