"""Which protocol a stream speaks: multistream-select, with one message each way where the first choice fits.

    opener  -> /multistream/1.0.0, /a/1           a line has its length in front and its end behind
    server  -> /multistream/1.0.0, /a/1           or "na", and the next choice's turn

The negotiation before, of Noise and yamux, is the library's.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeVar

from libp2p.abc import INetStream
from libp2p.io.exceptions import MessageTooLarge
from libp2p.network.stream.exceptions import StreamError
from libp2p.utils.varint import encode_varint_prefixed

from bflnode.node.p2p.transport.libp2p_streams import muxed, read_prefixed, write_fully

MULTISTREAM = "/multistream/1.0.0"
REFUSED = "na"
LIST = "ls"

MAX_PROTOCOL_LINE = 1024
"""Protocol ids are below 64; the library reads a line of any length [26]."""

Handler = TypeVar("Handler")


class NegotiationError(StreamError):
    """The peer doesn't negotiate as it should."""


class NoCommonProtocolError(StreamError):
    """The peer speaks none of the protocols."""


async def choose(stream: INetStream, protocols: Sequence[str]) -> str:
    """Ask the peer for one of the protocols, the first that it speaks.

    Raises:
        NoCommonProtocolError: it speaks none.
        StreamError: the stream broke, or it sends something else.
    """
    await write_fully(stream, _lines((MULTISTREAM, protocols[0])))
    if await _read_line(stream) != MULTISTREAM:
        raise NegotiationError("the peer doesn't speak multistream-select")
    for number, protocol in enumerate(protocols):
        if number:
            await write_fully(stream, _lines((protocol,)))
        answer = await _read_line(stream)
        if answer == protocol:
            return protocol
        if answer != REFUSED:
            raise NegotiationError("the peer's negotiation is malformed")
    raise NoCommonProtocolError(f"the peer speaks none of {', '.join(protocols)}")


async def serve(stream: INetStream, handlers: Mapping[str, Handler]) -> tuple[str, Handler]:
    """Agree on what the peer asks for; gives the protocol and its handler.

    Raises:
        StreamError: the stream ended or broke, or the peer sends something else.
    """
    if await _read_line(stream) != MULTISTREAM:
        raise NegotiationError("the peer doesn't speak multistream-select")
    answers = [MULTISTREAM]
    while True:
        if not muxed(stream).unread:
            await write_fully(stream, _lines(answers))
            answers = []
        wanted = await _read_line(stream)
        if wanted in handlers:
            await write_fully(stream, _lines([*answers, wanted]))
            return wanted, handlers[wanted]
        answers.append("\n".join(handlers) + "\n" if wanted == LIST else REFUSED)


def _lines(texts: Iterable[str]) -> bytes:
    return b"".join(encode_varint_prefixed(f"{text}\n".encode()) for text in texts)


async def _read_line(stream: INetStream) -> str:
    try:
        line = await read_prefixed(stream, MAX_PROTOCOL_LINE)
    except MessageTooLarge as error:
        raise NegotiationError("a line of the peer's negotiation is too long") from error
    if line[-1:] != b"\n":
        raise NegotiationError("a line of the peer's negotiation doesn't end")
    return line[:-1].decode("utf-8", "replace")
