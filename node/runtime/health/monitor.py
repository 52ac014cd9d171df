"""Checks a running node's health periodically, and logs each problem once when it begins and once when it ends.

This module collects the observations, some of which need a history. `findings` and `duty_health` diagnose them.
"""

import logging
import math
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from statistics import median_low
from typing import Protocol

import trio

from bflnode.consensus.chain.genesis import Parameters
from bflnode.consensus.codec.keys import AccountKey, account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.lightclient.verifier import CLOCK_DRIFT_MS
from bflnode.consensus.state.tables import current_validators
from bflnode.fl.data.samples import DatasetError
from bflnode.node.bft.driver import ConsensusDriver
from bflnode.node.bft.unjailing import Unjailer
from bflnode.node.chain.live import Chain
from bflnode.node.chain.participation import task_label
from bflnode.node.chain.task_history import recent_tasks
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.account_names import Names, stored_chain_names
from bflnode.node.config.home import Home, HomeError
from bflnode.node.duties.runner import DutyRunner
from bflnode.node.findings.label_warnings import label_warning
from bflnode.node.journal import Journal
from bflnode.node.keys.async_signing import KeyWatch
from bflnode.node.membership.decisions.relay import DecisionRelay
from bflnode.node.membership.invitations.applicant import Applicant
from bflnode.node.models.pruning import EVICTION_REMEDY, Pruner, eviction_text
from bflnode.node.owner.lost_files import release_holds
from bflnode.node.p2p.network import Network
from bflnode.node.p2p.peers import Peer, Peers
from bflnode.node.p2p.protection.handler_failures import EXPIRY_S
from bflnode.node.support.clock import now_ms
from bflnode.node.support.formatting import duration
from bflnode.node.sync.block_sync import BlockSync
from bflnode.node.sync.following import Follower
from bflnode.node.workers.code_stamp import REPLACED, RESTART, code_stamp
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError, free_bytes

from .duty_health import (
    REPORTED_MS,
    Rated,
    account_findings,
    failure_finding,
    jail_findings,
    missing_site_findings,
    task_findings,
    with_label_findings,
)
from .file_routes import blocked_routes
from .findings import HALTS, Cause, Finding, HealthSnapshot, Voter, diagnose, future_block, single_relay
from .presence import Presence
from .round_log import RoundLog
from .screening_health import ScreeningLog, owner_findings

_log = logging.getLogger(__name__)

LOOK_S = 2.0
"""How often the node is looked at: a block that is late is late by ten seconds at least."""

SURE_S = 5.0
"""What is wrong for a shorter time isn't worth a line in the log: a node that starts has no peers yet."""

ASK_S = 10.0
"""How soon validators are asked for their clocks again while something is odd: they may have been corrected. Each pause
is longer by as much: blocks are late as well where machines are busy, and questions keep them so."""

LONGEST_PAUSE_S = 60.0
"""What those pauses grow to."""

CODE_CHECK_S = 30.0
"""How often the installed files are compared with those of the node's start, which takes about 10 ms."""

MAX_ASKED = 16
"""Validators at a time, drawn anew: the middle of their clocks is what counts."""

MAX_ERROR_MS = 500
"""A clock that was read with a larger error isn't known: on a busy machine an answer may take ten seconds."""

MIN_PATIENCE_S = 10.0
PATIENCE_ROUNDS = 3
"""A block is late when even three rounds of agreement, each with its time-outs, would be over: one or two leaders in a
row may be away. And never earlier than after ten seconds: machines are busy."""

ENDS = {
    Cause.NO_PEERS: "a peer is connected again",
    Cause.OWN_CLOCK: "this machine's clock agrees with those of the others again",
    Cause.NO_VOTE: "this validator votes again",
    Cause.NO_QUORUM: "the chain has resumed",
    Cause.CLOCKS: "the chain has resumed",
    Cause.DATE: "the chain has resumed",
    Cause.STANDSTILL: "the chain has resumed",
    Cause.DISK: "there is enough free disk space again",
}
"""What the log says when a cause has gone. The other causes are logged by who finds them, or come and go."""

_SHUT_OUT = frozenset({Cause.REMOVED, Cause.NO_ACCOUNT})
"""As problems, these mean that the node is no member. Peers of a closed network then do not serve it."""

_EFFECTS_OF_EXCLUSION = frozenset({Cause.NO_PEERS, *HALTS})
"""The causes that such a node would find although the chain runs."""


