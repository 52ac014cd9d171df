"""The signer's process: a Unix socket on which it answers nodes, one question at a time.

The socket is for one user: the signer's own, or the one to whom systemd gave it. Another machine reaches it through a
socket that OpenSSH forwards.
"""

import logging
import os
import shlex
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.home import Home, HomeError, read_secret_key
from bflnode.node.keys.signer_messages import LENGTH, MAX_REQUEST_BYTES, Answer, Outcome, frame
from bflnode.node.support.private_files import make_private_folder
from bflnode.node.support.stop_signals import stop_signals
from bflnode.storage.durable import is_present
from bflnode.storage.home_lock import HomeLock
from bflnode.storage.signer_wal import SignerWal

from .permissions import Permissions
from .policy import SigningPolicy

_log = logging.getLogger(__name__)

MAX_CONNECTIONS = 16
"""A node keeps one; commands have one for as long as they run."""

FIRST_PASSED_DESCRIPTOR = 3
"""Where systemd puts the first socket that it opened for a service (sd_listen_fds)."""

CREDENTIALS = struct.Struct("3i")
"""Process, user and group on the other side of a Unix socket, as Linux says them."""


def socket_path(home: Home) -> Path:
    """Where a signer listens that opens its socket itself."""
    return home.run.absolute() / "signer.sock"


def permissions(home: Home) -> Permissions:
    """What a person lets this signer do; raises HomeError where there is none."""
    _require_signer(home)
    return Permissions(home.root / "config" / "allowed.json")


def _require_signer(home: Home) -> Genesis:
    """The genesis in a signer's home; raises HomeError if it is none."""
    if not home.genesis_file.is_file():
        raise HomeError(f"{home.root} is not the home of a signer: make one with `bflnode signer init --from HOME`")
    if is_present(home.peer_key_file):
        raise HomeError(
            f"{home.root} is a node's home: `bflnode signer init --from {shlex.quote(str(home.root))}` moves its key"
        )
    return home.load_genesis()


def begin_log(home: Home, height: int) -> None:
    """Begin a signer's log, or go on with it, so that nothing is signed up to a height.

    Raises:
        HomeError: this is no signer's home.
        StorageError: the disk is at fault, or the signer runs.
    """
    genesis, key = _require_signer(home), read_secret_key(home.account_key_file)
    with SignerWal(home.signer_wal, key, genesis.chain_id) as wal:
        wal.abstain(height)


async def run_signer(home: Home) -> None:
    """Answer until SIGINT, SIGTERM or SIGHUP.

    Raises:
        HomeError: this is no signer's home, or its log is lost.
        StorageError: the disk is at fault, or another process signs here.
    """
    genesis, key = _require_signer(home), read_secret_key(home.account_key_file)
    with HomeLock(home.root), SignerWal(home.signer_wal, key, genesis.chain_id) as wal:
        if wal.is_new:
            raise HomeError(
                f"{home.signer_wal} is missing, so this key's signing history is lost: look up the network's height "
                "(`bflnode status`), and run `bflnode signer begin HEIGHT` with the next one"
            )
        guard = SigningPolicy(key, genesis.chain_id, wal, permissions(home).allows)
        with trio.open_signal_receiver(*stop_signals()) as signals, _listening(home) as listening:
            async with trio.open_nursery() as nursery:
                service = Service(guard, _owner(listening))
                nursery.start_soon(trio.serve_listeners, service.serve, [trio.SocketListener(listening)])
                _log.info("signing for %s at %s", account_text(key.account), listening.getsockname())
                async for number in signals:
                    _log.info("%s: stopping", signal.Signals(number).name)
                    break
                nursery.cancel_scope.cancel()


class Service:
    """Answers the connections of one user."""

    def __init__(self, guard: SigningPolicy, user: int) -> None:
        self._guard = guard
        self._user = user
        self._connections = 0

    async def serve(self, stream: trio.SocketStream) -> None:
        """Answer one connection until it ends, or breaks the protocol."""
        if self._connections >= MAX_CONNECTIONS:
            await stream.aclose()
            return
        self._connections += 1
        refusal = self._refusal(stream)
        try:
            while (request := await _receive(stream)) is not None:
                # Not in a thread: the next one would have to wait for the log anyway.
                await stream.send_all(frame(refusal or self._guard.answer(request)))
        except trio.BrokenResourceError:
            _log.debug("a node disconnected")
        finally:
            self._connections -= 1
            await stream.aclose()

    def _refusal(self, stream: trio.SocketStream) -> Answer | None:
        """What another user hears, where the system says who asks."""
        option = getattr(socket, "SO_PEERCRED", None)
        if option is None:
            return None
        _, user, _ = CREDENTIALS.unpack(stream.socket.getsockopt(socket.SOL_SOCKET, option, CREDENTIALS.size))
        if user == self._user:
            return None
        why = f"it only serves user {self._user}, and this is user {user}"
        _log.warning("refused: %s", why)
        return Answer(Outcome.REFUSED, why.encode())


async def _receive(stream: trio.SocketStream) -> bytes | None:
    """The next request; None at the end of the connection, or where it announces too much."""
    head = await _exactly(stream, LENGTH.size)
    if head is None:
        return None
    (length,) = LENGTH.unpack(head)
    if length > MAX_REQUEST_BYTES:
        _log.warning("a request of %d bytes: closing the connection", length)
        return None
    return await _exactly(stream, length)


async def _exactly(stream: trio.SocketStream, size: int) -> bytes | None:
    data = bytearray()
    while len(data) < size:
        part = await stream.receive_some(size - len(data))
        if not part:
            return None
        data += part
    return bytes(data)


@contextmanager
def _listening(home: Home) -> Iterator[trio.socket.SocketType]:
    """The socket that systemd passed, or one of our own that only our user can open."""
    if os.environ.get("LISTEN_PID") == str(os.getpid()):
        with trio.socket.from_stdlib_socket(socket.socket(fileno=FIRST_PASSED_DESCRIPTOR)) as passed:
            yield passed
        return
    path = socket_path(home)
    make_private_folder(path.parent)
    path.unlink(missing_ok=True)  # the lock of the home is ours: whoever left it is dead
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as own:
        before = os.umask(0o177)
        try:
            own.bind(str(path))
        except OSError as error:
            raise HomeError(f"cannot listen at {path}: {error}: a shorter --home may help") from error
        finally:
            os.umask(before)
        own.listen(MAX_CONNECTIONS)
        try:
            yield trio.socket.from_stdlib_socket(own)
        finally:
            path.unlink(missing_ok=True)


def _owner(listening: trio.socket.SocketType) -> int:
    """Whose the socket is."""
    return Path(listening.getsockname()).stat().st_uid
