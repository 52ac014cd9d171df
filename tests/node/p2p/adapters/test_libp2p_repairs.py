"""Each repair beside the bug it repairs: the same peer behaviour against an unrepaired and a repaired host.

The numbers are those of `libp2p_repairs` and `libp2p_gossip`. A test named `library_…` that begins to fail after an
upgrade of libp2p says that a work-around can go.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import pytest
import trio
import trio.testing
from google.protobuf.message import DecodeError
from libp2p import create_yamux_muxer_option, generate_new_ed25519_identity, new_host
from libp2p.abc import IHost, INetStream
from libp2p.crypto.x25519 import create_new_key_pair
from libp2p.custom_types import TProtocol
from libp2p.io.exceptions import IncompleteReadError
from libp2p.io.trio import TrioTCPStream
from libp2p.io.utils import read_exactly as library_read_exactly
from libp2p.network.config import ConnectionConfig
from libp2p.network.exceptions import SwarmException
from libp2p.network.stream.exceptions import StreamEOF, StreamError
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo, info_from_p2p_addr
from libp2p.pubsub.gossipsub import PROTOCOL_ID_V11, GossipSub
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.pubsub import Pubsub
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE_PROTOCOL_ID
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.tools.anyio_service import background_trio_service
from multiaddr import Multiaddr

from bflnode.node.p2p.adapters.libp2p_repairs import GuardedHost, HostSettings, ServiceManager, build_host
from bflnode.node.p2p.network import Network
from bflnode.node.p2p.transport.connection_gater import ConnectionGater
from bflnode.node.p2p.transport.failures import LIBRARY_FAILURES
from bflnode.node.p2p.transport.libp2p_streams import read_exactly, write_fully
from bflnode.node.p2p.transport.yamux import DATA, YamuxConnection, YamuxStream
from tests.node.networks import TOPIC, eventually, pair, wait_for_mesh
from tests.waiting import DEADLINE_S

ECHO = TProtocol("/echo/1")
MESHSUB = TProtocol("/meshsub/1.1.0")
GARBAGE = b"\x10" + b"\xff" * 16
ANY_PORT = Multiaddr("/ip4/127.0.0.1/tcp/0")


@dataclass
class Hosts:
    """A client connected to a server."""

    client: IHost
    server: IHost

    async def stream(self, protocol: TProtocol = ECHO) -> INetStream:
        return await self.client.new_stream(self.server.get_id(), [protocol])


async def echo(stream: INetStream) -> None:
    while True:
        await stream.write(await stream.read(4096))


def library_host(**limits: Any) -> IHost:
    """The library as it comes, with Noise only."""
    key_pair = generate_new_ed25519_identity()
    noise = NoiseTransport(key_pair, noise_privkey=create_new_key_pair().private_key)
    return new_host(
        key_pair=key_pair,
        sec_opt={TProtocol(NOISE_PROTOCOL_ID): noise},
        muxer_opt=create_yamux_muxer_option(),
        connection_config=ConnectionConfig(**limits) if limits else None,
    )


def repaired_host(max_connections: int = 16, network_key: str | None = None) -> GuardedHost:
    settings = HostSettings(
        identity_seed=generate_new_ed25519_identity().private_key.to_bytes(),
        max_connections=max_connections,
        gate=ConnectionGater(lambda address: False, 64, trio.current_time),
        network_key=network_key,
    )
    return build_host(settings, lambda peer, reason: None)


@asynccontextmanager
async def running(host: IHost) -> AsyncIterator[IHost]:
    if not isinstance(host, GuardedHost):
        async with host.run([ANY_PORT]):
            yield host
        return
    async with trio.open_nursery() as nursery:
        manager = ServiceManager(host.swarm)
        nursery.start_soon(manager.run)
        await manager.wait_started()
        await host.swarm.listen(ANY_PORT)
        yield host
        await host.swarm.close_all(host.swarm.get_connections())
        await manager.stop()


def info(host: IHost) -> PeerInfo:
    listener = next(iter(host.get_network().listeners.values()))
    return info_from_p2p_addr(Multiaddr(f"{listener.get_addrs()[0]}/p2p/{host.get_id()}"))


async def connect(client: IHost, server: IHost) -> None:
    target = info(server)
    if isinstance(client, GuardedHost):
        await client.swarm.dial(target.addrs[0], target.peer_id)
    else:
        await client.connect(target)


@asynccontextmanager
async def connected(client: IHost, server: IHost) -> AsyncIterator[Hosts]:
    async with running(server), running(client):
        server.set_stream_handler(ECHO, echo)
        await connect(client, server)
        yield Hosts(client, server)


async def echo_works(hosts: Hosts) -> bool:
    stream = await hosts.stream()
    await stream.write(b"hello")
    answer = await stream.read(5)
    await stream.reset()
    return answer == b"hello"


async def crash(stream: INetStream) -> None:
    await stream.read(1)
    raise RuntimeError("a bug in a stream handler")


class TestOneHandlerEndsTheHost:
    """[1]"""

    async def test_library_host_ends_when_a_stream_handler_raises(self) -> None:
        async def scenario() -> None:
            async with connected(repaired_host(), library_host()) as hosts:
                hosts.server.set_stream_handler(TProtocol("/crash"), crash)
                await (await hosts.stream(TProtocol("/crash"))).write(b"x")
                await trio.sleep(5)

        with pytest.raises(BaseExceptionGroup) as ended:
            await scenario()
        assert ended.group_contains(RuntimeError, match="a bug in a stream handler")

    async def test_repaired_host_goes_on(self) -> None:
        async with connected(repaired_host(), repaired_host()) as hosts:
            hosts.server.set_stream_handler(TProtocol("/crash"), crash)
            stream = await hosts.stream(TProtocol("/crash"))
            await stream.write(b"x")
            with pytest.raises(StreamError):
                await stream.read(1)
            assert await echo_works(hosts)


class TestGarbageEndsTheHost:
    """[2]; that the repaired one goes on is tested in test_network."""

    async def test_library_host_ends_on_one_garbage_message(self) -> None:
        async def scenario() -> None:
            async with (
                connected(repaired_host(), server := library_host()) as hosts,
                background_trio_service(Pubsub(server, _library_gossip())),
            ):
                await (await hosts.stream(MESHSUB)).write(GARBAGE)
                await trio.sleep(5)

        with pytest.raises(BaseExceptionGroup) as ended:
            await scenario()
        assert ended.group_contains(DecodeError)


class TestDialling:
    """[4] and [5]; the repaired ones are in test_network."""

    async def test_library_dial_waits_a_quarter_of_a_second(self) -> None:
        async with running(library_host()) as server, running(library_host()) as client:
            started = trio.current_time()
            await client.connect(info(server))
            assert trio.current_time() - started >= 0.25

    async def test_repaired_dial_does_not(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("libp2p.network.swarm._HAPPY_EYEBALLS_DELAY", 2 * DEADLINE_S)
        async with running(repaired_host()) as server, running(repaired_host()) as client:
            with trio.fail_after(DEADLINE_S):
                await connect(client, server)

    async def test_library_bars_a_peer_after_one_failed_dial(self) -> None:
        async with running(library_host()) as client:
            server = library_host()
            client.get_peerstore().add_addrs(server.get_id(), [Multiaddr("/ip4/127.0.0.1/tcp/1")], 100)
            swarm = client.get_network()
            assert isinstance(swarm, Swarm)
            swarm.retry_config.max_retries = 0
            with pytest.raises(SwarmException):
                await swarm.dial_peer(server.get_id())
            async with running(server):
                with pytest.raises(SwarmException, match="negative cache"):
                    await client.connect(info(server))


class Trickle:
    """A reader that gives one byte at a time, as a slow wire does."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    async def read(self, n: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        piece, self._data = self._data[:1], self._data[1:]
        if not piece:
            raise StreamEOF
        return piece


