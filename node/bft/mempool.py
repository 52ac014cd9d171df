"""Transactions that wait for a block.

A transaction is judged on arrival, its signature first. One that can never be valid is refused with its reason; one
that is only early (a REVEAL that overtook the block that closes COMMIT) waits within bounds. After each block
everything that waits is judged again. How transactions travel is `bft.transaction_relay`'s business.

The limits of count and size apply separately to two lanes, users' transactions and nodes' duties, so that payments
never take the room of a round.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum

from bflnode.consensus.chain.transaction import (
    FREE_KINDS,
    OFFERED_KINDS,
    AggregateBody,
    Evidence,
    Kind,
    Slot,
    Transaction,
)
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, TransactionId

from .rejection_text import drop_message, timeout_message

_log = logging.getLogger(__name__)

USER_KINDS = frozenset({Kind.TRANSFER, Kind.BOND, Kind.UNBOND, Kind.TASK_PUBLISH, Kind.TASK_CANCEL, Kind.ADMIT})
"""The kinds that users send in any number. A node sends the others itself, often before a deadline."""

MAX_WAITING = 5_000
"""Transactions that wait in a lane at most: two and a half full blocks."""

MAX_EARLY = MAX_WAITING // 2
"""Of these, that are only early: some eighty accounts could fill all places with what never becomes valid, and the
rest of a network would wait outside. Of what is valid a sender has a few at a time, and blocks take them."""

MAX_PER_SENDER = 64
"""Transactions of one sender that wait in a lane at most: nobody fills the pool alone."""

MAX_BYTES_PER_SENDER = 512 * 1024
"""Bytes of one sender that wait in a lane at most: four of the largest AGGREGATE, and room for all else."""

MAX_WAIT_S = 120.0
"""What found its way into no block for this long is forgotten; its sender sends again what it still owes. One of
`OFFERED_KINDS`, which a person has handed in, waits as long as it may still count."""

MAX_OFFERED = 4
"""Of these, that wait at most: whoever has the approvals of an upgrade can sign any number of them."""

MAX_INCLUDED_KNOWN = 20_000
"""Transactions of blocks that are told from others without looking at them: ten full blocks, 2 MB of ids."""

MAX_JUDGED_WRONG = 64
"""Aggregators whose AGGREGATE of an attempt was judged in vain: few have their turn in one, and none twice."""

MAX_DROPS_KNOWN = 1_000
"""Dropped transactions whose reason is remembered; only watched transactions count."""

Check = Callable[[Transaction], None]
"""Judges a transaction, its signature first, on the current state; raises Rejection."""


class NoRoomError(Rejection):
    """A transaction was refused unseen because the pool has enough: nobody's fault, and nothing was spent on it."""


class Lane(Enum):
    """The classes of transactions that share no limit."""

    DUTIES = "duties"
    USERS = "users"

    @classmethod
    def of(cls, transaction: Transaction) -> "Lane":
        """The lane of a transaction."""
        return cls.USERS if transaction.kind in USER_KINDS else cls.DUTIES


def by_priority(transactions: Iterable[Transaction]) -> list[Transaction]:
    """The order in which to fill a block or a message: duties without a nonce first, and otherwise as given.

    A duty with a nonce keeps its place, or it could take the nonce of an earlier payment.
    """
    return sorted(transactions, key=lambda one: one.has_nonce or Lane.of(one) is Lane.USERS)


@dataclass(slots=True)
class _Waiting:
    """A transaction that waits.

    Attributes:
        is_ready: whether it is valid on the current state, and not only early.
        is_gossiped: whether it was gossiped already.
        is_watched: whether the reason is logged and remembered if it is dropped.
    """

    transaction: Transaction
    since_s: float
    is_ready: bool
    is_gossiped: bool = False
    is_watched: bool = False


@dataclass(slots=True)
class _Share:
    """The count and size of one sender's waiting transactions in a lane."""

    count: int = 0
    size_bytes: int = 0


