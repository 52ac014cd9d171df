"""Large records: their bytes, what a reader refuses, and their negotiation between real nodes."""

import hmac
import random

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from libp2p.io.exceptions import IOException
from libp2p.peer.id import ID

from bflnode.node.p2p.adapters import libp2p_repairs
from bflnode.node.p2p.network import MAX_ANSWER_BYTES, open_network
from bflnode.node.p2p.transport import records
from bflnode.node.p2p.transport.records import MAX_LARGE_PLAIN_BYTES, MAX_PLAIN_BYTES, LargeCipher, RecordReader
from tests.node.networks import ASK, PUSH, Recorder, config, eventually, pair
from tests.waiting import DEADLINE_S

NOISE_KEY, NETWORK_KEY = bytes(range(32)), b"\xab" * 32


def sealed(*contents, network_key=NETWORK_KEY):
    cipher = LargeCipher(NOISE_KEY, network_key)
    return [b"".join(cipher.seal(content)) for content in contents]


def reader():
    return RecordReader(LargeCipher(NOISE_KEY, NETWORK_KEY))


def connection_to(network, other):
    return network._swarm.live_connections(ID.from_base58(other.peer_id))[0].muxed_conn


@pytest.fixture
def with_aes(monkeypatch):
    monkeypatch.setattr(libp2p_repairs, "has_aes_instructions", lambda: True)


@pytest.mark.parametrize("network_key", [b"", NETWORK_KEY])
def test_records_are_those_of_the_wire_page_across_a_change_of_keys(monkeypatch, network_key):
    monkeypatch.setattr(records, "RECORDS_PER_KEY", 2)
    contents, expected = [b"first", b"second", b"third"], []
    for number, content in enumerate(contents):
        if number % 2 == 0:
            secret = hmac.digest(network_key, NOISE_KEY, "sha256")
            info = b"/bflnode/yamux-aesgcm/1" + number.to_bytes(8, "big")
            body_key = hmac.digest(secret, info + b"\1", "sha256")
            length_key = hmac.digest(secret, body_key + info + b"\2", "sha256")
            lengths = Cipher(algorithms.AES(length_key), modes.CTR(bytes(16))).encryptor()
        body = AESGCM(body_key).encrypt(number.to_bytes(12, "big"), content, None)
        expected.append(lengths.update(len(body).to_bytes(4, "big")) + body)

    assert sealed(*contents, network_key=network_key) == expected


@pytest.mark.parametrize("piece_bytes", [1, 3, 21, 1000])
def test_records_are_read_however_they_are_cut(monkeypatch, piece_bytes):
    monkeypatch.setattr(records, "RECORDS_PER_KEY", 2)
    contents = [b"a", b"", b"b" * 300, b"cc", b"d" * 17]
    data, own, found = memoryview(b"".join(sealed(*contents))), reader(), []

    for start in range(0, len(data), piece_bytes):
        found += own.feed(data[start : start + piece_bytes])

    assert (found, own.held_bytes) == (contents, 0)


def test_no_changed_byte_is_accepted():
    first, following = sealed(b"vote", bytes(MAX_LARGE_PLAIN_BYTES))
    for position in range(len(first)):
        data = bytearray(first + following)
        data[position] ^= 1
        with pytest.raises(IOException, match="forged"):
            reader().feed(memoryview(data))


@pytest.mark.parametrize("order", [(0, 0), (1, 0), (0, 2)], ids=["replayed", "swapped", "dropped"])
def test_records_out_of_order_are_refused(order):
    own = sealed(b"zero", b"one!", b"two!")
    with pytest.raises(IOException, match="forged"):
        reader().feed(memoryview(b"".join(own[number] for number in order)))


@pytest.mark.parametrize("network_key", [b"", b"\xcd" * 32])
def test_the_keys_of_noise_alone_open_no_record_of_a_private_network(network_key):
    with pytest.raises(IOException, match="forged"):
        reader().feed(memoryview(sealed(b"vote", network_key=network_key)[0]))


def test_an_oversized_record_is_refused_by_its_length():
    (largest,), (oversized,) = sealed(bytes(MAX_LARGE_PLAIN_BYTES)), sealed(bytes(MAX_LARGE_PLAIN_BYTES + 1))

    assert reader().feed(memoryview(largest)) == [bytes(MAX_LARGE_PLAIN_BYTES)]
    with pytest.raises(IOException, match="announces 1049617 bytes"):
        reader().feed(memoryview(oversized)[:4])


@pytest.mark.parametrize("network_key", [None, NETWORK_KEY.hex()], ids=["open", "private"])
@pytest.mark.parametrize("offers", [(True, True), (True, False), (False, True)], ids=["both", "dialler", "listener"])
async def test_large_records_are_used_only_if_both_sides_offer_them(monkeypatch, offers, network_key):
    monkeypatch.setattr(libp2p_repairs, "has_aes_instructions", iter(offers).__next__)
    seen, data = Recorder(), random.Random(0).randbytes(1_500_000)
    async with (
        open_network(config(1, network_key=network_key), Recorder()) as first,
        open_network(config(2, network_key=network_key), seen) as second,
    ):
        await first.dial(second.addresses[0])
        assert first.push(second.peer_id, PUSH, data)
        answer = await first.request(
            second.peer_id, ASK, b"size 2000000", timeout_s=DEADLINE_S, max_response_bytes=MAX_ANSWER_BYTES
        )
        await seen.until(lambda: bool(seen.pushes))
        channels = [connection_to(first, second)._channel, connection_to(second, first)._channel]

    assert (answer, seen.pushes[0][2]) == (b"x" * 2_000_000, data)
    assert {one.max_plain_bytes for one in channels} == {MAX_LARGE_PLAIN_BYTES if all(offers) else MAX_PLAIN_BYTES}
    if all(offers):
        assert {one._cipher._network_key.hex() for one in channels} == {network_key or ""}


async def test_damaged_data_is_logged_as_a_warning(caplog):
    async with pair() as (first, _, second, _):
        sender = connection_to(first, second)._channel
        length, body = sender._cipher.seal(bytes(100))
        sender._write([length, bytes(len(body))])
        await eventually(lambda: "damaged or forged data" in caplog.text)
    assert {one.levelname for one in caplog.records if "damaged" in one.message} == {"WARNING"}


@pytest.mark.usefixtures("with_aes")
async def test_an_unfinished_record_counts_as_memory_and_as_a_sign_of_life():
    async with pair() as (first, _, second, _):
        sender, receiver = connection_to(first, second)._channel, connection_to(second, first)
        length, body = sender._cipher.seal(bytes(MAX_LARGE_PLAIN_BYTES))
        sender.send_all = lambda _frames: None  # nothing else may follow the record's start
        sender._write([length, body[:10]])
        await eventually(lambda: receiver.held_bytes >= 10)
        receiver._was_heard = False

        sender._write([body[10:1000]])
        await eventually(lambda: receiver.held_bytes >= 1000)
        assert not receiver._was_heard, "a trickle of unauthenticated bytes keeps no connection alive"

        sender._waiting += body[1000:300_000]
        sender._filled.set()
        await eventually(lambda: second._memory._total >= 4 * MAX_PLAIN_BYTES)
        assert receiver._was_heard
