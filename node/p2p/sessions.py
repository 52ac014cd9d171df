"""Who is connected, and what runs as long: a session lasts from a peer's first connection to the end of its last.

What is sent in a session is in `streams`; who may have a connection is `network`'s business.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Protocol

import trio

from bflnode.consensus.codec.rejection import Rejection

from .transport.late_nursery import LateNursery
from .transport.streams import OpenStream, PeerId, PeerSession, Traffic, TransportError

logger = logging.getLogger(__name__)


class SessionHandlers(Protocol):
    """What the node does when peers come and go."""

    async def on_connected(self, peer: PeerId) -> None:
        """A connection is usable. May run as long as the connection lives: it is cancelled when the peer is gone."""

    async def on_disconnected(self, peer: PeerId) -> None:
        """The last connection to a peer has ended; follows `on_connected`, and precedes the next one.

        Not promised while the network itself is being left.
        """


class Sessions(Mapping[PeerId, PeerSession]):
    """The sessions that are open, by peer, the longest connected first.

    Args:
        handlers: told of each session, one after the other for the same peer.
        pushes: protocols of one-way messages.
        stream_opener: opens streams to a peer.
        traffic: counts what is sent.
        charge: counts a misdeed of a peer: (peer, what it was).
        nursery: in which sessions run.
    """

    def __init__(
        self,
        handlers: SessionHandlers,
        pushes: tuple[str, ...],
        stream_opener: Callable[[PeerId], OpenStream],
        traffic: Traffic,
        charge: Callable[[PeerId, str], None],
        nursery: trio.Nursery | LateNursery,
    ) -> None:
        self._handlers = handlers
        self._pushes = pushes
        self._stream_opener = stream_opener
        self._traffic = traffic
        self._charge = charge
        self._nursery = nursery
        self._open: dict[PeerId, PeerSession] = {}
        self._last: dict[PeerId, PeerSession] = {}

    def __getitem__(self, peer: PeerId) -> PeerSession:
        return self._open[peer]

    def __iter__(self) -> Iterator[PeerId]:
        return iter(self._open)

    def __len__(self) -> int:
        return len(self._open)

    def begin(self, peer: PeerId, dialled: str | None) -> None:
        """Begin the session with a peer that has none.

        Args:
            peer: who is connected.
            dialled: the address at which it was dialled; None where it came by itself.
        """
        session = PeerSession(peer, self._pushes, self._stream_opener(peer), self._traffic)
        session.dialled = dialled
        previous = self._last.get(peer)
        self._open[peer] = self._last[peer] = session
        self._nursery.start_soon(self._run, session, previous)

    def end(self, peer: PeerId) -> None:
        """End the session with a peer, if there is one."""
        session = self._open.pop(peer, None)
        if session is not None:
            session.ended.set()

    async def _run(self, session: PeerSession, previous: PeerSession | None) -> None:
        peer = session.peer
        if previous is not None:
            await previous.finished.wait()
        async with trio.open_nursery() as nursery:
            for protocol in self._pushes:
                nursery.start_soon(session.write_pushes, protocol)
            for pipeline in session.pipelines:
                nursery.start_soon(pipeline.run)
            nursery.start_soon(self._guarded, self._handlers.on_connected, peer)
            await session.ended.wait()
            nursery.cancel_scope.cancel()
        await self._guarded(self._handlers.on_disconnected, peer)
        session.finished.set()
        if self._last.get(peer) is session:
            del self._last[peer]

    async def _guarded(self, handler: Callable[[PeerId], Awaitable[None]], peer: PeerId) -> None:
        try:
            await handler(peer)
        except Rejection as rejection:
            self._charge(peer, str(rejection))
        except TransportError as error:
            logger.info("%s: %s", peer, error)
        except Exception:  # the daemon's edge: a bug of ours must not end the node
            logger.exception("a connection handler failed for %s", peer)
