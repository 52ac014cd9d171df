"""Arrays cross the channel without a copy on either side."""

import socket
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from bflnode.fl.recipes.runner.channel import Channel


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
