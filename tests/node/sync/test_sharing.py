"""Shared downloads and the wait for them, with slow links and dishonest peers, on the virtual clock."""

import pytest
import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.node.p2p.messages import CHUNKS, HOLDINGS, MANIFESTS
from bflnode.node.p2p.network import TransportError, UnsupportedProtocolError
from bflnode.node.sync.scheduling import BULK_WINDOW, INITIAL_WINDOW, Window
from bflnode.node.sync.sharing import MAX_SPARING_S, Holdings
from tests.node.sync.simulated_sites import ROUND_TRIP_S, Sites
from tests.node.sync.test_scheduling import reproducible  # noqa: F401 - an autouse fixture

pytestmark = pytest.mark.slow

UPDATE_CHUNKS = 43  # ResNet-18 with 8 bits


def validators(count):
    return {f"v{number}": 100 for number in range(count)}


def slow_follower(folder, mbit=4, count=4, chunks=UPDATE_CHUNKS, **others):
    sites = Sites(folder, **validators(count) | others, site=mbit)
    sites.reveal("site", chunks)
    return sites


@pytest.mark.parametrize(("mbit", "count"), [(4, 4), (20, 4)])
async def test_a_slow_follower_uploads_about_one_copy(tmp_path, mbit, count, autojump_clock):
    sites = slow_follower(tmp_path, mbit, count)
    took_s, held = await sites.vote()
    assert (held, sites.punished) == ({"site"}, set())
    assert sites.copies("site") <= 1.3
    assert took_s <= 1.3 * sites.floor_s("site")


async def test_a_slow_follower_is_spared_by_validators_that_upload_their_own_updates_first(tmp_path, autojump_clock):
    sites = slow_follower(tmp_path, count=3, v0=15, v1=15, v2=15)
    for name in sites.validators:
        sites.reveal(name, UPDATE_CHUNKS)
    assert (await sites.vote())[1] == set(sites)
    assert sites.copies("site") <= 1.3


async def test_validators_that_start_late_fetch_from_the_others(tmp_path, autojump_clock):
    sites = slow_follower(tmp_path)
    for number, name in enumerate(sites.validators):
        sites[name].delay_s = 12 * number
    assert (await sites.vote())[1] == {"site"}
    assert sites.copies("site") <= 1.3


@pytest.mark.parametrize("hub", ["v0", "relay"])
async def test_a_relay_fetches_each_chunk_once(tmp_path, hub, autojump_clock):
    sites = slow_follower(tmp_path, chunks=16, hub=hub, relay=100)
    took_s, held = await sites.vote()
    assert (held, sites.punished) == ({"site"}, set())
    assert sites.copies("site") <= 1.1
    assert took_s <= 1.3 * sites.floor_s("site")


async def test_a_slow_validator_uploads_only_its_own_update(tmp_path, autojump_clock):
    sites = Sites(tmp_path, **validators(3), vslow=4)
    for name in sites:
        sites.reveal(name, UPDATE_CHUNKS)
    took_s, held = await sites.vote()
    assert held == set(sites)
    assert sites.copies("vslow") <= 1.05
    assert took_s <= 1.5 * sites.floor_s("vslow")


async def test_a_slow_validator_without_an_update_forwards_little(tmp_path, autojump_clock):
    sites = slow_follower(tmp_path, 50, v3=4)
    assert (await sites.vote())[1] == {"site"}
    assert sites["v3"].sent[CHUNKS] <= 6 * CHUNK_BYTES


@pytest.mark.parametrize("fault", ["silent", "trickles", "wrong chunk", "only requests", "junk", "unsupported"])
async def test_a_dishonest_forwarder_neither_stalls_an_update_nor_gets_its_site_blamed(tmp_path, fault, autojump_clock):
    sites = slow_follower(tmp_path, chunks=12, v3=0.5 if fault == "trickles" else 100)
    everything = b"\xff" * 512

    async def answer(protocol, sender, data):
        if fault == "unsupported":
            raise UnsupportedProtocolError
        if protocol == HOLDINGS:
            held = b"\0" if fault == "only requests" else everything
            return b"junk" if fault == "junk" else Holdings(held, everything).to_bytes()
        if fault == "silent":
            await trio.sleep_forever()
        return bytes(CHUNK_BYTES) if fault == "wrong chunk" else await sites["site"].answer(protocol, sender, data)

    sites["v3"].answer = answer
    took_s, held = await sites.vote(["v0", "v1", "v2"])
    assert (held, sites.punished) == ({"site"}, {"v3"} if fault in ("wrong chunk", "junk") else set())
    assert took_s <= sites.floor_s("site") + MAX_SPARING_S


