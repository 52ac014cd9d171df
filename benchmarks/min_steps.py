"""Compare tasks with and without the minimum of steps against training alone.

    python -m benchmarks.prepare_data SOURCES DATA groups
    OMP_NUM_THREADS=1 python -m benchmarks.min_steps OUTPUT DATA/groups/kannada.npz mlp --seeds 8

Five sites have 100 images on average (alpha 0.5), at half their side, and train ten rounds on a ledger. FedAvg has the
arithmetic of a masked task, and of a recipe's own loop with Adam. Cells are percentage points over the local-only
baseline, paired by seed, with their standard error. Finished runs in OUTPUT are reused.
"""

import argparse
from pathlib import Path
from statistics import fmean

import numpy as np

from benchmarks.default_method import Result, Runner, Setting, halved
from benchmarks.result_tables import estimate, table
from bflnode.fl.data.samples import LabelledData, Shard

SITES, SITE_SAMPLES, TEST_SAMPLES = 5, 100, 1_500

TASKS = {
    "paa": {"rule": "paa"},
    "FedAvg": {"rule": "paa", "similarity": "updates", "clusters": 1, "weighting": "samples"},
}


def read_images(path: Path) -> Shard:
    with np.load(path) as arrays:
        names, labels = np.unique(arrays["outcome"], return_inverse=True)
        data = LabelledData(arrays["inputs"], labels, tuple(map(str, names)))
    order = np.random.default_rng(0).permutation(len(data))
    return halved(Shard(data.take(order[TEST_SAMPLES:]), data.take(order[:TEST_SAMPLES])))


def lead(runs: list[Result], alone: list[Result], metric: str) -> str:
    pairs = zip(runs, alone, strict=True)
    return estimate([one.accuracy(metric, SITES) - other.accuracy("post", SITES) for one, other in pairs])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("output", type=Path)
    parser.add_argument("data", type=Path)
    parser.add_argument("architecture")
    parser.add_argument("--seeds", type=int, default=5, help="run seeds 1 to this number")
    options = parser.parse_args()
    runner, model = Runner(options.output, range(1, options.seeds + 1)), {"architecture": options.architecture}
    name = f"{options.data.stem}, {options.architecture}"
    setting = Setting(name=name, data=read_images(options.data), samples=SITES * SITE_SAMPLES, sites=SITES)
    alone, rows = runner.results(setting, "alone", model | {"methods": [{"name": "local"}]}), []
    for method, task in TASKS.items():
        for steps, given in {"default": {}, "none": {"min_steps": 0}}.items():
            runs = runner.results(setting, f"{method}, {steps}", model | {"task": task | given})
            rows.append((method, steps, lead(runs, alone, "post"), lead(runs, alone, "received")))
    print(f"{name}: training alone has {fmean(one.accuracy('post', SITES) for one in alone):.1f} %\n")
    print(table(("method", "minimum", "POST", "RECEIVED"), rows))


if __name__ == "__main__":
    main()