class MonitoredNode(Protocol):
    """The parts of a node that the health monitor reads."""

    consensus: ConsensusDriver
    applicant: Applicant
    blobs: BlobStore
    chain: Chain
    decisions: DecisionRelay
    follower: Follower
    home: Home
    journal: Journal
    key: AccountKey
    key_watch: KeyWatch
    network: Network
    duty_runner: DutyRunner
    peers: Peers
    pruner: Pruner
    started_ms: int
    block_sync: BlockSync
    unjailer: Unjailer

    def awaited_sites(self) -> set[AccountId]:
        """The sites for which open tasks wait."""

    def evaluation_problems(self) -> list[str]:
        """Why local metrics are missing."""


class HealthMonitor:
    """Monitors the health of one node."""

    def __init__(self, node: MonitoredNode) -> None:
        self._node = node
        self._due_s: tuple[int, float] | None = None
        self._silent_s: float | None = None
        self._seen: set[AccountId] = set()
        self._since_s: dict[Cause, float] = {}
        self._said: dict[Cause, float] = {}
        self._ask_again_s = -math.inf
        self._pause_s = 0.0
        self._clocks_ms: dict[AccountId, int] = {}
        self._task_findings: tuple[int, tuple[Rated, ...]] = (-1, ())
        self._known_names: Names | None = None
        self._loaded_code = self._installed_code = code_stamp()
        self._code_checked_ms = now_ms()
        self.warning_sources: list[Callable[[bool], Iterable[Finding]]] = []
        """Services beside the node add theirs; each is told whether the owner asks."""

    @cached_property
    def presence(self) -> Presence:
        """The other members' connections."""
        return Presence(self._node.home, self._node.chain, self._node.network, self._node.peers)

    def look(self, *, is_owner: bool = True) -> tuple[Finding, ...]:
        """The problems that make the node not ready now. Only the owner gets error messages, which may quote data."""
        if obstacle := self._node.applicant.obstacle:
            return (Finding(Cause.NO_ACCOUNT, "the network's members", "this node is not admitted yet", obstacle),)
        return self._diagnose(self.facts(), [one.finding for one in self._rated(is_owner) if one.is_problem])

    def _diagnose(self, facts: HealthSnapshot, problems: list[Finding]) -> tuple[Finding, ...]:
        """All problems. A node that is shut out gets no blocks or votes, so it cannot judge its peers or the chain."""
        found = (*diagnose(facts), *problems)
        if exclusion := next((one for one in problems if one.cause in _SHUT_OUT), None):
            return (exclusion, *(one for one in found if one.cause not in _SHUT_OUT | _EFFECTS_OF_EXCLUSION))
        return found

    def warnings(self, *, is_owner: bool = True) -> tuple[Finding, ...]:
        """The findings that leave the node ready."""
        own = (one.finding for one in self._rated(is_owner) if not one.is_problem)
        holds = self._data_holds() if is_owner else ()
        return (*own, *holds, *(finding for source in self.warning_sources for finding in source(is_owner)))

    def _data_holds(self) -> list[Finding]:
        try:
            texts = release_holds(self._node.duty_runner.gate.store)
        except (DatasetError, HomeError, StorageError) as error:
            texts = [str(error)]
        return [Finding(Cause.DATA_HOLD, "this node", *text.partition(": ")[::2]) for text in texts]

    def can_vote(self) -> bool:
        """Whether nothing is known that would keep this node's votes out of blocks."""
        facts = self.facts()
        others = tuple(replace(voter, is_unreachable=False) for voter in facts.others)  # peers' reports are unsigned
        return all(finding.cause is Cause.MODELS_QUOTA for finding in diagnose(replace(facts, others=others)))

    def halt(self) -> Finding | None:
        """The reason why the chain produces no block, if it is halted."""
        return next((finding for finding in self.look(is_owner=False) if finding.cause in HALTS), None)

    def running_accounts(self) -> set[str]:
        """The accounts whose nodes are known to run. A halted chain cannot show whether they have done their steps."""
        return set(map(account_text, self._present()))

    def _rated(self, is_owner: bool) -> Iterator[Rated]:
        node, chain, account = self._node, self._node.chain, self._node.key.account
        if node.applicant.obstacle:
            return
        genesis, state = chain.genesis, chain.tree
        yield from self._account_findings()
        yield from self._handler_findings()
        yield from self._code_findings()
        if node.block_sync.is_far_behind or self._is_shut_out():
            return
        if (ahead_ms := chain.tip_time_ms - now_ms()) > CLOCK_DRIFT_MS:
            yield Rated(future_block(ahead_ms))
        for one in node.decisions.revoked_admissions:
            yield Rated(Finding(Cause.REVOKED_ADMISSION, "the network's members", one.text, one.remedy, one.goes_on))
        yield from (Rated(single_relay(relay.hex()[:12])) for relay in self.presence.critical_relays())
        yield from map(Rated, blocked_routes(state, self.presence.topology, account))
        yield from jail_findings(genesis, state, account, node.unjailer.obstacle)
        for failure in node.duty_runner.failures.all():
            yield failure_finding(state, failure, is_owner=is_owner)
        if self._task_findings[0] != chain.height:
            found = task_findings(genesis, state, account, started_ms=node.started_ms, time_ms=chain.tip_time_ms)
            self._task_findings = chain.height, tuple(found)
        tasks, store = recent_tasks(state) if is_owner else (), node.duty_runner.gate.store
        stored = ((label_warning(node.home, task.id), task) for task in tasks)
        current = [(labels, task) for labels, task in stored if labels is not None and labels.is_current(store)]
        yield from with_label_findings(self._task_findings[1], current, now_ms(), store)
        yield from missing_site_findings(state, account, self._present(), self._names())
        if evicted := node.pruner.evicted:
            yield Rated(Finding(Cause.RESULT_EVICTED, "this node", eviction_text(evicted), EVICTION_REMEDY))
        for problem in node.evaluation_problems() if is_owner else ():
            remedy = "correct the cause in the error; only this node's own metrics are affected"
            yield Rated(Finding(Cause.EVALUATION, "this node", f"local evaluation failed ({problem})", remedy))
        for task in tasks:
            private = owner_findings(state, task, account, store, since_ms=chain.tip_time_ms - REPORTED_MS)
            yield from map(Rated, private)
            for warning in node.duty_runner.recipe_warnings(task.id):
                remedy = "correct the recipe, or tell its author; other members cannot see this warning"
                yield Rated(Finding(Cause.RECIPE, "the recipe's author", f"{task_label(task)}: {warning}", remedy))

    def _account_findings(self) -> Iterator[Rated]:
        node, chain = self._node, self._node.chain
        has_credential = node.duty_runner.credential is not None
        return account_findings(
            chain.genesis,
            chain.tree,
            node.key.account,
            has_credential=has_credential,
            refusals=self._refusals(),
            is_invited=node.applicant.is_invited,
        )

    def _is_shut_out(self) -> bool:
        return any(one.is_problem and one.finding.cause in _SHUT_OUT for one in self._account_findings())

    def _handler_findings(self) -> Iterator[Rated]:
        """Message handlers that keep failing.

        A malicious peer might provoke errors, so they are a problem only once an honest validator must be affected.
        """
        node = self._node
        for handler in node.network.handler_failures.failing():
            validators, accounts = current_validators(node.chain.tree), node.peers.accounts()
            affected = {accounts[peer] for peer in handler.peers if peer in accounts}
            if not affected:
                continue
            peers = "1 peer" if len(affected) == 1 else f"{len(affected)} peers"
            text = f"the handler of {handler.channel} keeps failing with {handler.error_type}, for {peers}"
            remedy = 'search the node\'s log for "handler failed", and correct or report the error'
            goes_on = f"this clears when the handler succeeds, or {EXPIRY_S / 60:.0f} minutes after its last error"
            is_problem = validators.exceeds_third(validators.weight_of(affected))
            yield Rated(Finding(Cause.HANDLER, "this node", text, remedy, goes_on), is_problem)

    def _code_findings(self) -> Iterator[Rated]:
        if abs(now_ms() - self._code_checked_ms) >= 1000 * CODE_CHECK_S:
            self._installed_code, self._code_checked_ms = code_stamp(), now_ms()
        if self._installed_code != self._loaded_code:
            text = f"{REPLACED}, so it may run a mixture of two releases"
            yield Rated(Finding(Cause.RESTART_NEEDED, "this node", text, RESTART))

    def _present(self) -> set[AccountId]:
        """The accounts whose nodes are known to run. Only validators connect to all sites, so other nodes ask them."""
        node = self._node
        present = {node.key.account, *node.peers.accounts().values(), *node.consensus.relayed_validators}
        if node.follower.sources:
            present |= node.awaited_sites() - node.follower.absent_sites
        return present

    def _names(self) -> Mapping[str, str]:
        self._known_names = self._known_names or Names(self._node.home.names_file)
        return stored_chain_names(self._node.home).merged(self._known_names.accounts())

    def _refusals(self) -> list[str]:
        """Peers' reasons for refusing this node. Any peer can claim one, so none counts while a validator serves it."""
        peers, validators = self._node.peers, current_validators(self._node.chain.tree)
        reasons = {refusal.peer: refusal.reason for refusal in peers.refusals() if not refusal.by_us}
        is_served = any(peer.account in validators and peer.id not in reasons for peer in peers.all())
        decides_alone = validators.is_quorum(validators.stake_of(self._node.key.account))
        return [] if is_served or decides_alone else list(reasons.values())

    async def run(self) -> None:
        """Look, and tell the log what is new, until cancelled."""
        screening, node = ScreeningLog(self._node.home), self._node
        rounds = RoundLog(
            node.key.account,
            node.journal,
            self._names,
            node.started_ms,
            node.home.logged_rounds_file,
            genesis=node.chain.genesis,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.presence.run)
            while True:
                facts = self.facts()
                if not self._is_shut_out():
                    self._tell(() if self._node.applicant.obstacle else diagnose(facts))
                screening.follow(self._node.chain.tree, self._node.key.account)
                if not node.duty_runner.personaliser.is_behind():  # a round's line has the personalised model's score
                    rounds.follow(self._node.chain.tree)
                if self._is_time_to_ask(facts):
                    validators = current_validators(self._node.chain.tree)
                    peers = [peer for peer in self._node.peers.all() if peer.account in validators]
                    for peer in random.sample(peers, min(MAX_ASKED, len(peers))):
                        nursery.start_soon(self._read_clock, peer)
                await trio.sleep(LOOK_S)

    def _is_time_to_ask(self, facts: HealthSnapshot) -> bool:
        """Whether to ask for clocks now; if so, the next pause begins."""
        if not self._may_clocks_differ(facts):
            self._pause_s = 0.0
        elif trio.current_time() >= self._ask_again_s:
            self._pause_s = min(self._pause_s + ASK_S, LONGEST_PAUSE_S)
            self._ask_again_s = trio.current_time() + self._pause_s
            return True
        return False

    def _may_clocks_differ(self, facts: HealthSnapshot) -> bool:
        """Whether something hints at a clock that is off, or one was that may have been corrected."""
        offsets = (*self._node.consensus.clock_distances_ms.values(), *self._clocks_ms.values())
        if self._node.follower.is_following:  # it sees no proposals, only greetings and the last block's date
            heartbeat_ms = self._node.chain.genesis.parameters.heartbeat_ms
            greeted = (peer.clock_offset_ms for peer in self._node.peers.all())
            offsets += (*greeted, max(0, facts.date_ahead_ms), min(0, facts.date_ahead_ms + heartbeat_ms))
        return facts.is_late or any(abs(offset) > facts.tolerance_ms for offset in offsets)

    async def _read_clock(self, peer: Peer) -> None:
        """What greetings and blocks tell of a clock is old, or mixed with the time that they took: ask."""
        measured = await self._node.peers.ask_again(peer.id)
        self._clocks_ms.pop(peer.account, None)
        if measured is not None and measured.error_ms <= MAX_ERROR_MS:
            self._clocks_ms[peer.account] = measured.clock_offset_ms

    def _tell(self, findings: tuple[Finding, ...]) -> None:
        """Log each cause once, and once that it has ended: a standstill may change its cause before it does."""
        now_s = trio.current_time()
        self._since_s = {finding.cause: self._since_s.get(finding.cause, now_s) for finding in findings}
        for finding in findings:
            since_s = self._since_s[finding.cause]
            if finding.cause in ENDS and finding.cause not in self._said and now_s >= since_s + SURE_S:
                self._said[finding.cause] = since_s
                if finding.cause is not Cause.NO_VOTE:  # agreement has said it at once
                    _log.warning("%s", with_names(str(finding), self._names()))
        ended: dict[str, float] = {}
        for cause in [cause for cause in self._said if ENDS[cause] not in map(ENDS.get, self._since_s)]:
            ended.setdefault(ENDS[cause], self._said.pop(cause))
        for text, since_s in ended.items():
            _log.info("%s, after %s", text, duration(round(1000 * (now_s - since_s))))

    # Facts

    @property
    def clock_offset_ms(self) -> int:
        """How far this machine's clock is ahead of the middle one of the other validators', as last known."""
        consensus, peers = self._node.consensus, self._node.peers.all()
        greeted = {peer.account: peer.clock_offset_ms for peer in peers}
        others = greeted | self._clocks_ms | consensus.clock_distances_ms
        known = [others[account] for account in others if account in current_validators(self._node.chain.tree)]
        return -median_low(known) if known else 0

    def facts(self) -> HealthSnapshot:
        """What is known of the node and of the others now."""
        node, now_s, time_ms = self._node, trio.current_time(), now_ms()
        consensus, account = node.consensus, node.key.account
        parameters = node.chain.genesis.parameters
        if consensus.silence is None:
            self._silent_s = None
        elif self._silent_s is None:
            self._silent_s = now_s
        return HealthSnapshot(
            height=node.chain.height,
            now_ms=time_ms,
            date_ahead_ms=node.chain.tip_time_ms - time_ms,
            tolerance_ms=parameters.clock_tolerance_ms,
            late_s=self._late_s(now_s),
            patience_s=patience_s(parameters),
            round=max(consensus.machine.round, node.follower.consensus_report[0]),
            stake=current_validators(node.chain.tree).stake_of(account),
            others=self._others(now_s),
            silence=consensus.silence,
            silent_s=0.0 if self._silent_s is None else now_s - self._silent_s,
            signer=node.key_watch.problem,
            peers=len(node.peers.all()),
            bans=tuple(ban.target for ban in node.network.banned()),
            is_syncing=node.block_sync.is_syncing,
            missing_blocks=node.block_sync.problem,
            shortage=node.blobs.shortage,
            free_bytes=free_bytes(node.home.root),
            is_testnet=node.chain.genesis.name.partition("-")[0] == "testnet",
        )

    def _late_s(self, now_s: float) -> float:
        """How long the next block has been due: agreement sleeps until one is."""
        height = self._node.chain.height
        if not self._node.consensus.machine.is_awake:
            self._due_s = None
        elif self._due_s is None or self._due_s[0] != height:
            self._due_s = (height, now_s)
        return 0.0 if self._due_s is None else now_s - self._due_s[1]

    def _last_seen_s(self, account: AccountId, now_s: float) -> float | None:
        """The later of a validator's last consensus message and its last sighting."""
        heard_s = self._node.consensus.heard_s.get(account)
        if (sighting := self.presence.sightings.get(account_text(account))) is None:
            return heard_s
        seen_s = now_s - max(0, now_ms() - sighting.time_ms) / 1000
        return seen_s if heard_s is None else max(seen_s, heard_s)

    def _others(self, now_s: float) -> tuple[Voter, ...]:
        """The other validators."""
        node, consensus = self._node, self._node.consensus
        validators = current_validators(node.chain.tree)
        speakers = {peer.account: peer for peer in node.peers.all()}
        self._seen = {account for account in (*self._seen, *speakers) if account in validators}
        is_following = node.follower.is_following
        reported = node.follower.consensus_report[1] if is_following else frozenset()
        voices, relayed = consensus.machine.voices | reported, consensus.relayed_validators
        unreachable = self.presence.missing_quorum()
        found = []
        for validator in validators.validators:
            account, peer = validator.account, speakers.get(validator.account)
            if account == node.key.account:
                continue
            heard_s = now_s if peer is not None else self._last_seen_s(account, now_s)
            relays = self.presence.relays.get(account, ()) if peer is None else ()
            is_cut_off = len(relays) == 1 and relays[0] not in speakers
            found.append(
                Voter(
                    name=account.hex()[:12],
                    stake=validator.stake,
                    is_connected=peer is not None,
                    has_voted=account in voices,
                    has_left=peer is None and account in self._seen and account not in relayed,
                    blocks_behind=0 if peer is None or is_following else max(0, node.chain.height - peer.height),
                    unheard_s=None if heard_s is None else now_s - heard_s,
                    clock_ms=None if peer is None else self._clocks_ms.get(account),
                    lost_relay=relays[0].hex()[:12] if is_cut_off else "",
                    is_unreachable=account in unreachable,
                )
            )
        return tuple(found)


def patience_s(parameters: Parameters) -> float:
    """How long a block may take on a chain before something must be wrong."""
    rounds = range(PATIENCE_ROUNDS)
    first_ms = parameters.propose_timeout_ms + 2 * parameters.vote_timeout_ms
    return max(MIN_PATIENCE_S, sum(first_ms + 3 * round_ * parameters.timeout_step_ms for round_ in rounds) / 1000)
