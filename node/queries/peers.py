"""Queries about other nodes: peers, refusals, bans and traffic, and the table of all members.

What belongs here: reading the network's parts, and the two things that a person may change there: banning and
unbanning. JSON-RPC is in `rpc.server`, and the terminal output in `cli.admin.peers`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, cast

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.governance.votes import decision_votes
from bflnode.consensus.state.membership import STAKE_OFFERS
from bflnode.consensus.state.tables import ACCOUNTS, PARTICIPANTS, current_validators
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.validators.staking import validator_status
from bflnode.node.api import chain_types
from bflnode.node.api.errors import ParameterError
from bflnode.node.api.member_types import ONLINE, MemberLine, Members, Outage, Pending
from bflnode.node.api.wait_types import STEPS, Wait, progress_text
from bflnode.node.chain.participation import awaited_sites
from bflnode.node.config.account_labels import account_label, with_names
from bflnode.node.p2p.protection.bans import FOR_EVER_MS, Ban, BanError, check_target
from bflnode.node.runtime.health.connectivity import OutageRisk, Topology, outage_risk
from bflnode.node.runtime.health.findings import MAX_NAMED, Cause, Finding
from bflnode.node.runtime.health.last_seen import Sighting, load_sightings
from bflnode.node.support.clock import now_ms
from bflnode.node.support.formatting import natural_order

from .chain_queries import ChainQueries
from .decisions import decisions
from .tasks import Roster
from .validators import validators_away

if TYPE_CHECKING:
    from bflnode.node.runtime.node import Node

_Namer = Callable[[Iterable[AccountId], str], str]
"""Lists accounts by name, with a conjunction."""

MAX_BAN_S = 100 * 365 * 86_400
"""A hundred years; longer is for ever."""


def network_information(node: "Node") -> chain_types.Network:
    """What `net_info` answers."""
    validators = current_validators(node.chain.tree)
    peers: list[chain_types.Peer] = [
        {
            "node_id": str(peer.id),
            "account": account_text(peer.account),
            "height": peer.height,
            "version": peer.version,
            "is_validator": peer.account in validators,
            "is_source": peer.id in node.follower.sources,
            "is_follower": node.feed.is_follower(peer.id),
            "addresses": list(peer.addresses),
            "ip": node.network.remote_address(peer.id),
            "outbound": node.network.dialled_address(peer.id) is not None,
            "clock_offset_ms": peer.clock_offset_ms,
        }
        for peer in node.peers.all()
    ]
    return {
        "node_id": str(node.network.peer_id),
        "listening": list(node.network.addresses),
        "advertised": list(node.peers.advertised),
        "n_peers": len(peers),
        "max_peers": node.peers.capacity,
        "peers": peers,
        "known_addresses": len(node.peers.discovery.book),
        "refusals": [
            {"node_id": str(refusal.peer), "at_ms": refusal.at_ms, "by_us": refusal.by_us, "reason": refusal.reason}
            for refusal in node.peers.refusals()
        ],
        "bans": [ban_line(ban) for ban in node.network.banned()],
        "network": cast(chain_types.Traffic, node.network.statistics()),
    }


def ban_line(ban: Ban) -> chain_types.Ban:
    """A ban as JSON: a ban for ever has no end."""
    until_ms = None if ban.until_ms >= FOR_EVER_MS else ban.until_ms
    return {"target": ban.target, "until_ms": until_ms, "reason": ban.reason, "count": ban.count}


async def ban_peer(node: "Node", target: str, seconds: int | None, reason: str) -> chain_types.Ban:
    """Ban a peer or an address.

    Raises:
        ParameterError: it is neither, or the duration makes no sense.
    """
    if seconds is not None and not 0 < seconds <= MAX_BAN_S:
        raise ParameterError(
            f"a ban lasts 1 to {MAX_BAN_S} seconds, not {seconds}; omit the duration for a permanent ban"
        )
    duration_ms = None if seconds is None else seconds * 1000
    return ban_line(await node.network.ban(_target(target), duration_ms=duration_ms, reason=reason))


def unban_peer(node: "Node", target: str) -> chain_types.Unban:
    """End a ban.

    Raises:
        ParameterError: neither a peer nor an address.
    """
    return {"target": target, "was_banned": node.network.unban(_target(target))}


def _target(text: str) -> str:
    try:
        return check_target(text)
    except BanError as error:
        raise ParameterError(str(error)) from error


def stored_members(queries: ChainQueries) -> Members:
    """The members as a stopped node knows them."""
    home = queries.sources.home
    lines = _member_lines(queries, {} if home is None else load_sightings(home))
    validators = current_validators(queries.sources.state)
    risk = outage_risk(Topology({one: set(validators.accounts) for one in validators.accounts}), validators)
    by_power = _halt_clause(risk, _namer(queries)) or "The voting power tolerates the outage of any one validator"
    text = f"{by_power}; the connections are unknown while this node is stopped."
    return _members_json(lines, {**_outage_json(risk, (), text), "has_quorum": None}, is_running=False)


def live_members(node: "Node", queries: ChainQueries, waits: Iterable[Wait], halt: Finding | None) -> Members:
    """The members as of the node's last `Presence.refresh`. `halt` is the finding that `health` reports."""
    presence, state = node.watch.presence, node.chain.tree
    topology, validators = presence.topology, current_validators(state)
    peers = set(node.peers.accounts().values())
    # Every member dials the validators, so one that neither they nor this node's peers report is unreachable.
    has_gaps = any(account in peers or account in validators for account in topology.unreported)
    lines = _member_lines(queries, presence.sightings, waits)
    for account, line in lines.items():
        if account == node.key.account:
            line["connection"] = "self"
        elif account in peers:
            line["connection"] = "direct"
        elif account in topology.links:
            line["connection"], line["via"] = "relayed", _texts(presence.relays[account])
        elif not has_gaps:
            line["connection"] = "unreachable"
    outage = _live_outage(topology, state, _namer(queries), has_gaps=has_gaps)
    if halt is not None:
        outage["text"] = with_names(f"The chain is halted: {halt}.", queries.names())
        for line in lines.values():
            if line["connection"] in ONLINE:  # it may have finished, which no block can record
                line["pending"] = [step for step in line["pending"] if step["kind"] != "round"]
        if halt.cause is Cause.NO_QUORUM:
            outage = _outage_json(OutageRisk(has_quorum=False), topology.unreported, outage["text"])
    return _members_json(lines, outage, is_running=True)


