"""A decision whose command ended without showing the outcome, so that repeating the command does not apply it twice.

A draft has the chain's height and decision number, and may have the members' stakes and keys. So it is found again by
the command's arguments. Its file is in `data/unconfirmed/`.
"""

import json
import os
from collections.abc import Mapping
from itertools import count
from typing import Any

from bflnode.consensus.chain.transaction import Decide
from bflnode.consensus.codec.record_json import format_record
from bflnode.consensus.codec.types import ChainId
from bflnode.node.api.decision_types import Decision, Decisions
from bflnode.node.chain.decision_file import DecisionFile, read_decision
from bflnode.node.chain.unconfirmed import payment_file
from bflnode.node.config.home import Home
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

from .review import applied_as, described, next_steps
from .sent import APPLIED, SentDecisions, sent_key


class UnconfirmedDraft:
    """The draft that these arguments, without any default, have sent last. With `is_new`, a further one."""

    def __init__(self, home: Home, chain: Decisions, arguments: Mapping[str, Any], *, is_new: bool = False) -> None:
        self._home, self._chain, self._sent = home, chain, SentDecisions(home)
        self._path = first = payment_file(
            home, chain["chain_id"], Decide, json.dumps(arguments, sort_keys=True).encode()
        )
        for number in count(1):
            following = first.with_suffix(f".{number}")
            if not is_present(self._path if is_new else following):
                break
            self._path = following
        self._sent_ms: int | None = None

    def earlier(self) -> DecisionFile | None:
        """Its latest version, if that is pending or applied."""
        if not is_present(self._path):
            return None
        file = read_decision([self._path], ChainId(bytes.fromhex(self._chain["chain_id"])))
        sent = self._sent.get(sent_key(file))
        file = file if sent is None else sent.file
        applied = self._applied(file)
        if applied is None and (sent is None or not sent.is_listed):
            return None
        with disk_errors(self._path, "reading an unconfirmed decision"):
            stored_ms = self._path.stat().st_mtime_ns // 1_000_000
        self._sent_ms = min(stored_ms, applied["time_ms"]) if applied else stored_ms  # a copied home has newer files
        return file

    @property
    def resumption(self) -> dict[str, Any]:
        """The keys of the command's answer that say whether `earlier` has found a draft, and when that was sent."""
        return {"is_resumed": False} if self._sent_ms is None else {"is_resumed": True, "sent_ms": self._sent_ms}

    def outcome(self, file: DecisionFile) -> dict[str, Any] | None:
        """The command's answer for that version; None while it is pending."""
        if (one := self._applied(file)) is None:
            return None
        block = {"id": one["transaction"], "number": one["number"], "height": one["height"], "trust": one["trust"]}
        steps = [*next_steps(self._home, file)]
        return described(file) | block | self.resumption | {"status": "included", "effects": [], "next_steps": steps}

    def _applied(self, file: DecisionFile) -> Decision | None:
        """Another draft may have done this one's work, and has then given it its number."""
        sent, number = self._sent.get(sent_key(file)), file.decision.number
        is_done = sent is not None and sent.ending == APPLIED
        alike = (one for one in self._chain["decisions"] if is_done and one["number"] == number)
        return applied_as(self._chain, file) or next(alike, None)

    def store(self, file: DecisionFile) -> None:
        """Keep a draft before it is sent."""
        with disk_errors(self._path, "recording the decision"):
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_durably(self._path, format_record(file).encode())
            if self._sent_ms is not None:
                os.utime(self._path, ns=(self._sent_ms * 1_000_000, self._sent_ms * 1_000_000))

    def clear(self) -> None:
        """Forget the draft, whose outcome the user now knows."""
        with disk_errors(self._path, "recording the decision"):
            self._path.unlink(missing_ok=True)
