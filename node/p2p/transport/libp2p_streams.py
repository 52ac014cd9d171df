"""Reading and writing streams as the library gives them: whole pieces, in the library's own words where it fails."""

import logging

from libp2p.abc import INetStream
from libp2p.io.exceptions import MessageTooLarge
from libp2p.network.stream.exceptions import StreamEOF, StreamError
from libp2p.stream_muxer.exceptions import MuxedConnError, MuxedStreamEOF, MuxedStreamError

from .failures import LIBRARY_FAILURES, shielded
from .yamux import YamuxStream

logger = logging.getLogger(__name__)

CLOSE_TIMEOUT_S = 0.6
"""All connections close concurrently; the library sleeps 0.2 s in each for its streams to notice."""

MAX_PREFIX_BYTES = 5
"""Of a length in front of what is read: enough for 32 GB."""


def muxed(stream: INetStream) -> YamuxStream:
    """What carries a stream: the library's own layer takes a lock for each piece."""
    carrier = getattr(stream, "muxed_stream", stream)
    assert isinstance(carrier, YamuxStream)
    return carrier


def _library_error(error: Exception) -> StreamError:
    return StreamEOF(str(error)) if isinstance(error, MuxedStreamEOF) else StreamError(str(error))


async def write_fully(stream: INetStream, data: bytes, head: bytes = b"") -> None:
    """Write all of `head + data`, waiting for the reader [7]. One writer at a time."""
    try:  # a context manager would cost as much as a small write
        await muxed(stream).write(data, head)
    except (MuxedStreamError, MuxedConnError) as error:
        raise _library_error(error) from error


async def read_exactly(stream: INetStream, size: int) -> bytes:
    """Read exactly `size` bytes, however small the pieces [6].

    Raises:
        StreamEOF: the stream ended before the first byte.
        StreamError: the stream broke, or ended in the middle.
    """
    try:
        return await muxed(stream).read_exactly(size)
    except (MuxedStreamError, MuxedConnError) as error:
        raise _library_error(error) from error


async def read_prefixed(stream: INetStream, limit_bytes: int) -> bytes:
    """Read a length (LEB128) and that many bytes.

    Raises:
        MessageTooLarge: it announces more than the limit, of which nothing is read.
        StreamEOF, StreamError: as `read_exactly`.
    """
    size, carrier = 0, muxed(stream)
    try:
        for position in range(MAX_PREFIX_BYTES):
            byte = (await carrier.read_exactly(1))[0]
            size |= (byte & 0x7F) << 7 * position
            if byte < 0x80:
                break
        if size > limit_bytes:
            raise MessageTooLarge(f"{size} bytes are announced, at most {limit_bytes} are allowed")
        return await carrier.read_exactly(size) if size else b""
    except (MuxedStreamError, MuxedConnError) as error:
        raise _library_error(error) from error


async def reset_stream(stream: INetStream) -> None:
    """Reset a stream, also while being cancelled; never raises for a broken one."""
    with shielded(CLOSE_TIMEOUT_S):
        try:
            await stream.reset()
        except LIBRARY_FAILURES as failure:
            logger.debug("reset of a stream failed: %r", failure)
