"""The benchmark of small sites: one real run, and its counts for invented sites."""

import pandas as pd
import pytest

from benchmarks import small_sites
from tests.fl.serving.test_baseline import _few_iterations as _few_iterations


@pytest.mark.slow
def test_most_sites_of_the_nonlinear_table_serve_their_far_better_local_model(tmp_path):
    sites = pd.DataFrame(small_sites.measure("nonlinear", tmp_path, 1))

    assert sites["served"].tolist().count("local-only") >= 3
    assert (sites["local-only"] - sites["personalised"]).mean() > small_sites.FAR_POINTS


def test_each_mistake_is_counted():
    columns = ["seed", *small_sites.MODELS, "served", "outcome", "is_alone_better", "doubts_labels"]
    rows = [
        (0, 70, 70, 60, "personalised", "cannot tell", False, False),
        (0, 60, 60, 70, "personalised", "worse", True, False),
        (1, 70, 70, 66, "local-only", "worse", False, True),
    ]
    sites = pd.DataFrame(rows, columns=columns).assign(case="a")

    found = small_sites.summary_row("a", sites)

    assert found == ["a", "3", "2", "1", "1", "1", "2", "1", "0 of 1", "65.3"]
