"""The graph of the members' connections, and the members whose outage would halt the chain.

Members relay consensus messages, so blocks are made while one connected component holds a quorum of the stake.
"""

from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, field

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.types import AccountId

Links = Mapping[AccountId, set[AccountId]]
"""Each node's neighbours; symmetric."""


@dataclass(frozen=True, slots=True)
class Report:
    """One member's peers at a time of this node's monotonic clock."""

    at_s: float
    peers: frozenset[AccountId]
    version: str = ""


@dataclass(frozen=True, slots=True)
class Topology:
    """The members that a node reaches, itself included.

    Attributes:
        unreported: the members without a report. Two of them may have a connection that `links` lacks.
    """

    links: Links = field(default_factory=dict)
    unreported: frozenset[AccountId] = frozenset()


@dataclass(frozen=True, slots=True)
class OutageRisk:
    """The single points of failure; none are listed without a quorum.

    Attributes:
        has_quorum: whether the reachable validators that vote hold more than two thirds of the stake.
        by_power: validators without whose stake there is no quorum.
        by_relaying: cut vertices, without which no connected component has a quorum.
        uncertain: members that are such cut vertices unless unreported connections exist.
    """

    has_quorum: bool
    by_power: tuple[AccountId, ...] = ()
    by_relaying: tuple[AccountId, ...] = ()
    uncertain: tuple[AccountId, ...] = ()


def topology_of(own: AccountId, reports: Mapping[AccountId, Report], lost_s: Mapping[AccountId, float]) -> Topology:
    """Combine reports, one of them `own`'s. Where a link's two ends disagree, the newer report holds.

    Args:
        own: this node's account.
        reports: the latest of each member.
        lost_s: when former peers of this node disconnected. Older reports do not show that those still run.
    """
    links: dict[AccountId, set[AccountId]] = {own: set()}
    reporters = [own]  # only those that are reached: a departed member's last report must not keep it online
    while reporters:
        account = reporters.pop()
        report = reports[account]
        for peer in report.peers - {account}:
            other = reports.get(peer)
            is_denied = other is not None and other.at_s >= report.at_s and account not in other.peers
            is_outdated = any(end in lost_s and report.at_s < lost_s[end] for end in (account, peer))
            if is_denied or is_outdated:
                continue
            if peer not in links and other is not None:
                reporters.append(peer)
            links[account].add(peer)
            links.setdefault(peer, set()).add(account)
    return Topology(links, frozenset(links.keys() - reports.keys()))


def reachable(topology: Topology, start: AccountId, through: Set[AccountId]) -> set[AccountId]:
    """The members that `start` reaches by connections among `through` alone, itself included."""
    if start not in topology.links:
        return {start}
    return set[AccountId]().union(*_spread(topology.links, start, {start, *through}))


def outage_risk(topology: Topology, validators: ValidatorSet, away: frozenset[AccountId] = frozenset()) -> OutageRisk:
    """Try the outage of each member in turn. Validators that are `away` relay, but do not vote."""
    known, unreported = topology.links, topology.unreported
    voting = {account for account in validators.accounts if account in known and account not in away}
    stake = validators.weight_of(voting)
    if not validators.is_quorum(stake):
        return OutageRisk(has_quorum=False)
    possible = {account: peers | unreported if account in unreported else peers for account, peers in known.items()}
    by_power, by_relaying, uncertain = [], [], []
    for account in sorted(known):
        if account in voting and not validators.is_quorum(stake - validators.stake_of(account)):
            by_power.append(account)
        elif not _has_quorum_without(account, possible, voting, validators):
            by_relaying.append(account)
        elif unreported and not _has_quorum_without(account, known, voting, validators):
            uncertain.append(account)
    return OutageRisk(True, tuple(by_power), tuple(by_relaying), tuple(uncertain))


def _has_quorum_without(stopped: AccountId, links: Links, voting: set[AccountId], validators: ValidatorSet) -> bool:
    unvisited = links.keys() - {stopped}
    while starts := voting & unvisited:
        stake = 0
        for found in _spread(links, min(starts), unvisited):
            stake += validators.weight_of(found & voting)
            if validators.is_quorum(stake):
                return True
    return False


def _spread(links: Links, start: AccountId, unvisited: set[AccountId]) -> Iterator[set[AccountId]]:
    """Yield the connected component of `start` within `unvisited` in batches, and remove each batch from that set."""
    unvisited.remove(start)
    yield {start}
    frontier = [start]
    while frontier:
        found = links[frontier.pop()] & unvisited
        unvisited.difference_update(found)
        frontier.extend(found)
        yield found
