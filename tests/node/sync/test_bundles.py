"""Small blobs in bundles: from few peers, checked, and without those that are far, old or dishonest."""

from pathlib import Path

import pytest

from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.node.p2p.messages import (
    BUNDLES,
    MAX_BUNDLE_BYTES,
    MAX_BUNDLED_BYTES,
    Bundle,
    BundleRequest,
)
from bflnode.node.p2p.network import PeerId, TransportError
from bflnode.node.sync.bundles import BUNDLED_FROM, Bundles
from bflnode.storage.blob_store import BlobStore

NODES = 12

pytestmark = pytest.mark.usefixtures("mock_clock")  # no patience runs out, however slow the machine is


class Peers:
    """Nodes that each have made a blob, and reach each other without a network."""

    def __init__(self, directory: Path) -> None:
        self.stores = [BlobStore(directory / str(index)) for index in range(NODES)]
        self.bundles = [Bundles(self, store) for store in self.stores]
        self.makers = {
            store.put(b"%d" % index, is_durable=False): PeerId(str(index)) for index, store in enumerate(self.stores)
        }
        self.asked: list[PeerId] = []
        self.punished: list[PeerId] = []
        self.answers: dict[PeerId, bytes | TransportError] = {}

    async def request(
        self, peer: PeerId, protocol: str, data: bytes, *, timeout_s: float, max_response_bytes: int
    ) -> bytes:
        assert protocol == BUNDLES
        self.asked.append(peer)
        answer = self.answers.get(peer) or self.bundles[int(peer)].answer(data)
        if isinstance(answer, TransportError):
            raise answer
        assert len(answer) <= max_response_bytes
        return answer

    def punish(self, peer: PeerId, reason: str) -> None:
        self.punished.append(peer)

    async def all_offer(self) -> None:
        for blob, maker in self.makers.items():
            await self.bundles[int(maker)].offer(blob)


def blobs_of(store: BlobStore) -> set[BlobId]:
    return set(store.list())


async def test_what_one_has_gathered_others_get_from_it_in_one_answer(tmp_path: Path) -> None:
    peers = Peers(tmp_path)
    await peers.all_offer()
    for bundles, store in zip(peers.bundles, peers.stores, strict=True):
        peers.asked.clear()
        came = await bundles.gather(peers.makers)
        assert came < blobs_of(store) <= peers.makers.keys()
        assert len(store.list()) > NODES - BUNDLED_FROM, "fewer are fetched one by one"
    assert len(peers.asked) == 1, "all others had nearly all"


async def test_a_peer_that_doesnt_answer_is_asked_once_and_only_its_own_blob_is_left(tmp_path: Path) -> None:
    peers = Peers(tmp_path)
    await peers.all_offer()
    own, *others = peers.makers.values()
    peers.answers = dict.fromkeys(others, TransportError("gone"))
    assert not await peers.bundles[int(own)].gather(peers.makers)
    assert len(peers.asked) == len(set(peers.asked)) == NODES - BUNDLED_FROM
    assert peers.punished == []


async def test_a_peer_that_sends_something_else_is_punished_and_nothing_of_it_is_kept(tmp_path: Path) -> None:
    peers = Peers(tmp_path)
    await peers.all_offer()
    own, *others = peers.makers.values()
    peers.answers = dict.fromkeys(others, Bundle((b"1", b"something else")).to_bytes())
    assert not await peers.bundles[int(own)].gather(peers.makers)
    assert peers.punished == peers.asked
    assert len(peers.stores[int(own)].list()) == 1


async def test_few_blobs_are_left_for_requests_of_their_own(tmp_path: Path) -> None:
    peers = Peers(tmp_path)
    few = dict(list(peers.makers.items())[1:BUNDLED_FROM])
    assert not await peers.bundles[0].gather(few)
    assert peers.asked == []


async def test_a_bundle_has_small_blobs_alone_and_as_many_as_fit(tmp_path: Path) -> None:
    store = BlobStore(tmp_path)
    bundles = Bundles(None, store)
    small = [
        store.put(bytes([index]) * MAX_BUNDLED_BYTES) for index in range(MAX_BUNDLE_BYTES // MAX_BUNDLED_BYTES + 1)
    ]
    large = store.put(bytes(MAX_BUNDLED_BYTES + 1))
    for blob in (large, *small):
        await bundles.offer(blob)
    answer = bundles.answer(BundleRequest((large, *small)).to_bytes())
    sent = Bundle.from_bytes(answer, max_bytes=2 * MAX_BUNDLE_BYTES).blobs
    assert [manifest_of([data]).id for data in sent] == small[:-1]


async def test_the_latest_blobs_are_kept_for_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bflnode.node.sync.bundles.MAX_BUNDLED", 2)
    store = BlobStore(tmp_path)
    bundles = Bundles(None, store)
    blobs = [store.put(b"%d" % index, is_durable=False) for index in range(3)]
    for blob in blobs:
        await bundles.offer(blob)
    assert Bundle.from_bytes(bundles.answer(BundleRequest((blobs[0],)).to_bytes()), max_bytes=100) == Bundle(())
    assert Bundle.from_bytes(bundles.answer(BundleRequest((blobs[1],)).to_bytes()), max_bytes=100) == Bundle((b"1",))


async def test_a_malformed_request_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Rejection) as caught:
        Peers(tmp_path).bundles[0].answer(b"\x91\x91\xc4\x01\x00")
    assert caught.value.reason is Reason.MALFORMED
