"""The median of BatchNorm statistics, and the measurement that names a site with inputs on another scale."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.aggregate.batch_statistics import variance_exponents
from bflnode.fl.aggregate.strategies import AggregationRule, Aggregator, Contribution

VARIANCE = "norm.running_var"


def model(value):
    return {"w": np.float32([value]), VARIANCE: np.float32([value] * 3), "norm.count": np.int64([value])}


@pytest.mark.parametrize(("name", "expected"), [("prior-rows", [3, 3, 3]), ("paa", [2, 4, 3])])
def test_only_statistics_take_the_median_in_cluster_models_and_the_global_model(name, expected):
    sites = [Contribution(sent=model(value), received=model(1), weight=value) for value in (1, 2, 4, 65_025)]
    rule = AggregationRule(name=name, server_step=1.25, shared=0.3)
    by_mean, by_median = (
        Aggregator(replace(rule, uses_median_statistics=flag), sites, [0, 0, 1, 1], has_global=True)
        for flag in (False, True)
    )
    for part in (None, {VARIANCE: slice(1, 3)}):
        assert [output[VARIANCE][0] for output in by_median.outputs(part)] == expected
    for old, new in zip(by_mean.outputs(), by_median.outputs(), strict=True):
        assert [key for key in old if not np.array_equal(old[key], new[key])] == [VARIANCE]


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ((1, 1, 65_025), (0, 0, 15)),
        ((1, 1, 0.01), (0, 0, -6)),
        ((0.001, 0.001, 0.9), (0, 0, 0)),
        ((0.1, 0.1, 0.0001), (0, 0, 0)),
        ((-1, 0, 1e18), (0, 0, 59)),
    ],
    ids=["times 255", "a tenth", "few steps", "many steps", "invalid"],
)
def test_variance_exponents(sent, expected):
    assert variance_exponents([model(value) for value in sent], [model(1)] * 3) == expected
