"""A follower with 3 Mbit/s downloads models from three validators, on the virtual clock."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio

from bflnode.node.duties.label_check import LabelChecking
from bflnode.node.sync.blob_exchange import MAX_PAUSE_S
from bflnode.node.sync.scheduling import BACKGROUND
from tests.node.sync.simulated_links import SimulatedLinks
from tests.node.sync.test_scheduling import reproducible  # noqa: F401 - an autouse fixture

MODEL_BYTES = 2**24
FLOOR_S = 8 * MODEL_BYTES / 3e6


@pytest.fixture
def west():
    return SimulatedLinks(3, 0.15).host("west")


def model(west):
    blob = west.links.blob("north", MODEL_BYTES)
    for name in ("south", "east"):
        west.links.host(name).stored.add(blob)
    return blob


async def test_services_that_want_the_same_model_share_one_download(west, autojump_clock):
    blob = model(west)
    async with trio.open_nursery() as nursery:
        for call in (west.exchange.attempt, west.exchange.attempt, west.exchange.fetch):
            nursery.start_soon(partial(call, blob, max_bytes=MODEL_BYTES))
    assert west.has(blob)
    assert trio.current_time() < 1.1 * FLOOR_S


async def test_a_result_pauses_for_the_model_of_a_round(west, autojump_clock):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(west.fetch, model(west), None, BACKGROUND)
        await trio.sleep(10)
        assert await west.fetch(model(west), None, "task") < 1.2 * FLOOR_S
    assert trio.current_time() < 2.2 * FLOOR_S


@pytest.mark.parametrize(("task", "pause_s"), [("task", 100), (BACKGROUND, MAX_PAUSE_S)])
async def test_a_result_leaves_the_uplinks_to_updates_until_it_is_needed_or_old(west, task, pause_s, autojump_clock):
    blob, west.exchange.are_sites_uploading = model(west), lambda: True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(west.fetch, blob, None, BACKGROUND)
        await trio.sleep(100)
        assert west.exchange.progress(blob).received_bytes == 0
        await west.fetch(blob, None, task)
    assert trio.current_time() - pause_s == pytest.approx(FLOOR_S, rel=0.15)


@pytest.mark.parametrize(("training_s", "expected"), [(60, "joint"), (2, None)])
async def test_the_label_check_downloads_during_training(west, training_s, expected, autojump_clock):
    duty = SimpleNamespace(base=model(west), specification=SimpleNamespace(model_bytes=MODEL_BYTES))
    source = SimpleNamespace(files=[model(west)].copy, model=lambda _: "joint")
    labels = object.__new__(LabelChecking)
    labels._tools, labels._source = SimpleNamespace(exchange=west.exchange, blobs=west), lambda _: source
    async with labels.prefetching(duty):
        await west.fetch(duty.base, None)
        await trio.sleep(training_s)
        assert await labels._fetch(duty, source) == expected
    assert trio.current_time() < 1.1 * FLOOR_S + training_s + 5
