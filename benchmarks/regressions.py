"""Compares regressions with R: the stored studies, and generated mixed models if `Rscript` has lme4."""

import argparse
import csv
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tests.fl.sums.analyses.clinical import STUDIES, PlannedStudy, difference, study_result
from tests.fl.sums.analyses.sites import values_of

KINDS = ("linear", "logistic", "poisson")

LME4 = """
suppressMessages(library(lme4)); precise <- list(rhoend = 1e-11, maxfun = 1e5)
for (own in split(read.csv("rows.csv"), ~seed)) {
  model <- y ~ x + arm + (1 | site)
  fit <- suppressMessages(suppressWarnings(
    if (own$kind[1] == "linear") lmer(model, own, control = lmerControl("bobyqa", optCtrl = precise))
    else glmer(model, own, if (own$kind[1] == "logistic") binomial else poisson, nAGQ = 25,
               control = glmerControl("bobyqa", optCtrl = precise, tolPwrss = 1e-13))))
  cat(format(c(fixef(fit)[c(2, 3, 1)], sqrt(diag(as.matrix(vcov(fit))))[c(2, 3, 1)]), digits = 12), "\\n")
}
"""


def generated(seed: int) -> dict[str, np.ndarray]:
    """10 to 30 unequal sites, whose intercepts have an SD of 0 to 2."""
    draw, kind = np.random.default_rng(seed), KINDS[seed % len(KINDS)]
    sites = int(draw.integers(10, 31))
    site = np.repeat(np.arange(sites), np.ceil(draw.choice([10, 30, 100]) * draw.lognormal(0, 0.7, sites)).astype(int))
    x, arm = draw.normal(size=len(site)), draw.integers(0, 2, len(site)) * 1.0
    effect = draw.uniform(-2, 1) + 0.5 * x - 0.4 * arm + draw.normal(0, draw.choice([0, 0.1, 0.3, 1, 2]), sites)[site]
    outcomes = (draw.normal(effect), draw.logistic(effect) > 0, draw.poisson(np.exp(effect)))
    return {"site": site, "x": x, "arm": arm, "y": outcomes[KINDS.index(kind)] * 1.0}


def compare_generated(seeds: range) -> None:
    """Print the failures, and each kind's rounds and largest differences from lme4."""
    fits, lines = {}, [("seed", "kind", "site", "x", "arm", "y")]
    for seed in seeds:
        table, kind = generated(seed), KINDS[seed % len(KINDS)]
        formula = "y == 1 ~ x + arm" if kind == "logistic" else "y ~ x + arm"
        (found,) = PlannedStudy(table).fit({"analysis": kind, "formula": formula, "site_effects": "random"})
        if found["status"] != "finished":
            print(f"seed {seed}: {found['message']}")
            continue
        fits[seed] = found
        lines += [(seed, kind, *row) for row in zip(*(values.tolist() for values in table.values()), strict=True)]
    with TemporaryDirectory() as folder:
        with Path(folder, "rows.csv").open("w", newline="") as file:
            csv.writer(file).writerows(lines)
        output = subprocess.run(["Rscript", "-e", LME4], cwd=folder, check=True, capture_output=True, text=True)
    expected = dict(zip(fits, np.loadtxt(output.stdout.splitlines(), ndmin=2).reshape(-1, 2, 3), strict=True))
    for kind in KINDS:
        own = [seed for seed, found in fits.items() if found["analysis"] == kind]
        ours = np.array([[values_of(fits[seed], key) for key in ("coef", "se")] for seed in own])
        theirs, rounds = np.array([expected[seed] for seed in own]), [fits[seed]["rounds"] for seed in own]
        gaps = (np.abs(ours - theirs) / theirs[:, 1:]).max(axis=2)
        print(
            f"{kind}: {len(own)} fits, {min(rounds)} to {max(rounds)} rounds (median {np.median(rounds):g}); in "
            f"standard errors, estimates differ by {gaps[:, 0].max():.0e} and errors by {gaps[:, 1].max():.0e} (seed "
            f"{own[gaps.max(axis=1).argmax()]})"
        )


def main() -> None:
    """Print the comparison."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--generated", type=int, default=0, help="Number of generated mixed models, at least 3.")
    parser.add_argument("--first-seed", type=int, default=1000, help="Random seed of the first one.")
    options = parser.parse_args()
    if options.generated:
        compare_generated(range(options.first_seed, options.first_seed + options.generated))
        return
    for name in STUDIES:
        found, rounds = study_result(name)
        print(f"| {name} | {found['sites']} | {difference(found, name):.0e} | {rounds} |")


if __name__ == "__main__":
    main()
