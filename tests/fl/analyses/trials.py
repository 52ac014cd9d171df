"""Generates ordinary trials: Weibull survival, a fixed end of follow-up, and the usual patterns of censoring."""

from dataclasses import dataclass

import numpy as np

from tests.fl.analyses.sites import Study

ENDS = (28, 90, 365, 730, 24, 36, 84)
"""Days, then months."""


@dataclass(frozen=True)
class Trial:
    end: int
    arm: np.ndarray
    died: np.ndarray
    site: np.ndarray
    time: np.ndarray

    def study(self):
        return Study({"arm": self.arm}, self.died, self.site, self.time)

    def members(self, curve):
        return (self.arm == curve["level"]) | (curve["level"] is None)


def trial(seed):
    draw, end = np.random.default_rng(seed), ENDS[seed % len(ENDS)]
    rows = int(np.exp(draw.uniform(np.log(300), np.log(2000))))
    arms, sites = draw.choice([2, 2, 2, 3, 4, 6]), draw.choice([3, 4, 8])
    arm = draw.choice(arms, rows, p=draw.dirichlet(np.full(arms, 20)))
    site = draw.choice(sites, rows, p=draw.dirichlet(np.full(sites, 20)))
    hazard = -np.log(1 - draw.uniform(0.1, 0.85)) * draw.uniform(0.5, 1.2, arms)[arm]
    death = end * (draw.exponential(size=rows) / hazard) ** (1 / draw.choice([0.5, 0.8, 1, 1.5, 2.5]))
    dropout = end * draw.exponential(size=rows) / draw.choice([1e-9, 0.05, 0.15, 0.4])
    closing = [
        np.full(rows, end),
        np.full(rows, end),
        np.minimum(end, draw.uniform(0.5 * end, 1.5 * end, rows)),  # the trial closes before late recruits finish
        draw.uniform(0.3 * end, end, rows),  # staggered entry
        np.where(site == 0, np.round(draw.uniform(0.4, 0.9) * end), end),  # one site stops early
        end + draw.uniform(-0.04 * end, 0.04 * end, rows),  # a window for the last visit
    ][draw.integers(6)]
    censoring = np.minimum(dropout, closing)
    time = np.minimum(death, censoring)
    return Trial(end, arm.astype(str), death <= censoring, site, np.ceil(time) if draw.random() < 0.6 else time)
