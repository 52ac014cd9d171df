"""Diagnoses a running node. A finding gives the cause, who is responsible, the remedy, and when it clears by itself.

These are pure functions of a `HealthSnapshot`, which `monitor` collects. `health`, `/readyz`, `doctor`, `status` and
the log share their messages. A node has only a local view, so each message names its evidence, and the absence of
findings guarantees nothing.

A chain has halted when its next block is overdue. A block is due when a transaction is pending, a deadline has passed
or the heartbeat interval is over. Until then an idle chain is healthy, if a quorum of validators is reachable.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from bflnode.consensus.chain.quorum import is_quorum
from bflnode.node.support.formatting import duration, listed, moment

MAX_NAMED = 5
"""Validators in one text; the others are counted."""

NEARLY_FULL_BYTES = 128 * 1024**2
"""With less disk a node is about to stop: a few blocks, or one model, and it can't write any more."""

USE_NTP = "synchronise the clock with NTP (`timedatectl status`)"

OWN_ADDRESSES = "give each validator an address that the others can dial (restart it with `--address HOST`)"


class Cause(StrEnum):
    """What is wrong: stable words for programs."""

    NO_PEERS = "no-peers"
    SYNCING = "syncing"
    NO_BLOCKS_TO_BE_HAD = "no-blocks-to-be-had"
    MODELS_QUOTA = "models-quota"
    DISK = "disk"
    OWN_CLOCK = "own-clock"
    NO_VOTE = "no-vote"
    SIGNER = "signer"
    NO_QUORUM = "no-quorum"
    CLOCKS = "clocks"
    DATE = "date"
    FUTURE_BLOCK = "future-block"
    STANDSTILL = "standstill"
    DUTY = "duty"
    TRAINING_LATE = "training-late"
    LEFT_OUT = "left-out"
    SCREENED = "screened"
    UPDATE_SCALE = "update-scale"
    LABELS = "labels"
    TASK_CANCELLED = "task-cancelled"
    TASK_OUTDATED = "task-outdated"
    RECIPE = "recipe"
    EVALUATION = "evaluation"
    NO_ACCOUNT = "no-account"
    REMOVED = "removed"
    JAILED = "jailed"
    TOMBSTONED = "tombstoned"
    PEER_JAILED = "peer-jailed"
    SITE_MISSING = "site-missing"
    RESULT_EVICTED = "result-evicted"
    RESULT_LOST = "result-lost"
    PEER_ABSENT = "peer-absent"
    NOTIFICATIONS = "notifications"
    HANDLER = "handler"
    RESTART_NEEDED = "restart-needed"
    SINGLE_RELAY = "single-relay"
    RELAY_EXCLUDED = "relay-excluded"
    REVOKED_ADMISSION = "revoked-admission"
    DATA_HOLD = "data-hold"


HALTS = frozenset({Cause.NO_QUORUM, Cause.CLOCKS, Cause.DATE, Cause.STANDSTILL})
"""The causes that explain why the chain produces no block."""

OWNER_ONLY = frozenset({Cause.LABELS, Cause.RECIPE, Cause.EVALUATION, Cause.DATA_HOLD})
"""The warnings whose presence depends on the site's data, and is hidden from others than the owner."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that is wrong, in words for who runs the node; as text all of it.

    Attributes:
        cause: what it is.
        whose: who can end it, as in "this machine" or "the operator of 548d16a26f98".
        text: what was found.
        remedy: what to do; empty where nothing has to be done, or `text` says it.
        goes_on: when it goes on by itself; empty where somebody has to do something.
    """

    cause: Cause
    whose: str
    text: str
    remedy: str = ""
    goes_on: str = ""

    def __str__(self) -> str:
        found = f"{self.text}: {self.remedy}" if self.remedy else self.text
        return f"{found}; {self.goes_on}" if self.goes_on else found


