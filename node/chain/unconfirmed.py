"""Payments whose command ended without a confirmation, so that repeating the command does not pay twice.

`data/unconfirmed/` has a file for each such payment, with its signed transactions in hexadecimal, one per line.
The hash in its name only keeps payments apart. A body may depend on defaults, so a repeated request finds its file by
the transactions in it.
"""

import fcntl
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO

from bflnode.consensus.chain.terms import BFLN_TERMS, NO_BLOB
from bflnode.consensus.chain.transaction import Body, Bond, TaskPublish, Transaction, Transfer, Unbond
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import ChainId
from bflnode.node.config.home import Home
from bflnode.storage.durable import matching_paths, sync_folder
from bflnode.storage.errors import disk_errors

PAYMENTS = (Transfer, Bond, Unbond, TaskPublish)
"""The transactions that move tokens each time; the chain itself refuses a repetition of the others."""

IsAttempt = Callable[[Transaction], bool]
"""Whether an unconfirmed transaction was signed for the present request."""


class Attempts:
    """The transactions that were signed for one payment. Without a file, nothing is remembered."""

    def __init__(self, file: BinaryIO | None = None) -> None:
        self._file = file
        self.earlier: list[Transaction] = _transactions(file.read()) if file else []

    def add(self, transaction: Transaction) -> None:
        """Store a transaction before it is sent."""
        if self._file is not None:
            with disk_errors(Path(self._file.name), "recording the payment"):
                self._file.write(b"\n" + transaction.encoded.hex().encode())
                self._file.flush()
                os.fsync(self._file.fileno())
                sync_folder(Path(self._file.name).parent)

    def clear(self) -> None:
        """Forget the payment, whose outcome the user now knows."""
        if self._file is not None:
            self._file.truncate(0)  # for a command that has opened the file already
            Path(self._file.name).unlink(missing_ok=True)


@contextmanager
def attempts_at(
    home: Home, chain_id: str, body: Body, is_attempt: IsAttempt | None = None, *, is_new: bool = False
) -> Iterator[Attempts]:
    """The unconfirmed attempts at a payment, by default those with this body.

    An equal command that is still running makes a separate payment. So does `is_new`, which leaves equal payments
    unconfirmed. Of several such payments, the latest is resumed first.
    """
    if not isinstance(body, PAYMENTS):
        yield Attempts()
        return
    matches = is_attempt or partial(has_body, body)
    if is_new:
        path = payment_file(home, chain_id, type(body), secrets.token_bytes())
    else:
        stored = sorted(_stored(home, chain_id), key=lambda one: (one[1].nonce, one[1].valid_until_ms), reverse=True)
        earlier = (path for path, transaction in stored if matches(transaction))
        path = next(earlier, payment_file(home, chain_id, type(body), body.to_bytes()))
    with disk_errors(path, "recording the payment"):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = path.open("a+b")
    with file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            file.seek(0)
            attempts = Attempts(file)
        except BlockingIOError:
            attempts = Attempts()
        attempts.earlier = list(filter(matches, attempts.earlier))
        yield attempts


def has_body(body: Body, transaction: Transaction) -> bool:
    """Whether a transaction has this body, apart from a validation set, which each draft seals with a new key."""
    return _without_seal(transaction.body) == _without_seal(body)


def _without_seal(body: Body) -> Body:
    if not isinstance(body, TaskPublish):
        return body
    return TaskPublish(replace(body.specification, validation_set=NO_BLOB), replace(body.terms, seal=BFLN_TERMS.seal))


def unconfirmed_payments(home: Home, chain_id: str) -> list[Transaction]:
    """The payments that the home's account has sent to this chain without learning their outcome."""
    return [transaction for _, transaction in _stored(home, chain_id)]


def payment_file(home: Home, chain_id: str, kind: type[Body], content: bytes) -> Path:
    """The file for a payment of this kind, which `content` tells from others."""
    name = tagged_hash("unconfirmed", bytes.fromhex(chain_id), home.load_account(), content).hex()
    return _folder(home) / f"{kind.__name__.lower()}-{name}"


def _folder(home: Home) -> Path:
    return home.root / "data" / "unconfirmed"


def _stored(home: Home, chain_id: str) -> Iterator[tuple[Path, Transaction]]:
    """The stored transactions with their files, except those signed by another key or for another chain."""
    for path in (path for kind in PAYMENTS for path in matching_paths(_folder(home), f"{kind.__name__.lower()}-*")):
        content = b""
        with disk_errors(path, "reading an unconfirmed payment"), suppress(FileNotFoundError):  # confirmed just now
            content = path.read_bytes()
        for transaction in _transactions(content):
            try:
                transaction.verify_signature(ChainId(bytes.fromhex(chain_id)))
            except Rejection:
                continue
            if transaction.sender == home.load_account():
                yield path, transaction


def _transactions(content: bytes) -> list[Transaction]:
    transactions = []
    for line in content.split():
        with suppress(ValueError, Rejection):  # cut off by a crash, and so never sent
            transactions.append(Transaction.from_bytes(bytes.fromhex(line.decode()), max_bytes=len(line)))
    return transactions
