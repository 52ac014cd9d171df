"""The noise on a site's class counts, their scaling by validators, and the tensor that holds them."""

import numpy as np
import pytest

from bflnode.fl.data.class_counts import noisy_counts, pooled_rates, scaled_counts
from bflnode.fl.tensors.weights import CLASS_COUNTS, InvalidWeights, counted_table, parse, serialize, table_of

WEIGHTS = {"bias": np.ones(3, np.float32)}


def test_the_noise_is_discrete_laplace_of_scale_two():
    noise = np.array(noisy_counts([0] * 40_000, b"secret"))
    ratio, values = np.exp(-1 / 2), np.arange(-6, 7)

    expected = (1 - ratio) / (1 + ratio) * ratio ** np.abs(values)
    assert [np.mean(noise == value) for value in values] == pytest.approx(expected, abs=0.006)


def test_the_noise_repeats_only_for_the_same_secret_and_counts():
    counts = np.full(30, 50)
    fewer = counts - np.eye(30, dtype=int)[0]

    def noise(counts, secret):
        return (noisy_counts(counts, secret) - counts).tolist()

    assert noise(counts, b"a") == noise(counts, b"a") != noise(counts, b"b")
    assert noise(fewer, b"a")[1:] != noise(counts, b"a")[1:], "else the difference is the withdrawn sample's class"


@pytest.mark.parametrize(
    ("claimed", "holds", "samples", "expected"),
    [
        ((90, 10, 0), (1, 1, 0), 100, (90, 10, 0)),
        ((92, 9, 4), (1, 1, 0), 100, (91, 9, 0)),
        ((-5, 2**63 - 1, 2**63 - 1), (1, 1, 1), 200, (0, 100, 100)),
        ((0, 0, 0), (1, 0, 1), 7, (4, 0, 4)),
        ((1, 1, 1), (0, 0, 0), 7, (0, 0, 0)),
        ((1, 0, 0), (1, 0, 0), 2**63 - 1, (2**48, 0, 0)),
    ],
)
def test_a_claim_is_scaled_to_the_registered_size_and_classes(claimed, holds, samples, expected):
    assert scaled_counts(claimed, holds, samples) == expected


def test_counts_give_rates_and_are_no_weights():
    file = serialize(WEIGHTS | {CLASS_COUNTS: np.array([7, -3, 1])})

    assert pooled_rates(file).values == pytest.approx(np.array([7.5, 0.5, 1.5]) / 9.5)
    assert serialize(parse(file, table_of(WEIGHTS))) == serialize(WEIGHTS)


@pytest.mark.parametrize("counts", [np.ones(3, np.float32), np.ones((3, 1), np.int64)])
def test_another_tensor_of_that_name_is_refused(counts):
    file = serialize(WEIGHTS | {CLASS_COUNTS: counts})

    assert pooled_rates(file) is None
    with pytest.raises(InvalidWeights):
        parse(file, table_of(WEIGHTS))


def test_zeros_and_other_files_give_no_rates():
    files = serialize(WEIGHTS | {CLASS_COUNTS: np.zeros(3, np.int64)}), serialize(WEIGHTS), b"", b"bflint8\n" * 4

    assert [*map(pooled_rates, files)] == [None] * 4


def test_a_model_with_a_later_name_has_no_room_for_counts():
    table = table_of({"é": np.ones(3, np.float32)})

    assert counted_table(table, 3) == table