@dataclass(frozen=True, slots=True, kw_only=True)
class Voter:
    """Another validator, as this node sees it.

    Attributes:
        name: the first digits of its account.
        is_connected: whether a peer speaks for it now.
        has_voted: whether it has voted on the block that is due.
        has_left: whether a peer spoke for it before, and none does now.
        blocks_behind: how many blocks it lacks, by its own word.
        unheard_s: how long nothing was heard of it; None if nothing was since this node's start.
        clock_ms: how far its clock is ahead of this machine's; None where that isn't known.
        lost_relay: the member through which alone this node reached it, if that member has disconnected.
        is_unreachable: whether the chain lacks a quorum without it, and no reachable member is connected to it.
    """

    name: str
    stake: int
    is_connected: bool = True
    has_voted: bool = True
    has_left: bool = False
    blocks_behind: int = 0
    unheard_s: float | None = 0.0
    clock_ms: int | None = None
    lost_relay: str = ""
    is_unreachable: bool = False

    @property
    def takes_part(self) -> bool:
        """Whether its votes come. One that is no peer may send them through others."""
        return self.has_voted and not self.has_left

    @property
    def state(self) -> str:
        """Why its votes don't come, as far as one can tell from here."""
        if self.lost_relay:
            return f"reachable only through {self.lost_relay}"
        if not self.is_connected:
            heard = "not seen yet" if self.unheard_s is None else f"last seen {_ago(self.unheard_s)} ago"
            return f"away, {heard}"
        if self.blocks_behind > 1:
            return f"connected, but {self.blocks_behind} blocks behind"
        return "connected, but not voting"


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthSnapshot:
    """A running node's view of itself and of the other validators.

    Attributes:
        height: the height of its last block.
        now_ms: this machine's clock, since the epoch.
        date_ahead_ms: the last block's timestamp minus this machine's clock; usually negative.
        tolerance_ms: the clock skew that this chain tolerates.
        late_s: how long the next block has been due; 0 if none is due.
        patience_s: how long a block may take.
        round: the consensus round of the next block.
        stake: this node's stake; 0 if it is not a validator.
        others: all other validators.
        silence: why this node's key does not vote; None if it votes, or is not a validator's.
        silent_s: how long the key has not voted.
        signer: why the remote signer does not respond, and the remedy; None while it responds.
        peers: the number of connected peers.
        bans: the peers and addresses that this node bans.
        is_syncing: whether this node is still fetching blocks from peers.
        missing_blocks: why it cannot fetch them; None while it can.
        shortage: why a model could not be stored; None while there is space.
        free_bytes: the free disk space.
        is_testnet: whether the chain is a testnet's, whose validators start and stop together.
    """

    height: int
    now_ms: int
    date_ahead_ms: int = 0
    tolerance_ms: int
    late_s: float = 0.0
    patience_s: float
    round: int = 0
    stake: int = 0
    others: tuple[Voter, ...] = ()
    silence: str | None = None
    silent_s: float = 0.0
    signer: str | None = None
    peers: int = 1
    bans: tuple[str, ...] = ()
    is_syncing: bool = False
    missing_blocks: str | None = None
    shortage: str | None = None
    free_bytes: int = 2**62
    is_testnet: bool = False

    @property
    def is_late(self) -> bool:
        """Whether a block should have come by now. A node that fetches blocks can't know."""
        return self.late_s > self.patience_s and not self.is_syncing

    @property
    def total_stake(self) -> int:
        """Of all validators."""
        return self.stake + sum(voter.stake for voter in self.others)


def diagnose(facts: HealthSnapshot) -> tuple[Finding, ...]:
    """All that is wrong, what has to be ended first coming first; nothing where the node takes part as it should."""
    found = (
        _no_peers(facts),
        _syncing(facts),
        _own_clock(facts),
        _signer(facts),
        _no_vote(facts),
        _standstill(facts),
        _disk(facts),
        *_told(facts),
    )
    return tuple(finding for finding in found if finding is not None)


def single_relay(name: str) -> Finding:
    """The warning about a member without which no quorum of validators stays connected."""
    text = f"the chain halts if {name} stops, because validators reach each other only through it"
    return Finding(Cause.SINGLE_RELAY, "the operators of the validators", text, OWN_ADDRESSES)


