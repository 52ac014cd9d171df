"""The tasks of earlier chains that a continued genesis carries beyond the size limit of its canonical form.

    Genesis.past = frame(accounts, concatenated) frame(PackedTask) frame(PackedTask) ...
    frame(x)     = the length of x in 4 bytes, big-endian, then x
    client       = the account's index in 4 bytes, then a canonical PackedClient

The chain id commits to these bytes by their hash, so proofs and handshakes need not carry them. A reader decodes only
the clients that it asks for: five years of 200 sites have 365,000.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated

from bflnode.consensus.codec.encoding import MAX_ITEMS
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, AtMost, Hash, Unsigned

from .genesis import MAX_GENESIS_BYTES, Genesis, GenesisError, PastClient, PastTask, past_hash
from .specification import TaskSpecification
from .terms import Terms

NUMBER_BYTES = 4
ACCOUNT_BYTES = 32


@dataclass(frozen=True, slots=True)
class PackedClient(Record):
    """A `PastClient` without its account."""

    samples: Unsigned
    data_commitment: Hash
    revealed: Annotated[bytes, AtMost(MAX_GENESIS_BYTES)]
    is_summed: bool


@dataclass(frozen=True, slots=True)
class PackedTask(Record):
    """A `PastTask` that names its clients and its cohort by their indices among the accounts."""

    id: Hash
    specification: TaskSpecification
    terms: Terms | None
    requester: AccountId
    clients: Annotated[tuple[Annotated[bytes, AtMost(MAX_GENESIS_BYTES)], ...], AtMost(MAX_ITEMS)]
    cohort: Annotated[tuple[Unsigned, ...], AtMost(MAX_ITEMS)]


def with_past_tasks(genesis: Genesis, tasks: Sequence[PastTask]) -> Genesis:
    """The genesis with these tasks: listed in `past_tasks` if they fit, otherwise all but the first in `past`."""
    bare = replace(genesis, past_tasks=(), past_hash=None, past=b"")
    if len(tasks) <= MAX_ITEMS and sum(len(task.clients) for task in tasks) * 2 * ACCOUNT_BYTES <= MAX_GENESIS_BYTES:
        listed = replace(bare, past_tasks=tuple(tasks))
        if len(listed.to_bytes()) <= MAX_GENESIS_BYTES:
            return listed
    past = _pack(tasks[1:])
    return replace(bare, past_tasks=tuple(tasks[:1]), past_hash=past_hash(past), past=past)


def all_past_tasks(genesis: Genesis) -> Iterator[PastTask]:
    """The tasks of the chains that a genesis continues, oldest first. Raises `GenesisError` if they are malformed."""
    yield from genesis.past_tasks
    yield from _unpack(genesis.past, None)


def past_tasks_of(genesis: Genesis, keys: Collection[AccountId]) -> tuple[PastTask, ...]:
    """Like `all_past_tasks`, but clients with other keys may be left out."""
    return genesis.past_tasks + (_unpacked_for(genesis.past, frozenset(keys)) if genesis.past else ())


@lru_cache(maxsize=4)
def _unpacked_for(past: bytes, keys: frozenset[AccountId]) -> tuple[PastTask, ...]:
    return tuple(_unpack(past, keys))


def _pack(tasks: Sequence[PastTask]) -> bytes:
    named = {one for task in tasks for one in (*task.cohort, *(client.account for client in task.clients))}
    indices = {account: index for index, account in enumerate(sorted(named))}
    frames = [b"".join(indices)]
    for task in tasks:
        clients = tuple(
            indices[one.account].to_bytes(NUMBER_BYTES)
            + PackedClient(one.samples, one.data_commitment, one.revealed, one.is_summed).to_bytes()
            for one in task.clients
        )
        cohort = tuple(indices[account] for account in task.cohort)
        frames.append(PackedTask(task.id, task.specification, task.terms, task.requester, clients, cohort).to_bytes())
    return b"".join(len(frame).to_bytes(NUMBER_BYTES) + frame for frame in frames)


def _unpack(past: bytes, keys: frozenset[AccountId] | None) -> Iterator[PastTask]:
    frames = _frames(past)
    table = next(frames, b"")
    accounts = [AccountId(table[at : at + ACCOUNT_BYTES]) for at in range(0, len(table), ACCOUNT_BYTES)]
    wanted = {at.to_bytes(NUMBER_BYTES): one for at, one in enumerate(accounts) if keys is None or one in keys}
    try:
        for frame in frames:
            task = PackedTask.from_bytes(frame, max_bytes=len(frame))
            own = (packed for packed in task.clients if packed[:NUMBER_BYTES] in wanted)
            clients = tuple(_client(wanted[packed[:NUMBER_BYTES]], packed[NUMBER_BYTES:]) for packed in own)
            cohort = tuple(accounts[index] for index in task.cohort)
            yield PastTask(task.id, task.specification, task.terms, task.requester, clients, cohort)
    except (Rejection, IndexError) as error:
        raise GenesisError(
            f"genesis.past: is malformed ({error}); make the file again with `bflnode found --continue`"
        ) from error


def _client(account: AccountId, data: bytes) -> PastClient:
    client = PackedClient.from_bytes(data, max_bytes=len(data))
    return PastClient(account, client.samples, client.data_commitment, client.revealed, client.is_summed)


def _frames(data: bytes) -> Iterator[bytes]:
    end = 0
    while end < len(data):
        start = end + NUMBER_BYTES
        end = start + int.from_bytes(data[end:start])
        yield data[start:end]
