"""The queue of queries, on a mock clock: a query computes by moving the clock."""

from functools import partial
from itertools import count
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from bflnode.node.rpc import query_share
from bflnode.node.rpc.query_share import BURST_S, SHARE, SINGLE_SHARE, QueryShare
from tests.node.networks import eventually


@pytest.fixture
def compute(autojump_clock):
    async def compute(seconds):
        autojump_clock.jump(seconds)

    return compute


async def test_competing_queries_run_in_order_and_get_a_fifth_of_the_time(autojump_clock, compute):
    share, started = QueryShare(), []

    async def query(number):
        started.append((number, trio.current_time()))
        await compute(1)

    async def caller(number):
        await trio.sleep(number / 1000)
        await share.run(partial(query, number))

    async with trio.open_nursery() as nursery:
        await share.run(partial(compute, BURST_S * 2))
        for number in range(48):
            nursery.start_soon(caller, number)
    numbers, times = zip(*started, strict=True)
    assert numbers == tuple(range(48))
    assert times[-1] - times[0] == pytest.approx(47 * 5, rel=0.01)


async def test_a_command_never_pauses_and_a_single_loop_gets_half_of_the_time(autojump_clock, compute):
    share = QueryShare()
    for _ in range(100):
        await share.run(partial(compute, 0.01))
    assert trio.current_time() == pytest.approx(1)
    for _ in range(1000):
        await share.run(partial(compute, 0.1))
    assert trio.current_time() == pytest.approx(101 / SINGLE_SHARE - BURST_S, rel=0.01)


async def test_a_page_pays_once_for_its_queries_and_also_for_its_rendering(autojump_clock, compute):
    share = QueryShare()

    async def page():
        await share.run(partial(compute, 10))
        await compute(20)

    await share.run(page)
    await share.turn()
    assert trio.current_time() == pytest.approx(30 / SINGLE_SHARE - BURST_S)


async def test_pages_take_turns_between_their_queries(autojump_clock, compute):
    share, order = QueryShare(), []

    async def query(name):
        order.append(name)
        await compute(BURST_S * SHARE)

    async def page():
        for _ in range(10):
            await share.run(partial(query, "page"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(share.run, page)
        nursery.start_soon(share.run, partial(query, "command"))
    assert order.index("command") <= 1


async def test_a_waiting_query_delays_nobody_and_costs_nothing(autojump_clock, compute):
    share = QueryShare()
    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(share.run, partial(trio.sleep, 100))
        await trio.sleep(1)
        await share.run(partial(compute, 0))
        assert trio.current_time() == 1
    await share.turn()
    assert trio.current_time() == 100


async def test_errors_and_cancellations_reach_the_caller_and_a_failed_query_is_charged(autojump_clock, compute):
    share = QueryShare()

    async def failing():
        await compute(10)
        raise KeyError

    with trio.move_on_after(1) as running:
        await share.run(trio.sleep_forever)
    with pytest.raises(KeyError):
        await share.run(failing)
    with trio.move_on_after(1) as waiting:
        await share.run(failing)
    await share.turn()
    assert (running.cancelled_caught, waiting.cancelled_caught) == (True, True)
    assert trio.current_time() == pytest.approx(1 + 10 / SINGLE_SHARE - BURST_S)


async def test_queries_that_compute_in_threads_do_not_all_start_at_once(monkeypatch):
    monkeypatch.setattr(query_share, "time", SimpleNamespace(thread_time=count(0, 3600).__next__))
    share, threads, started = QueryShare(), trio.CapacityLimiter(1), []
    async with trio.open_nursery() as nursery:
        async with threads:
            for number in range(8):
                nursery.start_soon(share.run, partial(share.in_thread, partial(started.append, number), threads))
            await wait_all_tasks_blocked()
        await eventually(lambda: started)
        await wait_all_tasks_blocked(0.1)
        nursery.cancel_scope.cancel()
    assert len(started) == 1