def future_block(ahead_ms: int) -> Finding:
    """The warning about a last block that is dated too far ahead for a light client."""
    text = (
        f"the last block is dated {duration(ahead_ms)} in the future, so a clock is or was wrong, and `bflnode proof "
        "check` refuses new proofs until their time has come"
    )
    goes_on = "with correct clocks, block time advances more slowly until it agrees"
    return Finding(Cause.FUTURE_BLOCK, "this machine, or the operators of the validators", text, USE_NTP, goes_on)


def _isolation_by_bans(facts: HealthSnapshot) -> tuple[str, str] | None:
    """The cause and the remedy if this node has no peers while it bans some."""
    if facts.peers or not facts.bans:
        return None
    more = f" and {len(facts.bans) - 1} more" if len(facts.bans) > 1 else ""
    text = f"no peer is connected, and this node bans {facts.bans[0]}{more}"
    return text, f"`bflnode peers unban {facts.bans[0]}` lifts that ban"


def _has_lost_testnet(facts: HealthSnapshot) -> bool:
    """Whether this is a testnet's guest whose peers have all left, as after `testnet down`."""
    return facts.is_testnet and not (facts.stake or facts.peers) and any(voter.has_left for voter in facts.others)


def _no_peers(facts: HealthSnapshot) -> Finding | None:
    if facts.peers or not facts.others:
        return None
    if isolation := _isolation_by_bans(facts):
        return Finding(Cause.NO_PEERS, "this node", *isolation)
    if _has_lost_testnet(facts):
        remedy = "if it was stopped, run `bflnode testnet up` on its machine, or stop this node"
        return Finding(Cause.NO_PEERS, "the testnet's owner", "the testnet has disconnected", remedy)
    remedy = "unless it has just started, check p2p.persistent_peers or give `bflnode start` a --peer"
    if left := [voter for voter in facts.others if voter.has_left]:
        remedy = f"{_names(left)} disconnected. If a member has moved, run the `start --peer` command that it was shown"
    return Finding(Cause.NO_PEERS, "this node", "no peer is connected", remedy)


def _syncing(facts: HealthSnapshot) -> Finding | None:
    if not facts.is_syncing:
        return None
    return Finding(Cause.SYNCING, "this node", f"it is catching up with its peers, at height {facts.height}")


def _told(facts: HealthSnapshot) -> Iterable[Finding]:
    """What other parts of the node say in whole sentences."""
    if facts.missing_blocks is not None:
        yield Finding(Cause.NO_BLOCKS_TO_BE_HAD, "this node", facts.missing_blocks)
    if facts.shortage is not None:
        yield Finding(Cause.MODELS_QUOTA, "this node", facts.shortage)


def _disk(facts: HealthSnapshot) -> Finding | None:
    if facts.free_bytes >= NEARLY_FULL_BYTES:
        return None
    text = f"only {facts.free_bytes / 1e6:.0f} MB of disk are free, and a node that cannot write stops"
    remedy = "free disk space, or stop it and remove old models (`bflnode chain prune`)"
    return Finding(Cause.DISK, "this machine", text, remedy)


def _signer(facts: HealthSnapshot) -> Finding | None:
    if facts.signer is None:
        return None
    goes_on = "signing resumes as soon as the signer responds"
    return Finding(Cause.SIGNER, "whoever runs the signer", facts.signer, goes_on=goes_on)


def _no_vote(facts: HealthSnapshot) -> Finding | None:
    """This key has been silent for longer than a start explains, or no block can end its silence."""
    is_needed = not facts.is_syncing and not is_quorum(facts.total_stake - facts.stake, facts.total_stake)
    if facts.silence is None or (facts.silent_s <= facts.patience_s and not is_needed):
        return None
    return Finding(Cause.NO_VOTE, "this node", f"this validator follows the chain but is not voting: {facts.silence}")


# Clocks


def _clocks(facts: HealthSnapshot) -> tuple[list[Voter], list[Voter]]:
    """The validators whose clocks agree with this machine's, and those whose clocks don't."""
    known = [voter for voter in facts.others if voter.clock_ms is not None]
    agreeing = [voter for voter in known if abs(voter.clock_ms or 0) <= facts.tolerance_ms]
    return agreeing, [voter for voter in known if voter not in agreeing]


