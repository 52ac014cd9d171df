"""The comparison of bflnode's first aggregate with NVFlare's."""

import click
import numpy as np
import pytest

from benchmarks.deployment.aggregates import compare_aggregates

MODEL = {"0.weight": np.float32([0, 1]), "1.running_var": np.float32([2]), "1.num_batches_tracked": np.array(4)}


def compared(folder, changes):
    np.savez(folder / "ours.npz", **MODEL)
    np.savez(folder / "theirs.npz", **MODEL | changes)
    return list(compare_aggregates(folder / "ours.npz", folder / "theirs.npz"))


def test_rounding_is_reported_by_kind_of_tensor(tmp_path):
    assert compared(tmp_path, {"1.running_var": np.float32([2 + 2**-22])}) == [
        "weights (1 tensors) differ by at most 0.0e+00, and by 0.0e+00 of a tensor's largest value",
        "BatchNorm statistics (1 tensors) differ by at most 2.4e-07, and by 1.2e-07 of a tensor's largest value",
        "counters (1 tensors) differ by at most 0.0e+00, and by 0.0e+00 of a tensor's largest value",
    ]


@pytest.mark.parametrize(
    ("name", "values"),
    [("0.weight", [1e-5, 1]), ("0.weight", [np.nan, 1]), ("1.num_batches_tracked", 5), ("2.bias", [0])],
)
def test_any_other_difference_fails_with_the_name_of_the_tensor(tmp_path, name, values):
    with pytest.raises(click.ClickException, match=name):
        compared(tmp_path, {name: np.float32(values)})