class TestReadingExactly:
    """[6]"""

    async def test_library_gives_up_after_a_hundred_short_reads(self) -> None:
        with pytest.raises(IncompleteReadError):
            await library_read_exactly(Trickle(b"x" * 200), 200)  # type: ignore[arg-type]  # a Reader in all but name

    async def test_ours_reads_on_however_short_the_reads_are(self) -> None:
        async with connected(repaired_host(), repaired_host()) as hosts:
            assert await read_exactly(await self._sent(hosts, b"x" * 200), 200) == b"x" * 200

    async def test_an_end_in_the_middle_is_told_from_an_end_before(self) -> None:
        async with connected(repaired_host(), repaired_host()) as hosts:
            with pytest.raises(StreamError, match="ended after 3 of 4 bytes"):
                await read_exactly(await self._sent(hosts, b"abc"), 4)
            with pytest.raises(StreamEOF):
                await read_exactly(await self._sent(hosts, b""), 4)

    async def _sent(self, hosts: Hosts, data: bytes) -> INetStream:
        """A stream on which the server sends one byte after the other, and no more."""

        async def trickle(stream: INetStream) -> None:
            for position in range(len(data)):
                await stream.write(data[position : position + 1])
                await trio.lowlevel.checkpoint()
            await stream.close()

        hosts.server.set_stream_handler(TProtocol("/trickle"), trickle)
        return await hosts.stream(TProtocol("/trickle"))


