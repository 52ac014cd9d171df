"""Addresses at which peers were met, kept in a file: a node that restarts finds its network without being told again.

Two kinds: proven addresses, at which a peer of this chain answered when this node dialled, and hearsay, which peers
named. Hearsay never pushes out what is proven, and is bounded for each host and each peer that told it: a liar fills
its own share.

The book also has the address that each member's node last announced for itself, and whether its key is still valid.
"""

import logging
import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path

from .protection.bans import read_json, set_aside, write_json
from .transport.addresses import host_and_port, parse_address
from .transport.streams import PeerId, TransportError

_log = logging.getLogger(__name__)

MAX_PROVEN = 256
"""Peers whose proven address is kept, least recently met dropped first: more than a node is ever connected to."""

MAX_HEARSAY = 256
"""Peers known by hearsay, oldest dropped first."""

MAX_PER_HOST = 64
"""Of one host: a machine may run a whole testnet, and a liar may name one victim's host under many peer ids."""

MAX_PER_SOURCE = 64
"""Hearsay of one peer: two full messages."""

MAX_MEMBERS = 320
"""The clients of the largest task, and 64 validators. The node that was noted first is dropped first."""

MAX_ADDRESS_LENGTH = 256

PROVEN_FAILURES = 100
HEARSAY_FAILURES = 2
"""Failed dials in a row after which an address is dropped: a proven one may be of a machine that is off for days."""

MAX_FILE_BYTES = 512 * 1024
"""Twice 256 entries of 400 bytes, and the members with 750 bytes each."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A peer's address.

    Attributes:
        address: full multiaddr.
        met_ms: when the peer last answered there; 0 for hearsay.
        failures: failed dials in a row.
        source: the peer that named it; empty for a proven one.
    """

    address: str
    met_ms: int = 0
    failures: int = 0
    source: str = ""


class KeyStatus(StrEnum):
    """Whether a node's account key is still a member's."""

    CURRENT = "current"
    REMOVED = "removed"
    REPLACED = "replaced"


@dataclass(frozen=True, slots=True)
class MemberNode:
    """The node of an account on the chain.

    Attributes:
        account: in hexadecimal.
        address: the full multiaddr that it last announced; empty if it accepts no connections.
        first_address: the first one that it announced, if it has moved since.
    """

    account: str
    address: str
    first_address: str = ""
    status: KeyStatus = KeyStatus.CURRENT


