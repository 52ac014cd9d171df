"""Agreement with statsmodels and lifelines on public data."""

import csv
from functools import cache
from pathlib import Path

import numpy as np
import pytest

from tests.fl.analyses.sites import Study, values_of

FOLDER = Path(__file__).parents[4] / "shared" / "data"

pytestmark = pytest.mark.skipif(not FOLDER.is_dir(), reason="needs the reference tables in ../shared/data")


@cache
def read(name):
    with Path(FOLDER, name).open(newline="") as file:
        return {heading: parsed(cells) for heading, *cells in zip(*csv.reader(file), strict=True)}


def parsed(cells):
    try:
        return np.array([float(cell or "nan") for cell in cells])
    except ValueError:
        return np.array(cells)


@pytest.mark.parametrize("is_scaled", [True, False])
@pytest.mark.parametrize(
    ("data", "reference", "site", "target", "has_site_effects", "rows"),
    [
        ("stroke/ist", "logistic", "country", "poor_outcome", False, 17_868),
        ("stroke/ist", "logistic-site-intercepts", "country", "poor_outcome", True, 17_868),
        ("stroke/ist", "cox", "country", "died", True, 17_976),
        ("lung/lung", "cox", "inst", "died", True, 226),
        ("breast/brca", "cox", "region", "died", True, 1_088),
        ("housing/housing", "linear", "area", "value", False, 20_428),
    ],
)
def test_results_equal_the_pooled_reference(data, reference, site, target, has_site_effects, rows, is_scaled):
    table, expected = read(f"{data}.csv"), read(Path(data).with_name(f"{reference}.csv"))
    method, outcome = reference.partition("-")[0], table[target]
    names, counts = np.unique(table[site], return_counts=True)
    kept = np.isin(table[site], names[counts >= (200 if site == "country" else 0)])
    kept &= outcome != "" if method == "logistic" else np.isfinite(outcome)
    outcome = outcome / 100_000 if method == "linear" else outcome == ("yes" if method == "logistic" else 1)
    inputs = (term if term in table else term.rpartition("_")[0] for term in expected["term"].tolist())
    columns, time = {name: table[name][kept] for name in inputs}, table["days"][kept] if method == "cox" else None
    study = Study(columns, outcome[kept], table[site][kept], time, is_scaled=is_scaled)

    found = study.run(method, has_site_effects=has_site_effects)

    assert (found["message"], found["rows_used"]) == ("", rows)
    assert len(study.states) <= 10
    (_, terms), *numbers = expected.items()
    assert values_of(found, "term")[: len(terms)].tolist() == terms.tolist()
    for heading, values in numbers:
        ours = values_of(found, f"ratio_{heading}" if heading in ("low", "high") else heading)[: len(values)]
        assert ours.tolist() == pytest.approx(values.tolist(), rel=1e-5), heading
