"""The stroke trial's analysis on real nodes: with the trial's data if it is there, otherwise with synthetic rows."""

import csv
import json
from pathlib import Path

import numpy as np
import pytest

from tests.e2e.tutorial import ROOT, run_founding

TRIAL = ROOT.parent / "shared" / "data" / "stroke" / "ist.csv"


def rows_of(path: Path) -> list[dict[str, str]]:
    with path.open(newline="", encoding="utf-8-sig") as file:
        return [{**row, "site": path.stem} for row in csv.DictReader(file)]


def pooled_aspirin_effect(sites: Path) -> tuple[float, float]:
    """Aspirin's coefficient and standard error in a logistic regression on all complete rows, with site dummies."""
    rows = [row for path in sites.glob("*.csv") for row in rows_of(path) if all(row.values())]
    table = {name: np.array([row[name] for row in rows]) for name in rows[0]}
    categories = ("aspirin", "sex", "conscious", "subtype", "site")
    dummies = [table[name] == level for name in categories for level in np.unique(table[name])[1:]]
    x = np.column_stack([*dummies, table["age"].astype(float), table["pressure"].astype(float), np.ones(len(rows))])
    beta = np.zeros(x.shape[1])
    for _ in range(12):
        risk = 1 / (1 + np.exp(-x @ beta))
        covariance = np.linalg.inv(x.T * (risk * (1 - risk)) @ x)
        beta += covariance @ x.T @ ((table["poor_outcome"] == "yes") - risk)
    return beta[0], np.sqrt(covariance[0, 0])


def test_the_sites_get_the_pooled_odds_ratio_a_proof_and_calibrated_risks(tmp_path: Path) -> None:
    output = run_founding("stroke_trial.sh", tmp_path, source=str(TRIAL) if TRIAL.is_file() else "")
    trial = tmp_path / "trial"
    coefficient, error = pooled_aspirin_effect(trial / "sites")
    terms = json.loads((trial / "result.json").read_text())["coefficients"]
    (aspirin,) = (term for term in terms if term["term"].startswith("aspirin"))
    assert (aspirin["coef"], aspirin["se"]) == pytest.approx((coefficient, error), abs=1e-5)
    low, high = np.exp(coefficient + np.array([-1.959964, 1.959964]) * error)
    assert f"{low:.3f} to {high:.3f}" in output, "the offline proof prints the interval"

    predicted = np.mean([float(row["probability of yes"]) for row in rows_of(trial / "risks.csv")])
    observed = np.mean([row["poor_outcome"] == "yes" for row in rows_of(trial / "sites" / "poland.csv")])
    assert predicted == pytest.approx(observed, abs=0.05)
    assert ", aggregated from 4 clients" in output
