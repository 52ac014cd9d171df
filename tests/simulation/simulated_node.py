"""A node without network, disk and clock of its own: drives the real machine, signer's log, mempool and duties.

It keeps the contract in `bflnode.consensus.tendermint.messages` as `bflnode.node.bft.driver` does, and can be killed
before and after any effect and in any call of its disk.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import replace

from bflnode.consensus import ledger
from bflnode.consensus.chain.block import Block, BlockCommit, ProposalMessage, Vote
from bflnode.consensus.chain.evidence import make_evidence
from bflnode.consensus.chain.finality import verify_final
from bflnode.consensus.chain.transaction import Evidence, Transaction, sign_transaction
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import current_attendance, previous_validators
from bflnode.consensus.tendermint.block_time import BlockClock
from bflnode.consensus.tendermint.collection import first_receivers
from bflnode.consensus.tendermint.machine import Machine
from bflnode.consensus.tendermint.messages import (
    BlockBuilt,
    BuildBlock,
    CertificateDue,
    ConsensusStatus,
    Contradiction,
    Decide,
    Effect,
    Input,
    Persist,
    ProposalReceived,
    Schedule,
    SendCertificate,
    SendProposal,
    SendVote,
    SignProposal,
    SignVote,
    Step,
    TimeoutElapsed,
    VoteReceived,
    WorkAvailable,
)
from bflnode.node.bft.late_precommits import PATIENCE_MS, DecidedVotes
from bflnode.node.bft.mempool import Mempool, by_priority
from bflnode.node.bft.message_filter import LatePrecommit, MessageFilter, ProposalChecks, verify_message
from bflnode.node.bft.quorum_wait import SHARE_FOR_GONE, is_in_vain
from bflnode.node.chain.recovery import why_silent
from bflnode.storage.errors import StorageError
from bflnode.storage.signer_wal import SignerWal, SignerWalError

from .disk import CrashError, SimulatedDisk
from .learner import Client, Learner
from .network import Message, Pending
from .oracle import Voting
from .scheduler import Action
from .simulated_chain import PARAMETERS as PARAMETERS  # for scripts that look for them here
from .simulated_chain import Decided, SimulatedChain
from .surroundings import Clock, Surroundings
from .violations import HonestRefusedError

STATUS_INTERVAL_MS = 250
STATUS_PEERS = 2
BUILD_MS = 5
LOOK_AGAIN_MS = 10
MAX_BLOCKS_IN_ANSWER = 5

COMPACT_EVERY = 2
"""Heights between compactions of the log: a run has dozens of heights, not thousands."""

WAL = "signer.wal"


class SimulatedNode:
    """One process. Its chain, accusations and the disk of its log survive a crash; everything else is lost.

    Attributes:
        steps_to_crash: the node dies when it has passed this many failpoints; None while no crash is planned.
        is_power_cut: whether the machine dies with it, and what wasn't synced is lost.
        refusal: why the process doesn't start; a person has to do something.
        accusations: what it has to say against others, by offender.
    """

    is_honest = True

    def __init__(self, around: Surroundings, number: int, client: Client, disk: SimulatedDisk, clock: Clock) -> None:
        self.around = around
        self.number = number
        self.key = client.key
        self.account = client.account
        self.clock = clock
        self.disk = disk
        self.disk.failpoint = self._pass
        self.chain = SimulatedChain(around.ledger)
        self.is_up = False
        self.incarnation = 0
        self.restarts = 0
        self.steps_to_crash: int | None = None
        self.is_power_cut = False
        self.steps_to_failure: int | None = None
        self.refusal: SignerWalError | None = None
        self.highest_round = 0
        self.evidence_pool: dict[AccountId, Transaction] = {}
        self.machine: Machine
        self._client = client
        self._wal: SignerWal
        self._learner: Learner
        self._mempool: Mempool
        self._filter: MessageFilter[int]
        self._inputs: deque[Input] = deque()
        self._decided_ms = 0
        self._chain_then_ms = 0
        self._is_running = False
        self._alarm: tuple[int, int] | None = None

    # Life

    def boot(self) -> None:
        """Start the process: everything it knows comes from its chain and its log."""
        assert not self.is_up
        self.refusal = None
        self.incarnation += 1
        self._inputs.clear()
        self._is_running = False
        self._alarm = None
        self._mempool = Mempool(self._check, lambda rejection: isinstance(rejection, Premature), self._seconds)
        self._learner = Learner(self._client, self, lambda: self.chain.tree)
        self.is_up = True
        self.around.trace(f"{self.number} starts at height {self.chain.height + 1}")
        self._guarded(self._start)

    def _start(self) -> None:
        self._wal = self._open_wal()
        self._filter = MessageFilter(
            self.chain.chain_id,
            DecidedVotes(previous_validators(self.chain.tree), self.chain.last_commit),
            ProposalChecks(self.chain.is_valid, self._is_timely),
        )
        start = BlockClock.at_start(self.chain.genesis.parameters, self.local_ms, self.chain.time_ms)
        self._decided_ms = self._steady_ms - start.passed_ms
        self._chain_then_ms = start.chain_then_ms
        self._every(STATUS_INTERVAL_MS, self._send_status)
        self._begin_height()

    def crash(self) -> None:
        """Lose everything in memory, and with the power what wasn't synced."""
        self.is_up = False
        self.restarts += 1
        self.around.oracle.forgets(self.number, self.chain.height + 1)
        self.steps_to_crash = self.steps_to_failure = None
        if self.is_power_cut:
            self.disk.cut_power()
        else:
            self.disk.kill()
        cause = "loses power" if self.is_power_cut else "dies"
        self.around.trace(f"{self.number} {cause} at height {self.chain.height + 1}")

    def _open_wal(self) -> SignerWal:
        """Open the log; a new one on a chain with blocks doesn't sign for the next, as `chain.recovery` says."""
        wal = SignerWal(self.disk.path(WAL), self.key, self.chain.chain_id)
        if wal.is_new:
            validators = self.chain.validators
            may_have_signed = self.chain.height > 0 and self.account in validators and len(validators) > 1
            wal.abstain(self.chain.height + may_have_signed)
        return wal

    def lose_chain(self) -> None:
        """The database of a node that is down is lost; its log is not."""
        assert not self.is_up
        self.chain.erase()
        self.around.trace(f"{self.number} loses its chain")

    def remove_log(self) -> None:
        """A person moves the log of a node that is down away."""
        assert not self.is_up
        self.disk.erase(WAL)
        self.around.trace(f"{self.number}'s log is moved away")

    def _guarded(self, action: Action) -> None:
        if not self.is_up:
            return
        try:
            action()
        except CrashError:
            self.crash()
        except SignerWalError as error:
            self.refusal = error
            self.crash()
            self.around.trace(f"{self.number} refuses to start: {error}")
        except StorageError as error:
            self.around.trace(f"{self.number} stops: {error}")
            self.crash()

    def _pass(self, name: str) -> None:
        """A place where the process may die, or its disk fail."""
        if self.steps_to_failure is not None:
            self.steps_to_failure -= 1
            if self.steps_to_failure <= 0 and name in ("write", "half written", "fsync", "open", "rename", "truncate"):
                raise OSError(28, "no space left on device")
        if self.steps_to_crash is not None:
            self.steps_to_crash -= 1
            if self.steps_to_crash <= 0:
                self.around.trace(f"{self.number} dies at: {name}")
                raise CrashError

    def later(self, delay_ms: int, action: Action) -> None:
        """Do something later, unless the process has died by then."""
        incarnation = self.incarnation

        def fire() -> None:
            if self.incarnation == incarnation:
                self._guarded(action)

        self.around.scheduler.after(delay_ms, fire)

    def _every(self, interval_ms: int, action: Action) -> None:
        def fire() -> None:
            action()
            self.later(interval_ms, fire)

        self.later(interval_ms + self.number, fire)

    # Messages

    def receive(self, sender: int, message: Message) -> None:
        self._guarded(lambda: self._take(sender, message))

    def _take(self, sender: int, message: Message) -> None:
        try:
            match message:
                case Vote() | ProposalMessage():
                    self._take_agreement(sender, message)
                case Decided():
                    self._take_decided(message)
                case Pending(transactions):
                    self._take_transactions(transactions)
                case ConsensusStatus():
                    self._answer(sender, message)
        except Rejection as rejection:
            self.around.trace(f"{self.number} refuses a {type(message).__name__} from {sender}: {rejection}")

    def _answer(self, sender: int, status: ConsensusStatus) -> None:
        if status.height < self.machine.height:
            for decided in self.chain.decisions[status.height - 1 :][:MAX_BLOCKS_IN_ANSWER]:
                self._send(sender, decided)
        elif status.height == self.machine.height:
            missing = self.machine.missing(status)
            for message in (*missing.votes, *missing.proposals):
                self._send(sender, message)

    def _take_agreement(self, sender: int, message: Vote | ProposalMessage) -> None:
        """As `ConsensusDriver._take_message`; what an honest node sends is never refused."""
        if isinstance(message, ProposalMessage):
            self.around.oracle.blocks.setdefault(message.block.id, message.block)
        try:
            received = self._filter.receive(message, sender)
        except Rejection as rejection:
            if self._is_from_honest(message):
                raise HonestRefusedError(f"node {self.number}: {rejection}") from rejection
            raise
        if isinstance(received, LatePrecommit):
            self._accuse(*received.evidence)
            self.chain.extend_commit(self._filter.decided.commit)
        elif isinstance(received, VoteReceived):
            self._feed(replace(received, sender=self.around.accounts[sender]))
        elif received is not None:
            self._feed(received)

    def _is_from_honest(self, message: Vote | ProposalMessage) -> bool:
        """Whether an honest node signed this, and it arrived as it was."""
        oracle = self.around.oracle
        try:
            verify_message(self.chain.chain_id, message)
        except Rejection:
            return False
        if isinstance(message, Vote):
            return message.validator in oracle.honest
        return message.block.id in oracle.proposed and message.proposal.proposer in oracle.honest

    def _is_timely(self, message: ProposalMessage) -> bool:
        is_timely = self._moment().accepts(message.block.header.time_ms, message.proposal.round)
        if is_timely:
            self.around.oracle.timely.add((self.number, message.block.id))
        return is_timely

    def _moment(self) -> BlockClock:
        return BlockClock(
            parameters=self.chain.genesis.parameters,
            clock_ms=self.local_ms,
            parent_ms=self.chain.time_ms,
            chain_then_ms=self._chain_then_ms,
            passed_ms=self._steady_ms - self._decided_ms,
        )

    def _take_decided(self, decided: Decided) -> None:
        """As `ConsensusDriver._take_final`: checked by its commit, whatever the own machine thinks."""
        block, commit = decided.block, decided.commit
        if block.height != self.machine.height:
            return
        verify_final(self.chain.chain_id, self.chain.validators, block.header, commit)
        if not self.chain.is_valid(block):
            raise Rejection(Reason.WRONG_ROOT, block=block.id)
        self._apply(block, commit)

    # Transactions

    def submit(self, *transactions: Transaction) -> None:
        """Take in what a client hands over; a process that is down misses it."""

        def take() -> None:
            self._take_transactions(transactions)
            self._broadcast(Pending(transactions))

        self._guarded(take)

    def submit_own(self, transaction: Transaction) -> None:
        """A transaction of this node's own account; raises `Rejection`."""
        self._mempool.add(transaction)
        self._broadcast(Pending((transaction,)))
        self._wake()

    def _take_transactions(self, transactions: tuple[Transaction, ...]) -> None:
        for transaction in transactions:
            if not self.chain.contains(transaction.id):
                try:
                    self._mempool.add(transaction)
                except Rejection:
                    continue
        self._wake()

    def _check(self, transaction: Transaction) -> None:
        self.chain.check(transaction, self._moment().expected_ms)

    def _wake(self) -> None:
        """As `ConsensusDriver._work_in_ms`: tell the machine when there is work, else look again when it is due."""
        if self.machine.is_awake:
            return
        wait_ms = self._moment().work_in_ms(ledger.next_deadline_ms(self.chain.genesis, self.chain.tree))
        if self._mempool.has_work() or wait_ms <= 0:
            self._feed(WorkAvailable())
            return
        alarm = self.machine.height, self._steady_ms + wait_ms
        if self._alarm != alarm:
            self._alarm = alarm
            self.later(self.clock.virtual_ms(wait_ms), self._ring)

    def _ring(self) -> None:
        self._alarm = None
        self._wake()

    # Effects

    def _feed(self, event: Input) -> None:
        """Inputs queue up: the effects of one are done before the next is taken."""
        self._inputs.append(event)
        self._drain()

    def _drain(self) -> None:
        if self._is_running:
            return
        self._is_running = True
        try:
            while self._inputs:
                self._step(self._inputs.popleft())
        finally:
            self._is_running = False

    def _step(self, event: Input) -> None:
        is_counted = self.machine.current_step is not Step.DECIDED
        machine = self.machine
        try:
            effects = machine.step(event)
        except Rejection as rejection:  # what others send is judged before it gets here
            raise HonestRefusedError(f"node {self.number}: {rejection}") from rejection
        if is_counted:
            self._note_delivery(machine, event)
        self.highest_round = max(self.highest_round, machine.round)
        self._execute_all(effects)

    def _note_delivery(self, machine: Machine, event: Input) -> None:
        """Tell the oracle what this machine gets to know, of the rounds that it certainly keeps."""
        if isinstance(event, VoteReceived | ProposalReceived) and self.is_honest:
            message = event.vote if isinstance(event, VoteReceived) else event.message
            round_ = message.round if isinstance(message, Vote) else message.proposal.round
            if 0 <= machine.round - round_ <= 1:
                self.around.oracle.delivers(self.number, self.incarnation, message)

    def _execute_all(self, effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            self._pass(f"before {type(effect).__name__}")
            self._execute(effect)
            self._pass(f"after {type(effect).__name__}")

    def _execute(self, effect: Effect) -> None:
        match effect:
            case Persist(record):
                self._wal.persist(record)
            case SignVote():
                self._sign_vote(effect)
            case SignProposal():
                self._sign_proposal(effect)
            case SendVote(message) | SendProposal(message):
                self._send_own(message, is_sent_again=True)
            case SendCertificate(votes):
                self._send_certificate(votes)
            case Schedule(timeout, duration_ms):
                self.later(self.clock.virtual_ms(duration_ms), lambda: self._time_out(timeout))
                first_ms = int(SHARE_FOR_GONE * duration_ms)
                self.later(self.clock.virtual_ms(first_ms), lambda: self._look_for_leader(timeout))
            case BuildBlock(height, round_):
                self.later(BUILD_MS + self.around.company_ms, lambda: self._build(height, round_))
            case Decide(block, commit):
                self._apply(block, commit)
            case Contradiction():
                self._accuse(effect)

    def _time_out(self, timeout: TimeoutElapsed | CertificateDue) -> None:
        if timeout.height == self.machine.height:
            self._feed(timeout)

    def _look_for_leader(self, timeout: TimeoutElapsed | CertificateDue) -> None:
        """As `ConsensusDriver._sleep_timeout`; the time-out comes again in the end, and changes nothing then."""
        connected = self.around.connected(self.number)
        if is_in_vain(timeout, self.machine.leader, connected, self.chain.validators):
            self._time_out(timeout)

    def _sign_vote(self, intent: SignVote) -> None:
        vote = self._wal.sign_vote(intent)
        self._pass("signed")
        self._send_own(vote, first_receivers(self._peers, self.chain.validators, self.account, intent.collector))
        self._inputs.append(VoteReceived(vote))

    def _sign_proposal(self, intent: SignProposal) -> None:
        message = self._wal.sign_proposal(intent)
        self._pass("signed")
        self._send_own(message)
        self._inputs.append(ProposalReceived(message, is_valid=True))

    def _send_certificate(self, votes: tuple[Vote, ...]) -> None:
        """One message in the product; here each of its votes may be lost by itself."""
        for number, account in self._peers.items():
            for vote in votes if account in self.chain.validators else ():
                self._send(number, vote)

    def _send_own(
        self, message: Vote | ProposalMessage, receivers: Iterable[int] | None = None, *, is_sent_again: bool = False
    ) -> None:
        voting = Voting(self.number, self.chain.validators, is_sent_again)
        self.around.oracle.signs(message, voting)
        self.around.trace(f"{self.number} signs {_told(message)}")
        for number in self._peers if receivers is None else receivers:
            self._send(number, message)

    def _accuse(self, *found: Contradiction) -> None:
        for contradiction in found:
            self._keep_evidence(make_evidence(contradiction.first, contradiction.second))

    def _keep_evidence(self, evidence: Evidence) -> None:
        """As `bflnode.node.bft.evidence_pool`: kept until the offender has been punished."""
        offender = evidence.offender
        self.around.trace(f"{self.number} has evidence against {offender.hex()[:8]}")
        if self.is_honest:
            self.around.oracle.accuses(self.number, evidence.height, offender)
        if offender not in (self.account, *self.evidence_pool):
            self.evidence_pool[offender] = sign_transaction(self.key, self.chain.chain_id, evidence)
            self._review()

    def _review(self) -> None:
        """Send what is still worth sending, forget what is settled."""
        for offender, transaction in list(self.evidence_pool.items()):
            try:
                self._check(transaction)
            except Premature:
                continue
            except Rejection:
                self.evidence_pool.pop(offender, None)
                continue
            if not self.around.are_accusations_held:
                self._take_transactions((transaction,))
                self._broadcast(Pending((transaction,)))

    def _build(self, height: int, round_: int) -> None:
        """As `ConsensusDriver._build`: once who should be waited for had its time."""
        parameters, attendance = self.chain.genesis.parameters, current_attendance(self.chain.tree)
        latest_ms = BUILD_MS + self.around.company_ms + min(PATIENCE_MS, parameters.vote_timeout_ms)
        time_ms = self.next_ms

        def look() -> None:
            if (height, round_) != (self.machine.height, self.machine.round):
                return
            is_late = self._moment().passed_ms >= latest_ms
            if is_late or not self._filter.decided.should_wait(attendance, parameters, time_ms):
                self._feed(BlockBuilt(self._new_block(round_)))
            else:
                self.later(LOOK_AGAIN_MS, look)

        look()

    @property
    def next_ms(self) -> int:
        """The time of a block that this node makes now."""
        return self._moment().proposed_ms()

    def _new_block(self, round_: int) -> Block:
        candidates = by_priority(self._mempool.candidates())
        return self.chain.build(round_, self.account, self._moment().proposed_ms(round_), candidates)

    def _apply(self, block: Block, commit: BlockCommit) -> None:
        """Make a block final: database, then mempool and log, then the next height."""
        decided = Decided(block, commit)
        if self.is_honest:
            self.around.oracle.decides(self.number, self.chain, decided)
        self._pass("before the batch")
        self.chain.apply(block, commit)
        self._pass("after the batch")
        if self.is_honest:
            self.around.trace(f"{self.number} decides {block.height} {block.id.hex()[:8]} in round {commit.round}")
            self.around.decided(self.chain)
        self._accuse(*self._filter.end(block, commit))
        self.chain.extend_commit(self._filter.decided.commit)
        self._chain_then_ms = self._moment().chain_after_ms(block.header.time_ms)
        self._decided_ms = self._steady_ms
        self._mempool.settle(block.transactions)
        if block.height % COMPACT_EVERY == 0:
            self._wal.compact(block.height)
        self._begin_height()

    def _begin_height(self) -> None:
        """A new machine; inputs still queued were for the old one."""
        self._inputs.clear()
        height = self.chain.height + 1
        self.machine = Machine(
            self.account if self._may_sign(height) else None,
            self.chain.genesis.parameters,
            height=height,
            validators=self.chain.validators,
            leader=self.chain.leader,
            collects=self.around.collects,
        )
        self._show_presence()
        early = self._filter.begin(self.machine, self.chain.validators)
        self._execute_all(self.machine.start(self._wal.records(height)))
        for message, sender in early:
            self._take(sender, message)
        self._review()
        self._wake()
        self._learner.look()
        self._drain()

    def _show_presence(self) -> None:
        """As `ConsensusDriver._show_presence`."""
        precommit = self._filter.decided.precommit_of(self.account)
        if precommit is not None and self.around.collects:
            for number in [number for number, account in self._peers.items() if account == self.machine.leader]:
                self._send(number, precommit)

    def _may_sign(self, height: int) -> bool:
        return why_silent(self._wal, height, self._filter.decided.precommit_of(self.account)) is None

    # Sending

    @property
    def local_ms(self) -> int:
        """What this node's clock shows."""
        return self.clock.local_ms(self.around.scheduler.now_ms)

    @property
    def _steady_ms(self) -> int:
        return self.clock.steady_ms(self.around.scheduler.now_ms)

    def _seconds(self) -> float:
        return self.around.scheduler.now_ms / 1000

    def _send(self, receiver: int, message: Message) -> None:
        self.around.network.send(self.number, receiver, message)

    def _broadcast(self, message: Message) -> None:
        for number in self._peers:
            self._send(number, message)

    @property
    def _peers(self) -> dict[int, AccountId]:
        """The others and their accounts."""
        return {number: self.around.accounts[number] for number in self.around.numbers if number != self.number}

    def _send_status(self) -> None:
        others = list(self._peers)
        waiting, status = self._mempool.candidates(), self.machine.status()
        for number in self.around.random.sample(others, min(STATUS_PEERS, len(others))):
            self._send(number, status)
            if waiting:
                self._send(number, Pending(waiting))


def _told(message: Vote | ProposalMessage) -> str:
    if isinstance(message, Vote):
        content = message.block_id.hex()[:8] if any(message.block_id) else "nil"
        return f"{message.kind.name.lower()} {message.height}/{message.round} {content}"
    proposal = message.proposal
    return f"proposal {proposal.height}/{proposal.round} {proposal.block_id.hex()[:8]} valid {proposal.valid_round}"
