"""Errors of Table 1's quartiles against NumPy, by the size of a group: `python -m benchmarks.table_one`."""

import argparse

import numpy as np

from tests.fl.sums.analyses.clinical import PlannedStudy

SIZES = (30, 100, 300, 1000, 10_000)

QUARTILES = 45
"""Of one trial: three for each of five columns and three arms."""


def errors(rows: int, seed: int) -> list[tuple[float, float]]:
    """For each quartile of a generated trial of three arms: its error in standard deviations, and in ranks."""
    draw, arm = np.random.default_rng(seed), np.repeat(["A", "B", "C"], rows)
    shift = 0.3 * (arm == "C")
    columns = {
        "normal": draw.normal(shift, 1),
        "skewed": draw.lognormal(shift, 1.2),
        "uniform": draw.uniform(shift, 5),
        "zeros": np.maximum(0, draw.normal(shift, 1)),
        "years": np.rint(draw.normal(60 + 10 * shift, 12)),
    }
    study = PlannedStudy({"site": np.arange(len(arm)) % 3, "arm": arm, **columns})
    (found,) = study.fit({"analysis": "describe", "by": "arm", "columns": list(columns)})
    result = []
    for group in found["table_one"]["groups"]:
        for variable in (one for one in group["variables"] if "quartiles" in one):
            values = columns[variable["name"]][arm == group["level"]]
            for own, exact in zip(variable["quartiles"], np.quantile(values, [0.25, 0.5, 0.75]), strict=True):
                assert own == exact or not variable["has_exact_quartiles"], "an exact quartile is wrong"
                assert own >= 0 or values.min() < 0, "a quartile of positive values is negative"
                between = np.count_nonzero((values > min(own, exact)) & (values < max(own, exact)))
                result.append((abs(own - exact) / variable["sd"], between))
    return result


def main() -> None:
    """Print a row for each size."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=20, help="Trials per size, with seeds from 0.")
    seeds = range(parser.parse_args().seeds)
    print("rows per group | error in SD: median, 95th percentile, largest | most rows between estimate and quartile")
    for rows in SIZES:
        deviations, ranks = np.array([one for seed in seeds for one in errors(rows, seed)]).T
        print(rows, "|", *np.quantile(deviations, [0.5, 0.95, 1]).round(3), "|", int(ranks.max()), end=" | ")
        print(f"{1 - len(ranks) / (QUARTILES * len(seeds)):.0%} shown as ranges")


if __name__ == "__main__":
    main()
