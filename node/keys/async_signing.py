"""Asking an account's key from a trio loop, which goes on meanwhile: a signer may take seconds, or be away."""

import logging
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from bflnode.consensus.codec.keys import AccountKey

from .remote_signer import RemoteKey
from .signer_messages import SignerError

_log = logging.getLogger(__name__)

Said = TypeVar("Said")

LOOK_S = 1.0
"""How often a signer is asked whether it is there: a validator without one is missing from the next commit."""

FIRST_PAUSE_S = 0.1
"""After that a signer that went away is looked for again, then after twice as long, up to `LOOK_S`: one that was killed
is back within moments."""


async def asked(question: Callable[[], Said]) -> Said:
    """What a key says to a question; cancelled, it isn't waited for."""
    return await trio.to_thread.run_sync(question, abandon_on_cancel=True)


class KeyWatch:
    """Looks whether a key can be asked.

    Attributes:
        problem: why it can't, and what to do; None while it can.
    """

    def __init__(self, key: AccountKey) -> None:
        self._key = key
        self.problem: str | None = None

    async def run(self, is_there: Callable[[], Awaitable[None]]) -> None:
        """Look until cancelled, at a key that is at a signer.

        Args:
            is_there: called each time that it answered.
        """
        if not isinstance(self._key, RemoteKey):
            return
        pause_s = LOOK_S
        while True:
            try:
                await asked(self._key.look)
            except SignerError as error:
                if self.problem is None:
                    _log.warning("%s; this node follows the chain without signing", error)
                pause_s = FIRST_PAUSE_S if self.problem is None else min(LOOK_S, 2 * pause_s)
                self.problem = str(error)
            else:
                if self.problem is not None:
                    _log.info("the signer at %s answers again", self._key.path)
                self.problem, pause_s = None, LOOK_S
                await is_there()
            await trio.sleep(pause_s)