class TestSmallSegments:
    """[6] below: a link hands a frame of Noise over in many pieces."""

    async def test_library_connection_dies_of_a_large_answer(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert not await _large_answer_comes(library_host(), monkeypatch)

    async def test_repaired_connection_does_not(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert await _large_answer_comes(repaired_host(), monkeypatch)


async def _large_answer_comes(client: IHost, monkeypatch: pytest.MonkeyPatch) -> bool:
    async def answer(stream: INetStream) -> None:
        await stream.write(bytes(62_000))

    whole = TrioTCPStream.read

    async def in_segments(self: TrioTCPStream, n: int | None = None) -> bytes:
        return await whole(self, 536 if n is None else min(n, 536))

    monkeypatch.setattr(TrioTCPStream, "read", in_segments)
    async with connected(client, repaired_host()) as hosts:
        hosts.server.set_stream_handler(TProtocol("/large"), answer)
        stream = await hosts.stream(TProtocol("/large"))
        received = 0
        try:
            while received < 62_000:
                received += len(await stream.read(65_536))
        except StreamError:
            return False
        return True


@pytest.mark.slow
async def test_a_reader_that_stalls_longer_than_five_seconds_is_waited_for() -> None:
    """[7] both ways at once, since it takes the library 5 s to fail. 20 MB exceed the largest window, 16 MiB."""
    goes_on = trio.Event()
    outcomes: dict[str, object] = {}
    received = bytearray()
    write_all = {"library": lambda stream, data: stream.write(data), "repaired": write_fully}

    async def stall_and_read(stream: INetStream) -> None:
        await goes_on.wait()
        while True:
            received.extend(await stream.read(65536))

    async def send(name: str, client: IHost, server: IHost) -> None:
        await connect(client, server)
        stream = await client.new_stream(server.get_id(), [TProtocol("/stall")])
        try:
            await write_all[name](stream, bytes(20_000_000))
            outcomes[name] = "sent"
        except StreamError as error:
            outcomes[name] = error

    async with (
        running(repaired_host()) as server,
        running(library_host()) as library,
        running(repaired_host()) as repaired,
        trio.open_nursery() as nursery,
    ):
        server.set_stream_handler(TProtocol("/stall"), stall_and_read)
        nursery.start_soon(send, "library", library, server)
        nursery.start_soon(send, "repaired", repaired, server)
        await eventually(lambda: "library" in outcomes)
        assert isinstance(outcomes["library"], StreamError)
        goes_on.set()
        await eventually(lambda: outcomes.get("repaired") == "sent" and len(received) >= 20_000_000)


async def test_library_loses_most_of_a_burst_of_gossip() -> None:
    """[8]; that the repaired one loses nothing is tested in test_network."""
    async with AsyncExitStack() as stack:
        hosts, subscriptions, nodes = [], [], []
        for _ in range(2):
            host = await stack.enter_async_context(running(library_host()))
            gossip = _library_gossip()
            pubsub = Pubsub(host, gossip)
            await stack.enter_async_context(background_trio_service(gossip))
            await stack.enter_async_context(background_trio_service(pubsub))
            await pubsub.wait_until_ready()
            subscriptions.append(await pubsub.subscribe(TOPIC))
            hosts.append(host)
            nodes.append(pubsub)
        await hosts[0].connect(info(hosts[1]))
        await nodes[0].wait_for_mesh(hosts[1].get_id(), TOPIC)
        for number in range(100):
            await nodes[0].publish(TOPIC, b"%d" % number)
        arrived = [(await subscriptions[1].get()).data]
        with trio.move_on_after(1.0):
            while True:
                arrived.append((await subscriptions[1].get()).data)
    assert len(arrived) < 100


class TestInboundSlots:
    """[18]"""

    async def test_library_accepts_only_so_many_connections_in_its_whole_life(self) -> None:
        server = library_host(max_connections=3, min_connections=0, low_watermark=0, high_watermark=3)
        async with running(server):
            assert await _connect_in_turn(server, 5) == 3

    async def test_repaired_gives_a_slot_back_when_its_connection_ends(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("bflnode.node.p2p.adapters.libp2p_repairs.MAX_HANDSHAKES", 0)
        async with running(server := repaired_host(max_connections=3)):
            assert await _connect_in_turn(server, 5) == 5


async def _connect_in_turn(server: IHost, count: int) -> int:
    succeeded = 0
    for _ in range(count):
        async with running(repaired_host()) as client:
            try:
                await connect(client, server)
            except SwarmException:
                continue
            succeeded += 1
        await eventually(lambda: not server.get_network().connections)
    return succeeded


class TestCancelledWrites:
    """[19]: a write is cancelled at each of its checkpoints; then the connection must still work."""

    async def test_library_connection_dies_of_a_cancelled_write(self) -> None:
        assert not await _survives_cancelled_writes(library_host(), patience_s=2)

    async def test_repaired_connection_does_not(self) -> None:
        assert await _survives_cancelled_writes(repaired_host(), patience_s=DEADLINE_S)


async def _survives_cancelled_writes(client: IHost, patience_s: float) -> bool:
    async with connected(client, repaired_host()) as hosts:
        for checkpoints in range(12):
            stream = await hosts.stream()
            with trio.CancelScope() as scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(stream.write, b"cancelled")
                    for _ in range(checkpoints):
                        await trio.lowlevel.checkpoint()
                    scope.cancel()
            try:
                with trio.fail_after(patience_s):
                    assert await echo_works(hosts)
                    await stream.reset()
            except (*LIBRARY_FAILURES, trio.TooSlowError):  # the library's connection dies in one of several ways
                return False
        return True


class TestReceiveWindow:
    """[20]: the attacker pretends to have an endless window; the victim's handler reads nothing."""

    async def test_library_buffers_whatever_is_sent(self) -> None:
        assert await _unread_bytes(library_host()) > 4_000_000

    async def test_repaired_closes_the_connection(self) -> None:
        assert await _unread_bytes(repaired_host()) == 0


async def _unread_bytes(server: IHost) -> int:
    async def never_read(stream: INetStream) -> None:
        await trio.sleep_forever()

    async with connected(repaired_host(), server) as hosts:
        server.set_stream_handler(TProtocol("/stall"), never_read)
        stream = await hosts.stream(TProtocol("/stall"))
        muxed = stream.muxed_stream
        with suppress(*LIBRARY_FAILURES):  # the attacker is cut off
            for _ in range(80):
                muxed.muxed_conn.send(DATA, 0, muxed.stream_id, 60_000, bytes(60_000))
                await muxed.muxed_conn.wait_for_room()
        unread = 0
        with trio.move_on_after(1.0):
            while connections := server.get_network().connections.get(hosts.client.get_id(), []):
                victim = connections[0].muxed_conn
                unread = sum(map(len, victim.stream_buffers.values())) if isinstance(victim, Yamux) else 0
                await trio.sleep(0.02)
            return 0
        return unread


class TestWindowUpdates:
    """[30]: what a hundred small messages cost the receiver in frames that give the window back."""

    async def test_library_sends_one_for_each_read(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert await _updates_of_a_hundred_messages(library_host(), monkeypatch) >= 100

    async def test_repaired_sends_one_only_for_a_quarter_of_a_window(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The library grows the window by itself a few times: those are worth a frame."""
        assert await _updates_of_a_hundred_messages(repaired_host(), monkeypatch) < 10

    async def test_a_stream_carries_many_times_its_window(self) -> None:
        async with connected(repaired_host(), repaired_host()) as hosts:
            stream = await hosts.stream()
            message = bytes(50_000)
            with trio.fail_after(DEADLINE_S):
                for _ in range(60):
                    await write_fully(stream, message)
                    assert await read_exactly(stream, len(message)) == message


async def _updates_of_a_hundred_messages(server: IHost, monkeypatch: pytest.MonkeyPatch) -> int:
    updates = 0
    async with connected(repaired_host(), server) as hosts:
        stream = await hosts.stream()
        take_window = YamuxStream.take_window

        def count(self: YamuxStream, increment: int) -> None:
            nonlocal updates
            updates += 1
            take_window(self, increment)

        monkeypatch.setattr(YamuxStream, "take_window", count)
        for _ in range(100):
            await stream.write(b"a vote")
            assert await stream.read(6) == b"a vote"
    return updates


class TestFrozenPeer:
    """[21]: a peer whose process stands still while the kernel keeps its connection open."""

    async def test_repaired_gives_it_up(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for name in ("PING_INTERVAL_S", "PING_TIMEOUT_S"):
            monkeypatch.setattr(f"bflnode.node.p2p.transport.yamux.{name}", 0.2)
        async with connected(repaired_host(), server := library_host()) as hosts:
            for connection in server.get_network().connections[hosts.client.get_id()]:
                connection.muxed_conn._nursery.cancel_scope.cancel()
            await eventually(lambda: not hosts.client.get_network().connections)

    async def test_a_peer_that_answers_pings_is_kept(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("bflnode.node.p2p.transport.yamux.PING_INTERVAL_S", 0.05)
        async with connected(repaired_host(), library_host()) as hosts:
            connection = hosts.client.get_network().connections[hosts.server.get_id()][0].muxed_conn
            assert isinstance(connection, YamuxConnection)
            await eventually(lambda: connection._pings > 5)
            assert await echo_works(hosts)


async def test_library_lets_two_hosts_listen_on_one_port() -> None:
    """[25]; that the repaired one refuses is tested in test_network."""
    async with running(library_host()) as first:
        second = library_host()
        async with second.run(info(first).addrs):
            assert info(second).addrs == info(first).addrs


async def test_an_endless_negotiation_line_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """[26]"""
    monkeypatch.setattr("bflnode.node.p2p.adapters.libp2p_repairs.NEGOTIATION_TIMEOUT_S", 2 * DEADLINE_S)
    async with connected(repaired_host(), repaired_host()) as hosts:
        connection = hosts.client.get_network().connections[hosts.server.get_id()][0]
        stream = await connection.new_stream()
        await stream.write(b"\x13/multistream/1.0.0\n" + b"\xff\xff\xff\xff\x0f" + b"x" * 2000)

        async def read_all() -> None:
            while True:
                await stream.read(100)

        with trio.fail_after(DEADLINE_S), pytest.raises(StreamError):
            await read_all()
        assert await echo_works(hosts)


class TestGossipAfterABrokenStream:
    """[27]"""

    async def test_a_peer_is_heard_again_after_our_gossip_stream_to_it_broke(self) -> None:
        async with pair() as (first, _, second, second_seen):
            await wait_for_mesh(first, TOPIC)
            await _break_gossip_stream(first, second)
            await first.publish(TOPIC, b"lost, perhaps")
            await wait_for_mesh(first, TOPIC)
            with trio.fail_after(DEADLINE_S):
                number = 0
                while not any(data.startswith(b"again") for _, _, data in second_seen.gossip):
                    await first.publish(TOPIC, b"again %d" % number)
                    number += 1
                    await trio.sleep(0.1)


async def _break_gossip_stream(network: Network, peer: Network) -> None:
    await network._pubsub.peers[ID.from_base58(peer.peer_id)].reset()


class TestSequenceNumbers:
    """[22]"""

    async def test_library_starts_at_the_second_and_ours_at_the_nanosecond(self) -> None:
        async with pair() as (first, _, second, _):
            assert second._pubsub.counter - first._pubsub.counter > 1000
        async with running(library_host()) as host:
            began_s = trio.current_time()
            numbers = {Pubsub(host, _library_gossip()).counter for _ in range(2)}
            assert max(numbers) - min(numbers) <= 1 + trio.current_time() - began_s


class TestServiceManager:
    """[2]: a task of a service that fails is logged, a loop is started again."""

    async def test_a_failing_task_ends_nothing_and_a_loop_goes_on(
        self, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
    ) -> None:
        monkeypatch.setattr("bflnode.node.p2p.adapters.libp2p_repairs.DAEMON_RESTART_S", 0.01)
        runs: list[str] = []

        async def fail(name: str) -> None:
            runs.append(name)
            raise RuntimeError(f"{name} failed")

        async with running(host := repaired_host()):
            host.swarm.manager.run_task(fail, "task")
            host.swarm.manager.run_daemon_task(fail, "loop")
            await eventually(lambda: runs.count("loop") >= 3)
        assert runs.count("task") == 1
        assert "task failed" in caplog.text

    @pytest.mark.parametrize("steps", range(5))
    async def test_a_task_that_arrives_during_the_stop_is_cancelled_or_refused(self, steps: int) -> None:
        manager = ServiceManager(repaired_host().swarm)

        async def arrive() -> None:
            for _ in range(steps):
                await trio.lowlevel.checkpoint()
            with suppress(SwarmException):
                manager.run_task(trio.sleep_forever)

        for _ in range(20):  # trio shuffles the tasks of each step
            async with trio.open_nursery() as nursery:
                nursery.start_soon(manager.run)
                await trio.testing.wait_all_tasks_blocked()
                manager.cancel()
                nursery.start_soon(arrive)
            assert not manager.is_running


async def test_a_gossip_message_with_a_forged_sender_is_not_delivered_and_ends_nothing() -> None:
    async with pair() as (attacker, _, victim, victim_seen):
        await wait_for_mesh(attacker, TOPIC)
        stream = await attacker._host.open_stream(
            attacker._swarm.live_connections(ID.from_base58(victim.peer_id))[0], [MESHSUB]
        )
        message = rpc_pb2.Message(data=b"x", topicIDs=[TOPIC], from_id=b"\xff", seqno=b"1", key=b"junk", signature=b"y")
        body = rpc_pb2.RPC(publish=[message]).SerializeToString()
        await stream.write(bytes([len(body)]) + body)
        await attacker.publish(TOPIC, b"honest")
        await victim_seen.until(lambda: bool(victim_seen.gossip))
        assert [data for _, _, data in victim_seen.gossip] == [b"honest"]


def _library_gossip() -> GossipSub:
    return GossipSub([PROTOCOL_ID_V11], 6, 4, 10, heartbeat_interval=1)
