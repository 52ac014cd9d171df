"""Compares survival curves of generated trials with R's `survfit`. Needs `Rscript` and its package `survival`."""

import argparse
import csv
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tests.fl.sums.analyses.trials import trial

SURVFIT = """
library(survival); rows <- read.csv("rows.csv"); points <- read.csv("points.csv"); trials <- split(rows, rows$seed)
for (curve in split(points, points$curve)) {
  own <- trials[[as.character(curve$seed[1])]]
  if (curve$arm[1] >= 0) own <- own[own$arm == curve$arm[1], ]
  fit <- summary(survfit(Surv(time, died) ~ 1, own, conf.type = "log-log"), times = curve$time)
  stopifnot(length(fit$surv) == nrow(curve))
  cat(curve$seed[1], max(abs(fit$surv - curve$survival)),
      max(abs(c(fit$lower - curve$low, fit$upper - curve$high))[curve$survival < 1], 0), "\\n")
}
"""


def main() -> None:
    """Print the number of curves and the largest differences. Every third trial has report times."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, nargs=2, default=(10_000, 10_700), metavar=("FIRST", "END"))
    rows: list[tuple[object, ...]] = [("seed", "arm", "time", "died")]
    points: list[tuple[object, ...]] = [("curve", "seed", "arm", "time", "survival", "low", "high")]
    possible = 0
    for seed in range(*parser.parse_args().seeds):
        case = trial(seed)
        times = () if seed % 3 else (case.end / 4, case.end / 2, case.end)
        possible += 1 + len(set(case.arm))
        rows += [(seed, *row) for row in zip(case.arm, case.time, case.died.astype(int), strict=True)]
        for curve in case.study().run("describe", report_times=times)["curves"]:
            key = (len(points), seed, curve["level"] or -1)
            points += [(*key, one["time"], one["survival"], one["low"], one["high"]) for one in curve["points"]]
    with TemporaryDirectory() as folder:
        for name, table in (("rows.csv", rows), ("points.csv", points)):
            with Path(folder, name).open("w", newline="") as file:
                csv.writer(file).writerows(table)
        Path(folder, "survfit.R").write_text(SURVFIT)
        output = subprocess.run(["Rscript", "survfit.R"], cwd=folder, check=True, stdout=subprocess.PIPE, text=True)
    seeds, errors, limits = np.loadtxt(output.stdout.splitlines(), ndmin=2).T
    print(f"{len(errors)} of {possible} curves reported, with {len(points) - 1} points")
    print(f"largest difference {errors.max():.4f} (seed {seeds[errors.argmax()]:.0f}), in limits {limits.max():.4f}")
    print(f"a curve's largest: median {np.median(errors):.4f}, 99th percentile {np.quantile(errors, 0.99):.4f}")


if __name__ == "__main__":
    main()
