"""An account's key that is at a signer: it is asked over a Unix socket, which may lead to another machine.

    config/account.key = one line of JSON: {"account": …, "hello": hex, "signer": the socket's path}

`hello` is the key's word that this home's peer id speaks for it, so that the node finds peers while its signer is away.
Everything here blocks until there is an answer or time is up: `asking` is for callers in a trio loop.
"""

import json
import socket
import threading
from pathlib import Path
from typing import Any, Self

from bflnode.consensus.codec.keys import account_text, is_signed, parse_account, signed_message
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, ChainId, Hash, Signature

from .signer_messages import (
    LENGTH,
    MAX_ANSWER_BYTES,
    VERSION,
    Answer,
    Outcome,
    Question,
    Request,
    SignerAwayError,
    SignerError,
    frame,
)

TIMEOUT_S = 5.0
"""For one answer: a signature waits for a disk, and for the way to another machine and back."""

NO_CHAIN = ChainId(bytes(32))
"""Where the question has nothing to do with a chain."""


class RemoteKey:
    """An account's key at a signer; threads may share it, and wait for each other.

    Attributes:
        account: whose key it is.
        path: the signer's socket.
    """

    def __init__(self, account: AccountId, path: Path, hello: Signature) -> None:
        self.account = account
        self.path = path
        self._hello = hello
        self._lock = threading.Lock()
        self._connection: socket.socket | None = None

    def __repr__(self) -> str:
        return f"RemoteKey({self.account.hex()[:12]}, {self.path})"

    def sign(self, kind: str, chain_id: ChainId, payload: bytes) -> Signature:
        """Have something signed.

        Raises:
            SignerAwayError: the signer doesn't answer.
            SignerError: it refuses, or has another key.
        """
        message = signed_message(kind, chain_id, payload)
        if kind == "hello" and is_signed(self.account, message, self._hello):
            return self._hello
        signature = Signature(self._ask(Question.SIGN, chain_id, kind, payload))
        if not is_signed(self.account, message, signature):
            raise SignerError(f"the signer at {self.path} does not hold the key of {account_text(self.account)}")
        if kind == "hello":
            self._hello = signature
        return signature

    def derive_salt(self, purpose: str, *parts: bytes) -> Hash:
        """A salt that nobody else can guess; raises as `sign`."""
        return Hash(self._ask(Question.DERIVE, NO_CHAIN, purpose, *parts))

    def open_sealed(self, sealed: bytes) -> bytes:
        """Have the key of a private network decrypted; raises as `sign`."""
        return self._ask(Question.OPEN, NO_CHAIN, "", sealed)

    def look(self) -> None:
        """Ask for nothing but an answer; raises as `sign`."""
        if self._ask(Question.ABOUT, NO_CHAIN, "") != self.account:
            raise SignerError(f"the signer at {self.path} does not hold the key of {account_text(self.account)}")

    def to_text(self) -> str:
        """The content of a key file that says where the key is."""
        content = {"account": account_text(self.account), "hello": self._hello.hex(), "signer": str(self.path)}
        return json.dumps(content, sort_keys=True) + "\n"

    @classmethod
    def from_text(cls, text: str) -> Self:
        """Read such a content.

        Raises:
            ValueError: it isn't one.
        """
        try:
            content: dict[str, Any] = json.loads(text)
            hello = bytes.fromhex(content["hello"])
            if len(hello) != 64:
                raise ValueError(f"a signature has 64 bytes, not {len(hello)}")
            return cls(parse_account(content["account"]), Path(content["signer"]), Signature(hello))
        except (KeyError, TypeError, AttributeError, RecursionError) as error:
            raise ValueError(f"{type(error).__name__}: {error}") from error

    # The connection

    def _ask(self, question: Question, chain_id: ChainId, name: str, *parts: bytes) -> bytes:
        request = frame(Request(VERSION, question, chain_id, name, parts))
        if not self._lock.acquire(timeout=TIMEOUT_S):
            raise self._away("an earlier request is still pending")
        try:
            answer = self._exchange(request)
        except (OSError, Rejection) as error:
            self._hang_up()
            raise self._away(getattr(error, "strerror", None) or str(error)) from error
        finally:
            self._lock.release()
        if answer.outcome is Outcome.REFUSED:
            raise SignerError(f"the signer at {self.path} refuses: {answer.content.decode('utf-8', 'replace')}")
        return answer.content

    def _exchange(self, request: bytes) -> Answer:
        """Send a request and read its answer. A signer that was started anew has closed the connection: once more."""
        if self._connection is not None:
            try:
                return self._send(self._connection, request)
            except BrokenPipeError, ConnectionResetError:
                self._hang_up()
        self._connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._connection.settimeout(TIMEOUT_S)
        self._connection.connect(str(self.path))
        return self._send(self._connection, request)

    def _send(self, connection: socket.socket, request: bytes) -> Answer:
        connection.sendall(request)
        (length,) = LENGTH.unpack(_read(connection, LENGTH.size))
        return Answer.from_bytes(_read(connection, min(length, MAX_ANSWER_BYTES + 1)), max_bytes=MAX_ANSWER_BYTES)

    def _hang_up(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None

    def _away(self, why: str) -> SignerAwayError:
        return SignerAwayError(
            f"the signer at {self.path} doesn't answer ({why}): start it with `bflnode signer start`, or restore the "
            "connection to its machine"
        )


def _read(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = connection.recv(size - len(data))
        if not part:
            raise ConnectionResetError("it closed the connection")
        data += part
    return data


def is_elsewhere(text: str) -> bool:
    """Whether the content of a key file says at which signer the key is."""
    return text.lstrip().startswith("{") and '"signer"' in text
