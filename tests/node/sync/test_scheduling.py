"""The transfer window and download slots, on the virtual clock."""

import random

import pytest
import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.node.sync.blob_exchange import MAX_PARALLEL_BLOBS
from bflnode.node.sync.scheduling import (
    BULK_WINDOW,
    DOWNLOAD_TASK,
    IDLE_S,
    INITIAL_WINDOW,
    MAX_WINDOW,
    AdaptiveWindow,
    Slots,
    Window,
)
from tests.node.sync.simulated_links import SimulatedLinks

MB, MIB = 10**6, 2**20


@pytest.fixture(autouse=True)
def reproducible(monkeypatch):
    async def inline(function, *arguments):  # the virtual clock would run on while a thread works
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    monkeypatch.setattr("bflnode.node.sync.scheduling.random", random.Random(1))
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr("trio._core._run._r", random.Random(1))


async def rate_of(links, size_bytes):
    return size_bytes / await links.host("here").fetch(links.blob("there", size_bytes), "there")


@pytest.mark.parametrize(("mbit", "round_trip_s"), [(1000, 0.15), (1000, 0.3), (100, 0.15), (10, 0.15), (1000, 0.02)])
async def test_a_download_gets_8_mib_per_round_trip_or_most_of_the_link(mbit, round_trip_s, autojump_clock):
    links = SimulatedLinks(mbit, round_trip_s)
    rate = await rate_of(links, min(200, 2 * mbit) * MB)
    assert rate >= min(8 * MIB / round_trip_s, 0.8 * links.rate)
    assert links.host("here").most_in_flight <= MAX_WINDOW


async def test_the_next_download_starts_with_the_measured_window_unless_that_is_outdated(autojump_clock):
    links = SimulatedLinks(1000, 0.15)
    first, second = await rate_of(links, 45 * MB), await rate_of(links, 45 * MB)
    assert second > 1.25 * first
    assert second >= 8 * MIB / 0.15
    await trio.sleep(IDLE_S + 1)
    assert await rate_of(links, 45 * MB) == pytest.approx(first, rel=0.1)


@pytest.mark.parametrize("was_fast", [False, True])
async def test_a_vote_waits_behind_few_chunks_on_a_slow_link(was_fast, autojump_clock):
    links = SimulatedLinks(1000, 0.15)
    if was_fast:
        await rate_of(links, 45 * MB)
    links.rate = 10 * MB / 8
    async with trio.open_nursery() as nursery:
        nursery.start_soon(rate_of, links, 100 * MB)
        await trio.sleep(45 if was_fast else 2)
        for _ in range(10):
            with trio.fail_after(0.15 + 3 * CHUNK_BYTES / links.rate):
                await links.answer("there", "here", 150)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_peer_busy", [False, True])
@pytest.mark.parametrize("files", [1, 4])
@pytest.mark.parametrize("task", ["small", "large"])
async def test_a_small_task_does_not_wait_behind_a_large_one(task, files, is_peer_busy, autojump_clock):
    """A file gets its connection's share of the link, or half of it if the large task uses that connection too."""
    links = SimulatedLinks(100, 0.02)
    here, large = links.host("validator"), [links.blob(client, 17 * MB) for client in range(24)]
    async with trio.open_nursery() as nursery:
        for client, blob in enumerate(large):
            nursery.start_soon(here.fetch, blob, client, "large")
        await trio.sleep(2)
        # A random draw has given the slots to a third of the peers.
        peers = [client for client, blob in enumerate(large) if bool(here.exchange.progress(blob)) == is_peer_busy]
        share = 1 / (2 * MAX_PARALLEL_BLOBS if is_peer_busy else MAX_PARALLEL_BLOBS + files)
        margin_bytes = INITIAL_WINDOW * CHUNK_BYTES if is_peer_busy else CHUNK_BYTES
        with trio.move_on_after((2 * MB / files + margin_bytes) / (share * links.rate)) as limit:
            async with trio.open_nursery() as small:
                for client in peers[:files]:
                    small.start_soon(here.fetch, links.blob(client, 2 * MB // files), client, task)
        nursery.cancel_scope.cancel()
    assert limit.cancelled_caught == (task == "large")


async def test_downloads_start_in_a_different_order_each_time_and_leave_nothing_behind(autojump_clock):
    slots, started = Slots(2), []

    async def download(number):
        async with slots.slot():
            started.append(number)
            await trio.sleep(1)

    firsts = set()
    for _ in range(20):
        started.clear()
        with trio.move_on_after(1.5):
            async with trio.open_nursery() as nursery:
                for number in range(10):
                    nursery.start_soon(download, number)
        assert len(started) == 4
        firsts.add(started[0])
    assert len(firsts) > 5
    assert (slots._waiting, dict(slots._used)) == ({}, {})


async def test_tasks_share_a_window_equally_however_many_files_each_has(autojump_clock):
    window, served = Window(4), []

    async def download(task):
        DOWNLOAD_TASK.set(task)
        while True:
            permit = await window.acquire()
            await trio.sleep(1)
            served.append(task)
            window.release(permit)

    with trio.move_on_after(50):
        async with trio.open_nursery() as nursery:
            for task in ["large"] * 20 + ["small"] * 3:
                nursery.start_soon(download, task)
    assert served.count("small") / len(served) == pytest.approx(0.5, abs=0.05)


async def requests_behind_other_traffic(chunks_per_s, bulk_window):
    """The size of each request in 20 s, and the most chunks in flight. Other traffic delays each answer by 0.5 s."""
    window, link, permits = AdaptiveWindow(), trio.Lock(), []
    window.note_latency(0.15)

    async def request(permit):
        async with link:
            await trio.sleep(permit.chunks / chunks_per_s)
        await trio.sleep(0.5)
        permits.append(permit)
        window.release(permit, has_chunk=True)

    with trio.move_on_after(20):
        async with trio.open_nursery() as nursery:
            while True:
                nursery.start_soon(request, await window.acquire(100, bulk_window=bulk_window))
    return [permit.chunks for permit in permits], max(permit.position for permit in permits)


async def test_a_bulk_window_fills_a_link_whose_answers_other_traffic_delays(autojump_clock):
    plain, _ = await requests_behind_other_traffic(16, 0)
    bulk, in_flight = await requests_behind_other_traffic(16, BULK_WINDOW)
    assert sum(plain) < 0.3 * 16 * 20
    assert sum(bulk) > 0.9 * 16 * 20
    assert 1 < max(bulk) < 4
    assert in_flight == BULK_WINDOW


async def test_a_bulk_window_stays_small_on_a_slow_link(autojump_clock):
    requests, in_flight = await requests_behind_other_traffic(2, BULK_WINDOW)
    assert max(requests) == 1
    assert in_flight <= INITIAL_WINDOW + 1
