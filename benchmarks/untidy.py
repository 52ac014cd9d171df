"""Compares every analysis with R on untidy tables. Needs `Rscript` with survival, mice, sandwich, lme4 and jsonlite."""

import argparse
import csv
import json
import subprocess
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.fl.analyses import untidy_study as study
from tests.fl.sums.untidy import untidy_table

STORED_SEEDS = range(6)


def results_of_r(seeds: range) -> str:
    """A JSON list with the results for each seed."""
    with TemporaryDirectory() as folder:
        paths = [Path(folder, f"{seed}.csv") for seed in seeds]
        for seed, path in zip(seeds, paths, strict=True):
            table = untidy_table(seed)
            cells = (["" if str(one) == "nan" else one for one in values.tolist()] for values in table.values())
            with path.open("w", newline="") as file:
                csv.writer(file).writerows([list(table), *zip(*cells, strict=True)])
        command = ["Rscript", str(study.STORED.with_suffix(".R")), *map(str, paths)]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def main() -> None:
    """Print the largest error of each kind of figure, and the withheld figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first-seed", type=int, default=100)
    parser.add_argument("--tables", type=int, default=12)
    parser.add_argument("--record", action="store_true", help="write the results that the tests read instead")
    arguments = parser.parse_args()
    if arguments.record:
        study.STORED.write_text(results_of_r(STORED_SEEDS) + "\n")
        return
    seeds = range(arguments.first_seed, arguments.first_seed + arguments.tables)
    errors = [
        (kind, error, name, seed)
        for seed, expected in zip(seeds, json.loads(results_of_r(seeds)), strict=True)
        for compare in (study.regressions, study.imputations, study.descriptions, study.evaluations)
        for kind, name, error in compare(untidy_table(seed), expected)
    ]
    for kind, tolerance in study.TOLERANCES.items():
        own = [one for one in errors if one[0] == kind]
        _, error, name, seed = max(own)
        print(f"{kind}: {len(own)} compared, largest error {error:.2g} ({name}, seed {seed}), limit {tolerance:.2g}")
    print("withheld:", dict(Counter(name for kind, _, name, _ in errors if kind == "withheld")))


if __name__ == "__main__":
    main()
