"""What a node asks a signer, and what it hears: over a Unix socket, one answer to each request.

    frame   = [u32 length][canonical bytes of a record]        big-endian
    request = [version, question, chain, name, parts]
    answer  = [outcome, content]

    question   name                                   parts                     content
    ABOUT      -                                      -                         the account
    SIGN       kind of message (`keys.signed_message`)  the payload             the signature
    DERIVE     purpose of the salt                    what it is derived from   the salt
    OPEN       -                                      what was sealed           the network's key

`signer.policy` decides which requests a signer grants.
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated

from bflnode.consensus.chain.transaction import MAX_AGGREGATE_BYTES
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import AtMost, Between, ChainId

VERSION = 1

LENGTH = struct.Struct(">I")

MAX_PART_BYTES = MAX_AGGREGATE_BYTES
"""The largest thing that an account signs."""

MAX_PARTS = 4

MAX_REQUEST_BYTES = MAX_PART_BYTES + 1024

MAX_ANSWER_BYTES = 4096
"""A refusal in words is the longest."""


class Question(IntEnum):
    """What can be asked."""

    ABOUT = 0
    SIGN = 1
    DERIVE = 2
    OPEN = 3


@dataclass(frozen=True, slots=True)
class Request(Record):
    """A question; see the module."""

    version: Annotated[int, Between(VERSION, VERSION)]
    question: Question
    chain_id: ChainId
    name: Annotated[str, AtMost(16)]
    parts: Annotated[tuple[Annotated[bytes, AtMost(MAX_PART_BYTES)], ...], AtMost(MAX_PARTS)]


class Outcome(IntEnum):
    """Whether a signer did what it was asked."""

    DONE = 0
    REFUSED = 1
    """The content says why, for a person."""


@dataclass(frozen=True, slots=True)
class Answer(Record):
    """What a signer says."""

    outcome: Outcome
    content: Annotated[bytes, AtMost(MAX_ANSWER_BYTES - 16)]


class SignerError(Exception):
    """A key at a signer can't be used; the message says where it is, why, and what to do."""


class SignerAwayError(SignerError):
    """The signer doesn't answer: it may later."""


def frame(record: Record) -> bytes:
    """A record as it travels."""
    data = record.to_bytes()
    return LENGTH.pack(len(data)) + data
