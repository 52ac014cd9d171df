"""`ordered_map` runs items at once, keeps their order, and leaves no thread behind."""

import subprocess
import sys
import threading

import numpy as np
import pytest
from threadpoolctl import threadpool_info, threadpool_limits

from bflnode.fl.support import threads
from bflnode.fl.support.threads import GROUP_ELEMENTS, ITEMS_PER_THREAD, grouped_map, ordered_map, single_threaded_blas

CORES, PATIENCE_S = 3, 60


@pytest.fixture(autouse=True)
def three_cores(monkeypatch):
    monkeypatch.setattr(threads, "usable_cores", lambda: CORES)
    before = set(threading.enumerate())
    yield
    assert set(threading.enumerate()) <= before


def test_results_keep_their_order_when_the_items_finish_in_reverse():
    finished = [threading.Event() for _ in range(CORES)]

    def after_the_next(index):
        assert all(event.wait(PATIENCE_S) for event in finished[index + 1 :])
        finished[index].set()
        return index

    assert list(ordered_map(after_the_next, range(CORES))) == [0, 1, 2]


def test_the_first_error_is_raised_and_few_items_are_begun_ahead():
    begun = []

    def fail_from_ten(index):
        begun.append(index)
        if index >= 10:
            raise ValueError(index)

    with pytest.raises(ValueError, match=r"^10$"):
        list(ordered_map(fail_from_ten, range(1000)))
    assert max(begun) <= 10 + ITEMS_PER_THREAD * CORES


@pytest.mark.parametrize(("items", "max_threads"), [(1, 8), (5, 1), (5, 0)])
def test_one_item_or_one_thread_needs_no_other_thread(items, max_threads):
    assert set(ordered_map(lambda _: threading.get_ident(), range(items), max_threads)) == {threading.get_ident()}


def test_consecutive_small_items_are_grouped(monkeypatch):
    seen = []
    monkeypatch.setattr(threads, "ordered_map", lambda run, groups, _: seen.extend(groups) or ordered_map(run, groups))
    sizes = [0, 1, GROUP_ELEMENTS, 9 * GROUP_ELEMENTS, GROUP_ELEMENTS - 1, 1, 1]
    assert "".join(grouped_map(str.upper, "abcdefg", sizes)) == "ABCDEFG"
    assert list(map("".join, seen)) == ["ab", "c", "d", "ef", "g"]


def test_the_caller_computes_when_no_thread_can_start(monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert list(ordered_map(abs, range(0, -20, -1))) == list(range(20))


SCRIPT = """
import atexit, os
from bflnode.fl.support import threads

threads.usable_cores = lambda: 3

def total():
    with threads.single_threaded_blas():
        print(sum(threads.ordered_map(abs, range(100))), flush=True)

total()
if os.fork() == 0:
    total()
    os._exit(0)
os.wait()
abandoned = threads.ordered_map(abs, range(100))
next(abandoned)
atexit.register(total)
"""


def test_an_unguarded_script_ends_after_a_fork_an_abandoned_call_and_a_call_at_exit():
    output = subprocess.check_output([sys.executable, "-P", "-c", SCRIPT], text=True, timeout=PATIENCE_S)
    assert output.split() == ["4950"] * 3


@pytest.mark.skipif(
    "openblas" not in np.show_config("dicts")["Build Dependencies"]["blas"]["name"], reason="NumPy has another BLAS"
)
def test_blas_has_one_thread_until_the_last_of_overlapping_callers_leaves():
    def blas_threads():
        return {pool["num_threads"] for pool in threadpool_info() if "numpy" in pool["filepath"]}

    first, second = single_threaded_blas(), single_threaded_blas()
    with threadpool_limits(2, "blas"):
        first.__enter__()
        second.__enter__()
        first.__exit__(None, None, None)
        assert blas_threads() == {1}
        second.__exit__(None, None, None)
        assert blas_threads() == {2}
