"""Compares multiple imputation with the stored results of R's mice, over several secrets of the sites."""

import argparse
import time

import numpy as np

from bflnode.fl.sums.analyses.staged.engine import StagedEngine
from bflnode.fl.sums.analyses.staged.site_rules import SiteRules
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import encode
from tests.fl.sums.analyses.clinical import read
from tests.fl.sums.analyses.imputed import MICE, MODELS, ImputedStudy
from tests.fl.sums.analyses.sites import values_of


class SeededStudy(ImputedStudy):
    """Sites whose secrets follow from `seed`."""

    seed = 0

    def _vector(self, engine: StagedEngine, start: RoundStart, site: int) -> bytes:
        rules = SiteRules(secret=f"{self.seed} {site}".encode())
        return encode(engine.statistic(start, self.shards[site], rules).values).tobytes()


def main() -> None:
    """Print each run's largest differences: of estimates in standard errors, and of standard errors."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--imputations", type=int, default=100, help="Number of imputed datasets.")
    parser.add_argument("--seeds", type=int, default=3, help="Number of runs of each model.")
    options = parser.parse_args()
    for seed in range(options.seeds):
        for name, (table, analysis) in MODELS.items():
            study, expected, start = SeededStudy(read(table)), MICE[name], time.process_time()
            study.seed = seed
            (found,) = study.fit({**analysis, "imputations": options.imputations})
            shift = np.abs((values_of(found, "coef") - expected["coef"]) / expected["se"]).max()
            spread = np.abs(values_of(found, "se") / expected["se"] - 1).max()
            cost = f"{found['rounds']} rounds, {time.process_time() - start:.0f} CPU s"
            print(f"{name}, seed {seed}: {shift:.2f} SE, errors {spread:.1%}, {cost}", flush=True)


if __name__ == "__main__":
    main()
