"""A follower with 3 Mbit/s downloads models from three validators, on the virtual clock."""

from functools import partial

import pytest
import trio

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