class AddressBook:
    """The addresses of one node.

    Args:
        now_ms: the wall clock.
        path: where they are kept; None keeps them in memory only.
        landmark: a path that exists until the home is deleted; by default the folder of `path`.
    """

    def __init__(self, now_ms: Callable[[], int], path: Path | None = None, landmark: Path | None = None) -> None:
        self._now_ms = now_ms
        self._path = path
        landmark = landmark or (path and path.parent)
        self._landmark = landmark if landmark and landmark.exists() else None
        self._entries: dict[PeerId, Entry] = {}
        self._hosts: Counter[str] = Counter()
        self._sources: Counter[str] = Counter()
        for peer, entry in _read(path) if path is not None else ():
            self._put(peer, entry)
        self.members = {} if path is None else read_member_nodes(path)
        self._is_saved = True

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._entries

    @property
    def proven(self) -> int:
        """How many proven addresses there are."""
        return sum(entry.met_ms > 0 for entry in self._entries.values())

    def is_member(self, peer: PeerId) -> bool:
        """Whether a peer is known as the node of a current member."""
        return peer in self.members and not self.is_retired(peer)

    def is_retired(self, peer: PeerId) -> bool:
        """Whether a peer's key was removed or replaced."""
        return peer in self.members and self.members[peer].status is not KeyStatus.CURRENT

    def note_member(self, peer: PeerId, node: MemberNode) -> None:
        """Record a member's node. An account has one, so that a member cannot push the others out of the book."""
        before = self.members.get(peer)
        if node == before:
            return
        others = [
            (known, other)
            for known, other in self.members.items()
            if other.account != node.account or self.is_retired(known)
        ]
        self.members = dict([*others, (peer, node)][-MAX_MEMBERS:])
        self._is_saved = False
        if (entry := self._entries.get(peer)) is not None:
            is_outdated = before is not None and entry.address == before.address != node.address
            if is_outdated or self.is_retired(peer):
                self._drop(peer)

    def met(self, peer: PeerId, address: str) -> None:
        """A peer of this chain answered at an address that this node dialled."""
        if peer in self._entries:
            self._drop(peer)
        proven = [known for known, entry in self._entries.items() if entry.met_ms]
        if len(proven) >= MAX_PROVEN:
            self._drop(min(proven, key=lambda known: self._entries[known].met_ms))
        self._put(peer, Entry(address, max(1, self._now_ms())))

    def heard(self, address: str, source: PeerId) -> bool:
        """A peer named the address of another; whether it is taken."""
        try:
            peer = parse_address(address)[1]
            host = host_and_port(address)[0]
        except TransportError:
            return False
        if peer in self._entries or self.is_retired(peer) or len(address) > MAX_ADDRESS_LENGTH:
            return False
        if self._hosts[host] >= MAX_PER_HOST or self._sources[source] >= MAX_PER_SOURCE:
            return False
        hearsay = [known for known, entry in self._entries.items() if not entry.met_ms]
        if len(hearsay) >= MAX_HEARSAY:
            self._drop(hearsay[0])
        self._put(peer, Entry(address, source=source))
        return True

    def failed(self, peer: PeerId, address: str) -> None:
        """A dial of an address failed."""
        entry = self._entries.get(peer)
        if entry is None or entry.address != address:
            return
        if entry.failures + 1 >= (PROVEN_FAILURES if entry.met_ms else HEARSAY_FAILURES):
            self._drop(peer)
        else:
            self._put(peer, replace(entry, failures=entry.failures + 1))

    def sample(self, count: int) -> tuple[str, ...]:
        """Addresses to dial: those that failed least and were met last come first, drawn among equals."""
        entries = [*self._entries.values(), *self._announced()]
        random.shuffle(entries)
        entries.sort(key=lambda entry: (entry.failures, -entry.met_ms))
        return tuple(entry.address for entry in entries[:count])

    def _announced(self) -> Iterator[Entry]:
        """The members' own addresses, where the book has no other that works."""
        for peer, node in self.members.items():
            entry = self._entries.get(peer)
            is_needed = entry is None or (entry.failures > 0 and entry.address != node.address)
            if is_needed and node.address and self.is_member(peer):
                yield Entry(node.address, failures=HEARSAY_FAILURES)

    def proven_addresses(self, count: int) -> tuple[str, ...]:
        """Proven addresses drawn at random, to tell others."""
        proven = [entry.address for entry in self._entries.values() if entry.met_ms and not entry.failures]
        return tuple(random.sample(proven, min(count, len(proven))))

    def save(self) -> None:
        """Write the file if something changed; blocking. A full disk costs the memory of addresses, not the node."""
        if self._is_saved or self._path is None:
            return
        self._is_saved = True  # before writing: what is added meanwhile is written the next time
        content = {
            "peers": [asdict(entry) for entry in tuple(self._entries.values())],
            "members": {peer: asdict(node) for peer, node in self.members.items()},
        }
        try:
            if self._landmark is None or self._landmark.exists():  # a stopping node must not recreate a deleted home
                write_json(self._path, content)
        except OSError as error:
            self._is_saved = False
            _log.warning("the addresses of peers cannot be written to %s: %s", self._path, error)

    def _put(self, peer: PeerId, entry: Entry) -> None:
        if peer in self._entries:
            self._drop(peer)
        self._entries[peer] = entry
        self._hosts[host_and_port(entry.address)[0]] += 1
        self._sources[entry.source] += 1
        self._is_saved = False

    def _drop(self, peer: PeerId) -> None:
        entry = self._entries.pop(peer)
        for counter, key in ((self._hosts, host_and_port(entry.address)[0]), (self._sources, entry.source)):
            counter[key] -= 1
            if not counter[key]:
                del counter[key]
        self._is_saved = False


def read_member_nodes(path: Path) -> dict[PeerId, MemberNode]:
    """The members in an address book's file; none if it is missing, damaged, or from before version 0.6."""
    try:
        members = {}
        for peer, fields in (read_json(path, MAX_FILE_BYTES) or {}).get("members", {}).items():
            node = MemberNode(**{**fields, "status": KeyStatus(fields["status"])})
            bytes.fromhex(node.account)
            if node.address != "":
                parse_address(node.address)
                host_and_port(node.address)
            members[PeerId(peer)] = node
    except (OSError, ValueError, KeyError, TypeError, AttributeError, TransportError) as error:
        _log.warning("the members' addresses in %s cannot be read, and will be learnt again: %s", path, error)
        return {}
    return members


def _read(path: Path) -> Iterator[tuple[PeerId, Entry]]:
    try:
        content = read_json(path, MAX_FILE_BYTES)
        if content is None:
            return
        entries = [Entry(**entry) for entry in content["peers"][: MAX_PROVEN + MAX_HEARSAY]]
        for entry in entries:
            if [type(value) for value in asdict(entry).values()] != [str, int, int, str]:
                raise ValueError(f"{entry} is not a peer address")
        for entry in entries:
            host_and_port(entry.address)
        yield from [(parse_address(entry.address)[1], entry) for entry in entries]
    except (OSError, ValueError, KeyError, TypeError, TransportError) as error:
        set_aside(path, error)
