"""A site too small for test data has a copy of a training row in their place. No analysis may count that copy."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.splitting import all_records, held_out, split_by_key
from bflnode.fl.loaders.options import split_off_tests
from tests.fl.analyses.sites import Study, patients, values_of


def test_each_row_of_a_site_with_two_patients_counts_once():
    columns, died, site, _ = patients()
    site[[died.argmin(), died.argmax()]] = 3
    study = Study({"age": columns["age"]}, died, site)
    expected, small = study.run("logistic"), study.shards.pop()
    model = {"decision.weight": np.float32([[0], [0.04]]), "decision.bias": np.float32([0, -2])}
    without = study.run("evaluate", model)

    stored = split_by_key(replace(split_off_tests(all_records(small)), schema=small.schema), b"key")
    study.shards.append(stored)

    assert (len(stored.test), len(held_out(stored))) == (1, 0)
    assert values_of(study.run("logistic"), "coef") == pytest.approx(values_of(expected, "coef"))
    assert study.run("evaluate", model)["metrics"] == without["metrics"]