@pytest.mark.parametrize("fault", ["trickles", "wrong chunk"])
async def test_a_dishonest_author_is_given_up_early_and_no_forwarder_is_blamed(tmp_path, fault, autojump_clock):
    sites = slow_follower(tmp_path, 100, 2, chunks=8, bad=0.5)
    sites.reveal("bad", 64)
    if fault == "wrong chunk":
        serve, last = sites["bad"].exchange.serve_chunk, sites["bad"].blobs.read_chunk(sites.updates["bad"], 1)
        sites["bad"].exchange.serve_chunk = lambda data: serve(data).replace(last, last[::-1])
    took_s, held = await sites.vote(due_s=200)
    assert (held, sites.punished) == ({"site"}, {"bad"} if fault == "wrong chunk" else set())
    assert took_s < 35


async def test_tricklers_do_not_keep_an_honest_update_from_a_download_slot(tmp_path, autojump_clock):
    tricklers = {f"bad{number}": 0.1 for number in range(8)}
    sites = slow_follower(tmp_path, 100, 1, chunks=9, **tricklers)
    for name in tricklers:
        sites.reveal(name, 9)
    fetch = sites["v0"].fetch

    async def honest_last(position):
        await trio.sleep(0 if position else 1)
        await fetch(position)

    sites["v0"].fetch = honest_last
    assert (await sites.vote(due_s=100))[1] == {"site"}


async def test_a_trickler_that_is_first_with_the_manifest_does_not_replace_the_author(tmp_path, autojump_clock):
    sites = slow_follower(tmp_path, 100, 1, chunks=12, bad=0.1)
    sites["bad"].answer = answer = sites["site"].answer

    async def release_late(protocol, sender, data):
        if protocol == MANIFESTS:
            raise TransportError
        return await answer(protocol, sender, data)

    sites["site"].answer = release_late
    assert (await sites.vote(due_s=60))[1] == {"site"}


async def test_an_update_that_needs_nearly_all_the_time_is_awaited(tmp_path, autojump_clock):
    sites = slow_follower(tmp_path, 0.15, 1, chunks=12)  # 14 s for each chunk
    assert (await sites.vote(due_s=1.1 * sites.floor_s("site")))[1] == {"site"}


async def test_validators_complete_an_update_whose_author_left_after_one_copy(tmp_path, autojump_clock):
    sites = slow_follower(tmp_path, 100, chunks=12)
    answer, served = sites["site"].answer, set()

    async def serve_once(protocol, sender, data):
        if len(served) == 12:
            await trio.sleep(ROUND_TRIP_S)
            raise TransportError
        if protocol == CHUNKS:
            served.add(data)
        return await answer(protocol, sender, data)

    sites["site"].answer = serve_once
    assert (await sites.vote())[1] == {"site"}


@pytest.mark.parametrize("chunks", [1, 2])
async def test_a_small_update_takes_one_round_trip(tmp_path, chunks, autojump_clock):
    sites = slow_follower(tmp_path, 1000, chunks=chunks)
    assert await sites.vote() == (pytest.approx(ROUND_TRIP_S, abs=0.02), {"site"})


async def test_only_a_large_update_gets_the_bulk_window(tmp_path, monkeypatch, autojump_clock):
    acquire, windows = Window.acquire, set()

    def noting(window, chunks, *, bulk_window):
        windows.add(bulk_window)
        return acquire(window, chunks, bulk_window=bulk_window)

    monkeypatch.setattr(Window, "acquire", noting)
    await slow_follower(tmp_path / "small", 100).vote()
    assert max(windows) < INITIAL_WINDOW
    sites = slow_follower(tmp_path / "large", 50, count=2, chunks=100)
    await sites.vote()
    assert max(windows) == BULK_WINDOW
    assert sites.copies("site") <= 1.3
