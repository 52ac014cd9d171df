"""Arrays cross the channel without a copy on either side."""

import socket
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from bflnode.fl.recipes.runner.channel import PIECE_ELEMENTS, Channel, Failure, Fault, PiecewiseArray


def transferred(arrays):
    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor(1) as pool, ours, theirs:
        theirs.settimeout(30)
        pool.submit(Channel(ours).send, {}, arrays)
        return Channel(theirs).receive()[1]


def test_arrays_of_any_layout_arrive_equal_and_writable():
    matrix = np.arange(6, dtype="<f4").reshape(2, 3)
    arrays = {
        "transposed": matrix.T,
        "strided": matrix[:, 0],
        "scalar": np.array(7),
        "empty": matrix[:0],
        "unaligned": np.frombuffer(bytes(range(9)), "<i8", offset=1),
    }
    assert [
        (name, one.dtype, one.shape, one.tolist(), one.flags.writeable) for name, one in transferred(arrays).items()
    ] == [(name, one.dtype, one.shape, one.tolist(), True) for name, one in arrays.items()]


def test_transfer_allocates_only_the_received_array():
    array = np.ones(2**21, "<f4")
    tracemalloc.start()
    try:
        transferred({"weight": array})
        assert tracemalloc.get_traced_memory()[1] < 1.5 * array.nbytes
    finally:
        tracemalloc.stop()


@pytest.fixture
def ends():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.settimeout(30)
        yield Channel(ours), Channel(theirs)


def test_an_array_is_sent_and_received_in_pieces_of_different_sizes(ends):
    sender, receiver = ends
    values = np.arange(3 * (PIECE_ELEMENTS // 2), dtype="<f4")
    array = PiecewiseArray(values.dtype, (3, PIECE_ELEMENTS // 2), lambda: np.array_split(values, 7))
    with ThreadPoolExecutor(1) as pool:
        pool.submit(sender.send, {}, {"weight": array, "count": np.array(7)})
        arrays = receiver.receive_piecewise()[1]
        weight, count = (list(one.pieces()) for one in arrays.values())
    assert [one.shape for one in arrays.values()] == [array.shape, ()]
    assert [len(piece) for piece in (*weight, *count)] == [PIECE_ELEMENTS, PIECE_ELEMENTS // 2, 1]
    assert np.array_equal(np.concatenate([*weight, *count]), [*values, 7])


def test_only_the_first_and_the_last_step_of_a_short_training_are_reported(ends, monkeypatch):
    sender, receiver = ends
    seen = []
    monkeypatch.setattr("bflnode.fl.recipes.runner.channel.STEPS_INTERVAL_S", 3600)
    for done in range(1, 81):
        sender.send_steps(done, 80)
    sender.send({"loss": 1}, {})
    assert receiver.receive(1, lambda *counts: seen.append(counts))[0]["loss"] == 1
    assert seen == [(1, 80), (80, 80)]


@pytest.mark.parametrize("progress", [["a record", 2], [3, 2], [0, 0], [-1, 2], [1.5, 2], [1, 10**30], [1, 2, 3], "12"])
def test_a_report_of_progress_holds_nothing_but_two_counts(ends, progress):
    sender, receiver = ends
    sender.send({"progress": progress}, {})
    with pytest.raises(Failure) as caught:
        receiver.receive(1, pytest.fail)
    assert caught.value.fault is Fault.PROTOCOL


def test_reports_of_progress_do_not_extend_the_time_limit(ends, monkeypatch):
    sender, receiver = ends
    now, seen = [0], []
    monkeypatch.setattr(time, "monotonic", lambda: now[0])

    def on_steps(done, _):
        seen.append(done)
        now[0] += 10

    for done in range(9):
        sender.send({"progress": [done, 9]}, {})
    receiver.deadline = 25
    with pytest.raises(TimeoutError):
        receiver.receive(1, on_steps)
    assert seen == [0, 1, 2]
