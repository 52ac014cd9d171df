"""The time until which validators wait for updates, and the progress that they report."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import httpx
import numpy as np
import pytest
import trio

from bflnode.consensus.chain.genesis import format_genesis
from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.prediction import local_models
from bflnode.node.duties.waiting import file_downloads, last_vote_ms, round_waits
from bflnode.node.p2p.messages import RangeRequest
from bflnode.node.rpc import methods as rpc_methods
from bflnode.node.rpc import server as rpc
from bflnode.node.support.formatting import size_text
from tests.consensus.harness import at_phase
from tests.consensus.rounds.test_availability import framed
from tests.node.networks import eventually
from tests.node.nodes import (
    bearer,
    by_command,
    going,
    learning_round,
    opened,
    settled_rounds,
    small_network,
    until_done,
)
from tests.node.sync.simulated_links import SimulatedLinks
from tests.waiting import DEADLINE_S


def wide_dataset(folder: Path) -> Path:
    """Images for "mlp/1x96x96/2", which has ten chunks."""
    labels = np.arange(240) % 2
    images = np.random.default_rng(1).integers(0, 100, (240, 96, 96)) + 100 * labels[:, None, None]
    np.savez(folder / "wide.npz", x=images.astype(np.uint8), y=labels)
    return folder / "wide.npz"


def test_a_vote_is_due_before_the_deadline_at_which_the_chain_ends_the_phase() -> None:
    harness = at_phase(Phase.AVAILABLE)
    assert last_vote_ms(harness.round, 0, 300_000) == harness.round.deadline_header_ms + 280_000
    harness.wait_until_due()
    for current in (harness.round, framed(edition=2).round):  # extended, and with a quorum's votes
        assert last_vote_ms(current, 0, 300_000) == current.deadline_header_ms - 20_000


@pytest.mark.slow
async def test_an_update_that_is_completed_in_the_extension_is_included_and_its_progress_is_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = {"dataset": "npz", "dataset_path": str(wide_dataset(tmp_path)), "samples": 240}
    homes = small_network(tmp_path, validators=3, architecture="mlp/1x96x96/2", **data).homes
    genesis = homes[0].load_genesis()
    [task] = genesis.tasks
    specification = replace(task.specification, deadlines=replace(task.specification.deadlines, available_ms=21_000))
    for home in homes:
        home.genesis_file.write_text(
            format_genesis(replace(genesis, tasks=(replace(task, specification=specification),)))
        )

    async with opened(homes) as nodes:
        slow, here, _ = nodes
        answer, released = slow.exchange.answer_chunk, trio.Event()

        async def hold_one_chunk(data: bytes, *more: object) -> bytes:
            request = RangeRequest.from_bytes(data, max_bytes=256)
            if request.index + request.count > specification.model_bytes // CHUNK_BYTES:
                await released.wait()
            return await answer(data, *more)

        monkeypatch.setattr(slow.exchange, "answer_chunk", hold_one_chunk)
        async with going(nodes):
            await eventually(lambda: (current := learning_round(here)) is not None and current.is_extended)
            [wait], [own] = (round_waits(node.chain.tree, node.exchange) for node in (here, slow))
            [fetching], [serving] = (rpc_methods.RpcMethods(node, "").summary()["progress"] for node in (here, slow))
            released.set()
            await until_done(nodes)
        [settled], [update] = settled_rounds(here), wait.updates

    assert set(wait.awaited) == {node.key.account for node in nodes[1:]}
    assert update.account == slow.key.account
    assert 0 < update.received_bytes < update.size_bytes == specification.model_bytes
    assert own.uploaded_bytes >= update.received_bytes
    assert (fetching["phase"], fetching["size_bytes"]) == ("exchanging updates", 2 * update.size_bytes)
    assert fetching["received_bytes"] == update.size_bytes + update.received_bytes
    assert serving["sent_bytes"] == own.uploaded_bytes
    assert (settled.slot.attempt, [client.exclusion for client in settled.clients]) == (0, [Exclusion.NONE] * 3)


async def test_a_model_that_is_arriving_is_not_called_pruned_and_a_stalled_one_has_no_rate(monkeypatch, autojump_clock):
    async def inline(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    monkeypatch.setattr(local_models, "FETCH_WAIT_S", 0)
    links = SimulatedLinks(3, 0.15)
    west, blob = links.host("west"), links.blob("north", 2**24)
    reader = SimpleNamespace(
        is_running=True,
        model=lambda: {"id": blob.hex(), "path": None, "origin": "model"},
        status=lambda: {"downloads": file_downloads(west.exchange)},
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(west.fetch, blob, "north")
        for progress in (r"2.\d+ Mbit/s, .* left", "nothing is arriving"):
            await trio.sleep(15)
            with pytest.raises(OperationError, match=f"still being downloaded .* of 16.0 MiB, {progress}"):
                local_models.stored_path(local_models.current_model(reader))
            links.rate = 1
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_status_and_the_dashboard_list_a_download(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=4).homes[:2]) as [here, there], trio.open_nursery() as nursery:
        blob = there.blobs.put(bytes(2**21))
        monkeypatch.setattr(there.exchange, "answer_chunk", lambda *_: trio.Event().wait())
        nursery.start_soon(lambda: here.exchange.fetch(blob, max_bytes=2**21))
        await eventually(lambda: here.exchange.progress(blob) is not None)
        text = f"{blob.hex()[:12]}: {size_text(0)} of 2.0 MiB, nothing is arriving"
        assert text in (await by_command(here, "status")).output
        address = await nursery.start(rpc.serve, here)
        async with httpx.AsyncClient(trust_env=False, follow_redirects=True, timeout=DEADLINE_S) as browser:
            assert text in (await browser.get(address, headers=bearer(here.home))).text
        nursery.cancel_scope.cancel()