def _members_json(lines: Mapping[AccountId, MemberLine], outage: Outage, *, is_running: bool) -> Members:
    with_node = [line for line in lines.values() if line["role"] != "account"]
    return {
        "running": is_running,
        "time_ms": now_ms(),
        "total": len(with_node),
        "online": sum(line["connection"] in ONLINE for line in with_node) if is_running else None,
        "members": sorted(lines.values(), key=lambda line: (not line["name"], natural_order(line["name"]))),
        "outage": outage,
    }


def _member_lines(
    queries: ChainQueries, sightings: Mapping[str, Sighting], waits: Iterable[Wait] = ()
) -> dict[AccountId, MemberLine]:
    """A line for each account but the treasury, with its connection still unknown."""
    state, treasury = queries.sources.state, treasury_account(queries.sources.store.genesis.beacon)
    validators, votes, away = current_validators(state), decision_votes(state), validators_away(state)
    names = {account: name for name, account in queries.names().items()}
    sites = {entry.account for task in open_tasks(state) for _, entry in PARTICIPANTS.scan(state, task.id)}
    pending: defaultdict[str, dict[tuple[str, str], Pending]] = defaultdict(dict)
    for awaited, step in (
        *_arrivals(state),
        *_unsigned_decisions(queries),
        *_task_steps(queries),
        *_round_steps(waits),
    ):
        pending[awaited][step["kind"], step["reference"]] = step  # a later step is more specific
    lines: dict[AccountId, MemberLine] = {}
    for key, record in ACCOUNTS.scan(state):
        account = AccountId(key)
        text, is_own = account_text(account), account == queries.account_id
        seen = sightings.get(text)
        has_node = is_own or seen is not None or account in votes or account in sites or text in pending
        lines[account] = {
            "account": text,
            "name": names.get(text, ""),
            "is_own": is_own,
            "role": "validator" if account in validators else "member" if has_node else "account",
            "standing": validator_status(state, account).value,
            "voting_power": validators.stake_of(account) / validators.total,
            "has_vote": account in votes,
            "is_away": account in away,
            "balance": record.balance,
            "connection": "unknown",
            "via": [],
            "last_seen_ms": None if seen is None else seen.time_ms,
            "version": None if seen is None else seen.version or None,
            "pending": list(pending[text].values()),
        }
    lines.pop(treasury, None)
    return lines


def _arrivals(state: StateReader) -> Iterator[tuple[str, Pending]]:
    for key, _ in STAKE_OFFERS.scan(state):
        yield account_text(AccountId(key)), {"kind": "arrival", "reference": "", "text": "start its node and catch up"}


def _unsigned_decisions(queries: ChainQueries) -> Iterator[tuple[str, Pending]]:
    """The voters whose approval has not reached this home. A draft without a signature has not left it."""
    from bflnode.node.membership.decisions.pending import stored_decisions

    home = queries.sources.home
    if home is None or not (home.decisions.exists() or home.sent_decisions.exists()):
        return
    voters = decision_votes(queries.sources.state).keys()
    for file in stored_decisions(home, decisions(queries)).files:
        code = file.code.split()[0]
        approvers = {approval.account for approval in file.decision.approvals}
        for account in _texts(voters - approvers if approvers else voters & {queries.account_id}):
            yield account, {"kind": "decision", "reference": code, "text": f"review decision {code}"}