class Mempool:
    """The waiting transactions in order of arrival.

    `objection` gives the reason why this node neither keeps nor proposes a transaction, even if it is valid; otherwise
    an empty text. Peers may not know that reason, so they are not blamed for sending one.
    """

    def __init__(
        self,
        check: Check,
        is_early: Callable[[Rejection], bool],
        clock: Callable[[], float],
        *,
        objection: Callable[[Transaction], str] = lambda _transaction: "",
    ) -> None:
        self._check = check
        self._objection = objection
        self._is_early = is_early
        self._clock = clock
        self._waiting: dict[TransactionId, _Waiting] = {}
        self._shares: dict[tuple[Lane, AccountId], _Share] = {}
        self._accused: set[AccountId] = set()
        self._aggregated: set[tuple[AccountId, Slot]] = set()
        self._turned_away: Counter[tuple[Lane, AccountId]] = Counter()
        self._judged_wrong: dict[tuple[AccountId, Slot], None] = {}
        self._included: dict[TransactionId, None] = {}
        self._dropped: dict[TransactionId, tuple[str, Reason | None]] = {}
        self._counts: Counter[Lane] = Counter()
        self._ready: Counter[Lane] = Counter()

    def __len__(self) -> int:
        return len(self._waiting)

    def __contains__(self, transaction: TransactionId) -> bool:
        return transaction in self._waiting

    def holds(self, transaction: Transaction) -> bool:
        """Whether exactly this waits here. Its id doesn't say so: a copy with a false signature has the same one."""
        known = self._waiting.get(transaction.id)
        return known is not None and known.transaction.signature == transaction.signature

    def was_included(self, transaction: TransactionId) -> bool:
        """Whether one of the last blocks has a transaction: who sends it still is late, no more."""
        return transaction in self._included

    def watch(self, transaction: TransactionId) -> None:
        """Log and remember the reason if this waiting transaction is dropped: a user has submitted it here."""
        if transaction in self._waiting:
            self._waiting[transaction].is_watched = True

    def drop_reason(self, transaction: TransactionId) -> str | None:
        """Why a watched transaction was dropped, with a next step; None if that is not known."""
        return self._dropped[transaction][0] if transaction in self._dropped else None

    def drop_code(self, transaction: TransactionId) -> Reason | None:
        """The rejection's code if a block made a watched transaction invalid; otherwise None."""
        return self._dropped[transaction][1] if transaction in self._dropped else None

    def add(self, transaction: Transaction) -> bool:
        """Take a transaction.

        Returns:
            Whether it is new.

        Raises:
            NoRoomError: there is no room for it or need of it, or this node objects to it.
            Rejection: it can never be valid.
        """
        if transaction.id in self._waiting:
            return False
        if fault := self._objection(transaction):
            raise NoRoomError(Reason.BARRED, fault=fault)
        lane = Lane.of(transaction)
        self._require_room(transaction, lane)
        is_ready = self._judge(transaction) is None
        early = self._counts[lane] - self._ready[lane]
        if not is_ready and early >= MAX_EARLY:
            self._turned_away[lane, transaction.sender] += 1
            raise NoRoomError(Reason.LIMIT, early=early)
        was_watched = self._dropped.pop(transaction.id, None) is not None
        self._waiting[transaction.id] = _Waiting(transaction, self._clock(), is_ready, is_watched=was_watched)
        if isinstance(transaction.body, Evidence):
            self._accused.add(transaction.body.offender)
        if isinstance(transaction.body, AggregateBody):
            self._aggregated.add((transaction.sender, transaction.body.slot))
        share = self._shares.setdefault((lane, transaction.sender), _Share())
        share.count += 1
        share.size_bytes += len(transaction.encoded)
        self._counts[lane] += 1
        self._ready[lane] += is_ready
        return True

    def drop_unwanted(self) -> None:
        """Drop the transactions to which an objection has arisen since their arrival."""
        for entry in list(self._waiting.values()):
            if fault := self._objection(entry.transaction):
                self._drop(entry, fault)

    def obstacle(self, transaction: Transaction) -> str | None:
        """Why a transaction that waits isn't valid yet; None where it only waits for a block."""
        rejection = self.rejection(transaction)
        return None if rejection is None else str(rejection)

    def rejection(self, transaction: Transaction) -> Rejection | None:
        """The `obstacle` with its code and values."""
        try:
            self._check(transaction)
        except Rejection as rejection:
            return rejection
        return None

    def candidates(self) -> tuple[Transaction, ...]:
        """Everything that waits, in order of arrival."""
        return tuple(entry.transaction for entry in self._waiting.values())

    def ready(self) -> tuple[Transaction, ...]:
        """The transactions that were valid when they were last checked."""
        return tuple(entry.transaction for entry in self._waiting.values() if entry.is_ready)

    def offered(self) -> tuple[Transaction, ...]:
        """What waits of `OFFERED_KINDS`."""
        return tuple(transaction for transaction in self.candidates() if transaction.kind in OFFERED_KINDS)

    def has_work(self) -> bool:
        """Whether something waits that was valid when it was last judged."""
        return self._ready.total() > 0

    def count_acts(self) -> int:
        """How many transactions without a fee wait that were valid when they were last judged: no payments."""
        return sum(entry.is_ready and entry.transaction.kind in FREE_KINDS for entry in self._waiting.values())

    def settle(self, included: Iterable[Transaction]) -> None:
        """Forget what a block included, and what its state has made invalid or too old."""
        for transaction in included:
            self._forget(transaction.id)
            self._included[transaction.id] = None
        for _ in range(len(self._included) - MAX_INCLUDED_KNOWN):
            del self._included[next(iter(self._included))]
        self._turned_away.clear()
        oldest_s = self._clock() - MAX_WAIT_S
        for entry in list(self._waiting.values()):
            try:
                obstacle = self._judge(entry.transaction)
            except Rejection as rejection:
                self._drop(entry, drop_message(rejection), rejection.reason)
                continue
            if entry.since_s < oldest_s and entry.transaction.kind not in OFFERED_KINDS:
                self._drop(entry, timeout_message(obstacle, MAX_WAIT_S))
            else:
                is_ready = obstacle is None
                self._ready[Lane.of(entry.transaction)] += is_ready - entry.is_ready
                entry.is_ready = is_ready

    def stale(self, age_s: float) -> tuple[Transaction, ...]:
        """What is valid, has waited for `age_s` and was not gossiped yet, in order of arrival."""
        latest_s = self._clock() - age_s
        return tuple(
            entry.transaction
            for entry in self._waiting.values()
            if entry.is_ready and not entry.is_gossiped and entry.since_s <= latest_s
        )

    def note_gossiped(self, transactions: Iterable[Transaction]) -> None:
        """These were gossiped: once is enough."""
        for transaction in transactions:
            if transaction.id in self._waiting:
                self._waiting[transaction.id].is_gossiped = True

    def _require_room(self, transaction: Transaction, lane: Lane) -> None:
        """Check the limits, and what needs no judgement any more.

        Of evidence against one account one is enough, and anybody could send it in many names. Of an aggregator one
        AGGREGATE is judged for each attempt, right or wrong: finding clusters may take a second.
        """
        body = transaction.body
        if isinstance(body, Evidence) and body.offender in self._accused:
            raise NoRoomError(Reason.DUPLICATE, offender=body.offender)
        if isinstance(body, AggregateBody):
            turn = (transaction.sender, body.slot)
            if turn in self._aggregated or turn in self._judged_wrong:
                raise NoRoomError(Reason.DUPLICATE, sender=transaction.sender)
        if transaction.kind in OFFERED_KINDS and len(self.offered()) >= MAX_OFFERED:
            raise NoRoomError(Reason.LIMIT, kind=transaction.kind.name)
        if self._counts[lane] >= MAX_WAITING:
            raise NoRoomError(Reason.LIMIT, waiting=self._counts[lane])
        share = self._shares.get((lane, transaction.sender), _Share())
        if share.count + self._turned_away[lane, transaction.sender] >= MAX_PER_SENDER:
            raise NoRoomError(Reason.LIMIT, sender=transaction.sender, waiting=share.count)
        if share.size_bytes + len(transaction.encoded) > MAX_BYTES_PER_SENDER:
            raise NoRoomError(Reason.LIMIT, sender=transaction.sender, waiting_bytes=share.size_bytes)

    def _judge(self, transaction: Transaction) -> Rejection | None:
        """None for a valid transaction, the obstacle for an early one; raises Rejection where it is neither."""
        try:
            self._check(transaction)
        except Rejection as rejection:
            if rejection.reason is Reason.WRONG_OUTPUTS and isinstance(transaction.body, AggregateBody):
                self._remember_wrong(transaction.sender, transaction.body.slot)
            if not self._is_early(rejection):
                raise
            return rejection
        return None

    def _remember_wrong(self, aggregator: AccountId, slot: Slot) -> None:
        """Judge no further AGGREGATE of an aggregator for an attempt: see `_require_room`."""
        self._judged_wrong[aggregator, slot] = None
        if len(self._judged_wrong) > MAX_JUDGED_WRONG:
            del self._judged_wrong[next(iter(self._judged_wrong))]

    def _drop(self, entry: _Waiting, reason: str, code: Reason | None = None) -> None:
        transaction = entry.transaction
        self._forget(transaction.id)
        if entry.is_watched:
            _log.warning("transaction %s (%s) was dropped: %s", transaction.id.hex(), transaction.kind.name, reason)
            self._dropped[transaction.id] = reason, code
            if len(self._dropped) > MAX_DROPS_KNOWN:
                del self._dropped[next(iter(self._dropped))]

    def _forget(self, identifier: TransactionId) -> None:
        entry = self._waiting.pop(identifier, None)
        if entry is None:
            return
        lane = Lane.of(entry.transaction)
        self._counts[lane] -= 1
        self._ready[lane] -= entry.is_ready
        if isinstance(entry.transaction.body, Evidence):
            self._accused.discard(entry.transaction.body.offender)
        if isinstance(entry.transaction.body, AggregateBody):
            self._aggregated.discard((entry.transaction.sender, entry.transaction.body.slot))
        share = self._shares[lane, entry.transaction.sender]
        share.count -= 1
        share.size_bytes -= len(entry.transaction.encoded)
        if not share.count:
            del self._shares[lane, entry.transaction.sender]
