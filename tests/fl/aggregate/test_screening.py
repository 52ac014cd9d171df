"""The measurements of screening: hand-worked, equal to exact arithmetic, and pinned."""

import hashlib
import math
import threading
from fractions import Fraction

import numpy as np
import pytest

from bflnode.consensus.chain import screen_records
from bflnode.fl.aggregate.screening import clipped_model, measure_fully
from bflnode.fl.aggregate.update_similarity import UpdateSums
from bflnode.fl.support import threads


def model(*weights, **others):
    return {"w": np.array(weights, np.float32), **others}


def drawn(seed):
    """A model of three blocks, from a stream that no library's version changes."""
    values = np.frombuffer(hashlib.shake_256(bytes([seed])).digest(4 * 66_100), "<i4") / 2**31
    return {"b": values[:66_000].astype(np.float32), "a": (values[66_000:] * 16).astype(np.float32)}


def test_norms_and_agreements_of_a_hand_worked_round():
    sent = [model(4, 5), model(5, 4), model(-2, -3), model(1, 1)]
    assert measure_fully(sent, [model(1, 1)] * 4)[:2] == ((5 * 10**9,) * 3 + (0,), (9600, 9600, 0, 0))


def test_two_of_ten_cannot_vouch_for_each_other():
    sent = [model(1, 0)] * 8 + [model(-1, 0)] * 2
    assert measure_fully(sent, [model(0, 0)] * 10).agreements == (10_000,) * 8 + (-10_000,) * 2


def test_batch_norm_statistics_are_not_measured_but_clipped_and_counters_are_neither():
    start = model(0, **{"n.running_var": np.float32([1]), "n.count": np.int64([0])})
    sent = model(2, **{"n.running_var": np.float32([1001]), "n.count": np.int64([9])})
    assert measure_fully([sent, start], [start, start]).norms == (2 * 10**9, 0)
    clipped = {name: tensor.tolist() for name, tensor in clipped_model(sent, start, 0.5).items()}
    assert clipped == {"w": [1], "n.running_var": [501], "n.count": [9]}


def test_the_largest_and_smallest_floats_give_numbers_that_the_chain_takes():
    with np.errstate(all="raise", under="ignore"):
        found = measure_fully([model(3e38, 1e-45), model(1e-45, 0)], [model(-3e38, 0), model(0, 0)])
    assert found[:2] == ((screen_records.MAX_NORM, 1), (10_000, 10_000))


def test_blas_gives_what_the_protocol_defines_in_integers():
    sent, start, gram = [drawn(1), drawn(2)], drawn(0), np.zeros((2, 2))
    for name, span in (("a", slice(100)), ("b", slice(65_536)), ("b", slice(65_536, None))):
        blocks = [one[name][span].astype(float) - start[name][span] for one in sent]
        units = [2.0 ** (math.frexp(abs(block).max())[1] - 18) for block in blocks]
        integers = [np.rint(block / unit).astype(np.int64) for block, unit in zip(blocks, units, strict=True)]
        for i, j in np.ndindex(2, 2):
            gram[i, j] += float(int(integers[i] @ integers[j]) * Fraction(units[i] * units[j]))
    first, second = math.sqrt(gram[0, 0]), math.sqrt(gram[1, 1])
    cosine = round(gram[0, 1] / (first * second) * 10**4)
    assert measure_fully(sent, [start] * 2)[:2] == ((math.ceil(first * 1e9), math.ceil(second * 1e9)), (cosine, cosine))
    assert first == pytest.approx(np.linalg.norm(np.concatenate([sent[0][n] - start[n] for n in start])), rel=1e-5)


def test_the_arithmetic_of_edition_6_is_pinned():
    measured = measure_fully([drawn(1), drawn(2), drawn(3)], [drawn(0), drawn(0), drawn(4)])
    digest = hashlib.sha256(clipped_model(drawn(1), drawn(0), 1 / 3)["b"].tobytes()).hexdigest()
    assert measured[:2] == ((239415001677, 246584635367, 247597855533), (4640, 4640, 180))
    assert digest == "97a2d916d4c5b488c163bcf929d0989c5bbf9a9620f365e1f0b76bc4dcdcbf77"


def test_the_comparison_and_the_progress_come_from_the_same_pass(monkeypatch):
    monkeypatch.setattr(threads, "usable_cores", lambda: 3)
    sent, starts, done = [drawn(1), drawn(2), drawn(3)], [drawn(0)] * 3, []
    in_turn, in_parallel = UpdateSums(starts), UpdateSums(starts)
    for name, span in (("a", slice(0, 100)), ("b", slice(0, 65_536)), ("b", slice(65_536, 66_000))):
        in_turn.add(name, span, [one[name][span] for one in sent])

    def on_progress(weights):
        done.append((weights, threading.get_ident()))

    measure_fully(sent, starts, comparison=in_parallel, on_progress=on_progress)

    assert done == [(weights, threading.get_ident()) for weights in (100, 65_636, 66_100)]
    assert in_turn.correlations().tolist() == in_parallel.correlations().tolist()


def test_a_sketch_does_not_depend_on_the_units_of_other_updates():
    start = {name: np.zeros_like(tensor) for name, tensor in drawn(0).items()}
    others = [{name: tensor * np.float32(scale) for name, tensor in drawn(2).items()} for scale in (1e30, 1e-40, 0)]
    first, last = measure_fully([drawn(1), *others], [start] * 4), measure_fully([*others, drawn(1)], [start] * 4)
    assert (first.norms[0], first.sketches[0]) == (last.norms[-1], last.sketches[-1])


def test_a_sketch_is_what_the_protocol_defines():
    sent, start, buckets, offset = drawn(1), drawn(0), [0.0] * 128, 0
    for name, span in (("a", slice(100)), ("b", slice(65_536)), ("b", slice(65_536, None))):
        block = (sent[name][span].astype(float) - start[name][span]).tolist()
        unit, sums = 2.0 ** (math.frexp(max(map(abs, block)))[1] - 18), [0] * 128
        stream = hashlib.shake_256(offset.to_bytes(8, "big")).digest(8192)
        for at, value in enumerate(block):
            sums[(offset + at) % 128] += round(value / unit) * (-1 if stream[at // 8] & 128 >> at % 8 else 1)
        buckets, offset = [old + unit * new for old, new in zip(buckets, sums, strict=True)], offset + len(block)
    expected = "".join(f"{round(value / max(map(abs, buckets)) * 7) + 8:x}" for value in buckets)
    found = measure_fully([sent, start], [start, start])
    assert [sketch.hex() for sketch in found.sketches] == [expected, "88" * screen_records.SKETCH_BYTES]