def _task_steps(queries: ChainQueries) -> Iterator[tuple[str, Pending]]:
    sources, state = queries.sources, queries.sources.state
    roster = Roster.of(state, sources.store.genesis, sources.home)
    for task in open_tasks(state):
        name, reference = task.specification.name, task.id.hex()
        if task.status in (TaskStatus.PROPOSED, TaskStatus.REGISTRATION):
            for account in roster.attendance(task)["awaited"]:
                yield account, {"kind": "task", "reference": reference, "text": f"join or decline task {name}"}
        if task.status is TaskStatus.PROPOSED:
            for account in _texts(set(current_validators(state).accounts).difference(task.accepted)):
                yield account, {"kind": "task", "reference": reference, "text": f"accept task {name} as a validator"}
        for account in _texts(awaited_sites(state, task)):
            yield account, {"kind": "round", "reference": reference, "text": f"{name}: take part in the round"}


def _round_steps(waits: Iterable[Wait]) -> Iterator[tuple[str, Pending]]:
    for wait in waits:
        steps = {one["account"]: f"upload to this node ({progress_text(one)})" for one in wait["downloads"]}
        for account, step in (steps or dict.fromkeys(wait["awaited"], STEPS[wait["phase"]])).items():
            yield account, {"kind": "round", "reference": wait["task"], "text": f"{wait['task_name']}: {step}"}


def _live_outage(topology: Topology, state: StateReader, name: _Namer, *, has_gaps: bool) -> Outage:
    validators, away = current_validators(state), frozenset(validators_away(state))
    if not validators.is_quorum(validators.weight_of(topology.links.keys() - away)):
        away = frozenset()  # a validator that has returned counts as away until the next block
    risk, unreported = outage_risk(topology, validators, away), topology.unreported
    missing = [account for account in validators.accounts if account not in topology.links or account in away]
    gap = f"there is no connection report from {name(unreported, 'and')}"
    if has_gaps and (hidden := set(missing) - away):
        text = f"Whose outage would halt the chain is unknown: this node cannot see {name(hidden, 'or')}, and {gap}."
        return {**_outage_json(OutageRisk(True), unreported, text), "has_quorum": risk.has_quorum or None}
    if not risk.has_quorum:
        verb = "is" if len(missing) == 1 else "are"
        text = f"This node sees no quorum: {name(missing, 'and')} {verb} missing, with a third of the stake or more."
        return _outage_json(risk, unreported, text)
    text = _halt_clause(risk, name)
    if risk.uncertain:
        subject = f"{text}; it may also" if text else "The chain may"
        text = f"{subject} halt if {name(risk.uncertain, 'or')} stops: {gap}"
    text = text or "No single member's outage would halt the chain"
    if missing:
        absent = [account for account in missing if account not in topology.links]
        groups = {"missing": absent, "online but not signing yet": [one for one in missing if one not in absent]}
        states = " and ".join(f"{name(accounts, 'and')} {words}" for words, accounts in groups.items() if accounts)
        text = f"With {states}, {text[0].lower()}{text[1:]}"
    return _outage_json(risk, unreported, f"{text}.")


def _halt_clause(risk: OutageRisk, name: _Namer) -> str:
    """The certain single points of failure; empty if there are none."""
    causes = []
    if risk.by_power:
        causes.append(f"if {name(risk.by_power, 'or')} stops (too little voting power would remain)")
    if risk.by_relaying:
        causes.append(f"if {name(risk.by_relaying, 'or')} stops (validators reach each other only through it)")
    return f"The chain halts {', and '.join(causes)}" if causes else ""


def _outage_json(risk: OutageRisk, unreported: Iterable[AccountId], text: str) -> Outage:
    return {
        "has_quorum": risk.has_quorum,
        "critical": _texts((*risk.by_power, *risk.by_relaying)),
        "relays": _texts(risk.by_relaying),
        "uncertain": _texts(risk.uncertain),
        "unreported": _texts(unreported),
        "text": text,
    }


def _namer(queries: ChainQueries) -> _Namer:
    names = queries.names()

    def name(accounts: Iterable[AccountId], conjunction: str) -> str:
        labels = sorted((account_label(account, names) for account in _texts(accounts)), key=natural_order)
        if len(labels) > MAX_NAMED + 1:
            labels[MAX_NAMED:] = [f"{'any of ' * (conjunction == 'or')}{len(labels) - MAX_NAMED} others"]
        return f" {conjunction} ".join(filter(None, (", ".join(labels[:-1]), *labels[-1:])))

    return name


def _texts(accounts: Iterable[AccountId]) -> list[str]:
    return sorted(map(account_text, accounts))
