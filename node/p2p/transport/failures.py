"""What goes wrong beneath: what trio and libp2p raise, the cause inside of it, and time to tidy up in spite of it."""

import trio
from libp2p.exceptions import BaseLibp2pError
from libp2p.stream_muxer.exceptions import MuxedConnUnavailable

LIBRARY_FAILURES = (BaseLibp2pError, trio.BrokenResourceError, trio.ClosedResourceError, MuxedConnUnavailable)
"""What an operation on a stream or connection raises when the other side or the wire fails."""


def shielded(timeout_s: float) -> trio.CancelScope:
    """A scope that outer cancellation can't reach, for at most that long."""
    return trio.CancelScope(deadline=trio.current_time() + timeout_s, shield=True)


def root_cause(error: BaseException) -> str:
    """What happened first, in words."""
    while error.__cause__ is not None or isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__ or error
    return str(error) or type(error).__name__
