"""Runs plans on the tables in tests/data/clinical, and compares the results with R's."""

import csv
import json
from dataclasses import replace
from functools import cache
from pathlib import Path

import numpy as np

from bflnode.fl.formulas.plans.building import build_plan
from tests.fl.analyses.sites import Study, values_of

FOLDER = Path(__file__).parents[2] / "data" / "clinical"
REFERENCES = json.loads((FOLDER / "references.json").read_text())

COLON = {"analysis": "cox", "outcome": "status", "event": 1, "time": "time"}
SPLINE = "spline(age, 39, 55, 67, 77)"
DEATH = {"outcome": "death", "event": 1}
CLUSTERED = {"errors": "clustered"}

STUDIES = {
    "colon formula": ("colon", 6, {**COLON, "formula": f"reference(rx, Obs) * sex + {SPLINE} + log1p(nodes)"}),
    "colon": ("colon", 6, {**COLON, "formula": "reference(rx, Obs) + sex + age + obstruct + node4"}),
    "cgd": ("cgd", 6, {**COLON, "time": "tstop", "entry": "tstart", "formula": "treat + age", **CLUSTERED}),
    "rotterdam propensity": (
        "rotterdam",
        11,
        {
            "name": "treated",
            "analysis": "logistic",
            "outcome": "hormon",
            "event": 1,
            "formula": "age + meno + nodes + log1p(pgr)",
        },
        {"analysis": "cox", **DEATH, "time": "dtime", "formula": "hormon", "weights": {"propensity": "treated"}},
    ),
    "rotterdam poisson": (
        "rotterdam",
        7,
        {"analysis": "poisson", **DEATH, "formula": "hormon + age + nodes", "offset": "log(dtime)", "errors": "robust"},
    ),
    "epil": ("epil", 6, {"analysis": "poisson", "outcome": "y", "formula": "trt + log(base) + log(age)", **CLUSTERED}),
    "rhdnase": (
        "rhdnase",
        8,
        {"analysis": "logistic", "outcome": "infected", "event": 1, "formula": "trt + fev", "site_effects": "random"},
    ),
    "mathachieve": (
        "mathachieve",
        5,
        {"analysis": "linear", "outcome": "score", "formula": "ses + school_ses", "site_effects": "random"},
    ),
    "cohorts": (
        "cohorts",
        7,
        {
            **COLON,
            "formula": "cohort + age + log(nodes)",
            "site_effects": False,
            "hazard_cuts": [182.5 * step for step in range(1, 14)],
        },
    ),
}
"""By the name of R's result: the table, the rounds of a plain Newton solver, and the plan."""


@cache
def read(name):
    """A table's columns."""
    with (FOLDER / f"{name}.csv").open(newline="") as file:
        return {heading: _parsed(cells) for heading, *cells in zip(*csv.reader(file), strict=True)}


def _parsed(cells):
    try:
        return np.array([float(cell or "nan") for cell in cells])
    except ValueError:
        return np.array(cells)


class PlannedStudy(Study):
    """A table with the column `site`, whose other columns a plan can name. `id` is the person if `has_unit`."""

    def __init__(self, table, *, has_unit=False, is_scaled=True):
        site = table["site"]
        columns = {name: values for name, values in table.items() if name not in ("site", "id")}
        super().__init__(columns, np.zeros(len(site), np.int64), site, is_scaled=is_scaled)
        for index, (shard, one) in enumerate(zip(self.shards, np.unique(site), strict=True)) if has_unit else ():
            units = table["id"][site == one].astype(np.uint64)
            train, test = replace(shard.train, units=units[:1]), replace(shard.test, units=units[1:])
            self.shards[index] = replace(shard, train=train, test=test, unit="id")

    def planned_task(self, *analyses):
        plan = build_plan(analyses, self.schema)
        return self.task(plan.analyses[0].kind, plan=plan.to_bytes(), rounds=25)

    def fit(self, *analyses):
        """The findings of each analysis."""
        found = self.run_task(self.planned_task(*analyses))
        return found["analyses"] or [found]


@cache
def study_result(name, version=Study.version):
    """The findings of the last analysis of one of `STUDIES`, and the rounds of the whole plan without the stages."""
    table, _, *analyses = STUDIES[name]
    study = PlannedStudy(read(table), has_unit="id" in read(table))
    study.version = version
    results = study.fit(*analyses)
    return results[-1], sum(one["rounds"] for one in results) - len(results) + 1


def difference(found, name):
    """The largest relative difference from R in the estimates and standard errors; R's spline has another basis."""
    assert found["status"] == "finished", found["message"]
    expected = REFERENCES[name]
    shared = [not term.startswith("ns(") for term in expected["terms"]]
    return max(np.abs(values_of(found, key) / expected[key] - 1)[shared].max() for key in ("coef", "se"))
