"""Compressed updates decode to specified bits, lose little, and are refused when malformed."""

import struct

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.fl.models.task_model import compressed_format, task_model
from bflnode.fl.tensors.arithmetic import CHUNK_ELEMENTS
from bflnode.fl.tensors.compression import (
    BLOCK_ELEMENTS,
    MAGIC,
    MAX_SCALE,
    DecodedModel,
    encode,
    encoded,
    update_format,
)
from bflnode.fl.tensors.parts import part_of, parts
from bflnode.fl.tensors.weights import InvalidWeights, WeightsFault, serialize, table_of

LARGEST = np.finfo(np.float32).max


def floats(*values):
    return np.array(values, np.float32)


def format_of(model, statistics=()):
    return update_format(table_of(model), frozenset(statistics))


BASE = {"count": np.array(7), "variance": floats(1.0), "weight": floats(1.0, 2.0, 3.0)}
LAYOUT = format_of(BASE, ["variance"])


def update(variance=0.25, scale=0.5, codes=(127, -2, 0)):
    return MAGIC + struct.pack("<qff3b", 9, variance, scale, *codes)


def test_a_hand_worked_update_is_encoded_and_decoded():
    trained = {"count": np.array(9), "variance": floats(0.25), "weight": floats(64.5, 1.125, 3.0)}
    data = encoded(LAYOUT, trained, BASE)
    assert data == update()
    assert serialize(DecodedModel(LAYOUT, data, BASE)) == serialize(trained | {"weight": floats(64.5, 1.0, 3.0)})


def test_the_product_is_rounded_before_it_is_added():
    scale = np.float32(1 + 2.0**-23)
    product = np.float32(127) * scale
    decoded = DecodedModel(LAYOUT, update(scale=scale), BASE | {"weight": floats(-product, 0, 0)})
    assert decoded["weight"][0] == 0 != 127 * float(scale) - float(product)


def test_any_range_decodes_as_the_specification_says():
    generator, size = np.random.default_rng(1), CHUNK_ELEMENTS + 3 * BLOCK_ELEMENTS + 5
    base, trained = ({"w": generator.standard_normal(size, np.float32)} for _ in range(2))
    data = encoded(format_of(base), trained, base)
    scales, codes = np.frombuffer(data[8:-size], "<f4"), np.frombuffer(data[-size:], np.int8)
    products = (scales[np.arange(size) // BLOCK_ELEMENTS].astype(np.float64) * codes).astype(np.float32)
    expected = (base["w"].astype(np.float64) + products).astype(np.float32)
    decoded = DecodedModel(format_of(base), data, base)
    for span in (slice(None), slice(3, 700), slice(CHUNK_ELEMENTS - 1, size + 9), slice(5, 5)):
        assert decoded.elements("w", span).tobytes() == expected[span].tobytes()
    assert np.abs(expected - trained["w"]).max() <= scales.max() / 2 * 1.001


def test_an_update_that_is_encoded_part_by_part_has_the_same_bytes():
    generator, sizes = np.random.default_rng(1), {"a": 3 * CHUNK_ELEMENTS + 5, "b": 0, "mean": 70_000, "z": 300}
    base, trained = ({name: generator.standard_normal(size, np.float32) for name, size in sizes.items()} for _ in "12")
    layout, data = format_of(base, ["mean"]), bytearray(format_of(base, ["mean"]).size_bytes)
    data[: len(MAGIC)] = MAGIC
    for part in parts(layout.table):
        for offset, piece in encode(layout, part, part_of(trained, part), base):
            data[offset : offset + len(piece)] = piece
    assert data == encoded(layout, trained, base)


@pytest.mark.parametrize("wrong", [{"variance": floats(np.inf)}, {"weight": floats(0, np.nan, 0)}])
def test_a_model_that_is_not_finite_is_not_encoded(wrong):
    with pytest.raises(InvalidWeights, match=f"tensor {next(iter(wrong))} has a NaN"):
        encoded(LAYOUT, BASE | wrong, BASE)


@given(st.lists(st.tuples(*[st.floats(width=32, allow_nan=False, allow_infinity=False)] * 2), min_size=1, max_size=4))
def test_any_finite_models_give_a_valid_update_and_finite_results(pairs):
    base, trained = ({"w": floats(*values)} for values in zip(*pairs, strict=True))
    data = encoded(format_of(base), trained, base)
    assert np.isfinite(DecodedModel(format_of(base), data, base)["w"]).all()


def test_the_largest_update_cannot_overflow_the_largest_base():
    base = BASE | {"weight": floats(LARGEST, -LARGEST, 0)}
    decoded = DecodedModel(LAYOUT, update(scale=MAX_SCALE, codes=(127, -128, 0)), base)
    assert decoded["weight"].tolist() == base["weight"].tolist()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (update()[:-1], WeightsFault.WRONG_SIZE),
        (serialize(BASE), WeightsFault.WRONG_SIZE),
        (bytes(8) + update()[8:], WeightsFault.MALFORMED_HEADER),
        (update(variance=np.inf), WeightsFault.NOT_FINITE),
        *((update(scale=scale), WeightsFault.NOT_FINITE) for scale in (np.nan, -1.0, -0.0, 1e-44, 2 * MAX_SCALE)),
    ],
)
def test_a_malformed_update_is_refused(data, reason):
    with pytest.raises(InvalidWeights) as caught:
        DecodedModel(LAYOUT, data, BASE)
    assert caught.value.reason is reason


def test_an_update_without_any_difference_is_recognised():
    assert [LAYOUT.is_zero(one) for one in (update(), update(scale=0), update(codes=(0, 0, 0)))] == [False, True, True]


def test_an_update_of_resnet_has_a_quarter_of_its_size():
    model = task_model("resnet18/3x32x32/10")
    assert compressed_format(model).size_bytes / model.size_bytes == pytest.approx(0.254, abs=0.001)