def _own_clock(facts: HealthSnapshot) -> Finding | None:
    """More stake has another time than has this one, and it agrees on it: then this machine's clock is off."""
    agreeing, differing = _clocks(facts)
    if _stake(differing) <= _stake(agreeing) + facts.stake:
        return None
    offsets = sorted(voter.clock_ms or 0 for voter in differing)
    middle = offsets[len(offsets) // 2]
    like_it = [voter for voter in differing if abs((voter.clock_ms or 0) - middle) <= facts.tolerance_ms]
    if _stake(like_it) <= _stake(agreeing) + facts.stake:
        return None
    side = "behind" if middle > 0 else "ahead of"
    text = (
        f"this machine's clock is {duration(abs(middle))} {side} the clocks of {_names(like_it)}, and the chain "
        f"tolerates {duration(facts.tolerance_ms)}"
    )
    return Finding(Cause.OWN_CLOCK, "this machine", text, USE_NTP, "the node resumes as soon as the clock is correct")


# A chain that stands still


def missing_stake(facts: HealthSnapshot) -> int:
    """The stake that does not vote, as the finding `no-quorum` counts it; 0 without that finding."""
    for view, _ in _quorum_views(facts):
        if not is_quorum(present := _voting_stake(view), view.total_stake):
            return view.total_stake - present
    return 0


def _standstill(facts: HealthSnapshot) -> Finding | None:
    """Why the next block is late: the cause that explains it best."""
    for view, since in _quorum_views(facts):
        if finding := _no_quorum(view, since):
            return finding
    if not facts.is_late:
        return None
    since = _overdue(facts)
    return _differing_clocks(facts, since) or _date(facts, since) or _unknown(facts, since)


def _overdue(facts: HealthSnapshot) -> str:
    return f"no new block for {_ago(facts.late_s)}, although one is due"


def _quorum_views(facts: HealthSnapshot) -> Iterator[tuple[HealthSnapshot, str]]:
    """The facts by which to judge the quorum, each with its occasion. Until a block is late, votes are expected."""
    if facts.is_late:
        yield facts, _overdue(facts)
    if facts.is_late or facts.is_syncing:
        return
    # Too few validators may be connected to produce the first block. Only a validator connects to all others.
    if not facts.height and facts.stake and facts.peers:
        expected = tuple(replace(voter, has_voted=voter.has_voted or voter.is_connected) for voter in facts.others)
        yield replace(facts, others=expected, silence=None, signer=None), "the chain has no block yet"
    # Too few may be online. An idle chain would show that only when its next block is late.
    if any(voter.is_unreachable for voter in facts.others):
        expected = tuple(replace(voter, has_voted=not voter.is_unreachable, has_left=False) for voter in facts.others)
        yield replace(facts, others=expected, silence=None, signer=None), "this node sees no quorum"


def _voting_stake(facts: HealthSnapshot) -> int:
    own = facts.stake if facts.silence is None and facts.signer is None else 0
    return own + sum(voter.stake for voter in facts.others if voter.takes_part)


def _no_quorum(facts: HealthSnapshot, since: str) -> Finding | None:
    """Too little stake takes part."""
    missing = [voter for voter in facts.others if not voter.takes_part]
    is_silent = facts.silence is not None or facts.signer is not None
    present = _voting_stake(facts)
    if is_quorum(present, facts.total_stake):
        return None
    if missing and (isolation := _isolation_by_bans(facts)):
        return Finding(Cause.NO_QUORUM, "this node", f"no blocks arrive here, since {isolation[0]}", isolation[1])
    if _has_lost_testnet(facts):
        return Finding(Cause.NO_QUORUM, "the testnet's owner", "no blocks arrive without the testnet's validators")
    states = [f"{voter.name} ({_share(voter.stake, facts)}, {voter.state})" for voter in _largest(missing)]
    if facts.stake and is_silent:
        states.insert(0, f"this node ({_share(facts.stake, facts)}, not voting)")
    text = (
        f"{since}: validators with {_share_below_quorum(present, facts)} of the stake are voting, and more than two "
        f"thirds are needed. Missing {'is' if len(states) == 1 else 'are'} {listed(states)}{_more(missing)}"
    )
    goes_on = "the chain resumes automatically once enough validators vote"
    if not missing:
        return Finding(Cause.NO_QUORUM, "this node", text, "see why this node is not voting", goes_on)
    whose = _operators(missing)
    start = "their operators have to start them" if len(missing) > 1 else "its operator has to start it"
    remedy = f"{start}, or run `bflnode health` there"
    if relays := sorted({voter.lost_relay for voter in missing if voter.lost_relay}):
        whose = f"the operator{'s' * (len(relays) > 1)} of {listed(relays)}"
        remedy = f"start {listed(relays)} again; to end this dependence, {OWN_ADDRESSES}"
    elif 2 * sum(voter.is_connected for voter in facts.others) < len(facts.others):  # some time out later than others
        whose = f"this machine, or {whose}"
        remedy = f"{remedy}; if all is well there, check this machine's network"
    return Finding(Cause.NO_QUORUM, whose, text, remedy, goes_on)


def _differing_clocks(facts: HealthSnapshot, since: str) -> Finding | None:
    """Other validators' clocks are off, by this machine's and those that agree with it."""
    _, differing = _clocks(facts)
    if not differing or _own_clock(facts) is not None:
        return None
    offsets = [
        f"{voter.name} is {duration(abs(voter.clock_ms or 0))} {'ahead' if (voter.clock_ms or 0) > 0 else 'behind'}"
        for voter in _largest(differing)
    ]
    text = f"{since}: the validators' clocks differ. Relative to this machine, {listed(offsets)}{_more(differing)}"
    remedy = "synchronise those validators and this machine with NTP (`timedatectl status`)"
    goes_on = "the chain resumes automatically as soon as the clocks agree"
    return Finding(Cause.CLOCKS, _operators(differing), text, remedy, goes_on)


def _date(facts: HealthSnapshot, since: str) -> Finding | None:
    """The last block comes from a clock that was ahead: released nodes refuse the next one until theirs are there."""
    if facts.date_ahead_ms <= facts.tolerance_ms:
        return None
    text = (
        f"{since}: the last block is dated {duration(facts.date_ahead_ms)} in the future, since a clock was wrong "
        "when it was made, and validators with an older version wait until that time has come"
    )
    goes_on = f"the chain resumes automatically at {moment(facts.now_ms + facts.date_ahead_ms)}"
    return Finding(Cause.DATE, "the operators of the validators", text, "update them, or wait", goes_on)


def _unknown(facts: HealthSnapshot, since: str) -> Finding:
    text = (
        f"{since}: enough validators have voted, but they have not reached consensus on block {facts.height + 1}, now "
        f"in round {facts.round}. Their connections may be slow, or may have broken since they voted"
    )
    remedy = (
        "check this machine's network with `bflnode doctor`, which tests each connection; also look for warnings in "
        "the logs of several validators"
    )
    goes_on = "timeouts grow with each round, so a slow network recovers automatically"
    return Finding(Cause.STANDSTILL, "the network between the validators", text, remedy, goes_on)


# Words


def _stake(voters: Iterable[Voter]) -> int:
    return sum(voter.stake for voter in voters)


def _largest(voters: Iterable[Voter]) -> list[Voter]:
    return sorted(voters, key=lambda voter: (-voter.stake, voter.name))[:MAX_NAMED]


def _share(stake: int, facts: HealthSnapshot) -> str:
    return f"{100 * stake / facts.total_stake:.0f} %"


def _share_below_quorum(stake: int, facts: HealthSnapshot) -> str:
    """A share of at most two thirds, never rounded up to 67 %, which would read as a quorum."""
    if 3 * stake == 2 * facts.total_stake:
        return "exactly two thirds"
    return f"{min(66, 100 * stake / facts.total_stake):.0f} %"


def _ago(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 120 else duration(round(1000 * seconds))


def _more(voters: Sequence[Voter]) -> str:
    return f", and {len(voters) - MAX_NAMED} more" if len(voters) > MAX_NAMED else ""


def _operators(voters: Sequence[Voter]) -> str:
    return f"the operator{'s' if len(voters) > 1 else ''} of {_names(voters)}"


def _names(voters: Sequence[Voter]) -> str:
    return listed([voter.name for voter in _largest(voters)]) + _more(voters)
