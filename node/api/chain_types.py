"""The JSON types of RPC responses about a node, its chain, accounts and validators.

Accounts are in their text form, other ids and canonical records hexadecimal, amounts integer micro-tokens, times
milliseconds since the epoch. A record of the chain is a `Json` whose keys are its fields, as
docs/internals/wire.md has them.

Responses about learning are in `learning_types`. `queries.chain_queries` and `rpc.methods` compute the responses.
"""

from collections.abc import Sequence
from typing import Literal, NotRequired, TypeAlias, TypedDict

from .dataset_choice import ChoiceFacts
from .learning_types import Disclosure, JournalEntry, Json
from .query_types import Query
from .round_view import BlockRound, ElectionMethod
from .wait_types import FileDownload, TaskProgress, Wait

# The node


class Traffic(TypedDict):
    """What went over a node's connections since it started: counts by protocol or topic."""

    peers: int
    bytes_in: int
    bytes_out: int
    messages_in: dict[str, int]
    messages_out: dict[str, int]
    refused: dict[str, int]
    """Messages that broke a rule, by reason."""
    dropped: dict[str, int]
    throttled: dict[str, int]
    turned_away: dict[str, int]
    connections: int
    mesh: dict[str, int]
    scores: dict[str, float]
    banned: list[str]


class Trainer(TypedDict):
    """What a node's trainer does; `fraction` is how far it is, from 0 to 1.

    Attributes:
        device_setting: the node's `training.device`.
        device: of the last training: "cpu", "cuda", "recipe" if a recipe chose it, "none" if "cuda" failed, and empty
            before the first.
        device_reason: the GPU's name, or why no GPU trains.
        task: the id of the task whose duty the job is; otherwise empty.
    """

    job: str | None
    fraction: float
    note: str
    waiting: int
    process_id: int | None
    device_setting: str
    device: str
    device_reason: str
    task: NotRequired[str]


class PrivacySpent(TypedDict):
    """The privacy budget that an account has spent, as (epsilon, delta)-DP for any one sample; see docs/privacy.md."""

    epsilon: float
    agreed_epsilon: float
    """Once the tasks that it takes part in have ended."""
    delta: float
    """The delta at which the epsilons hold."""
    right_picks: float


class SharedNoise(TypedDict):
    """An epsilon holds unless more than `colluders` of these members collude; the unconditional one holds always."""

    members: list[str]
    colluders: int
    unconditional_epsilon: float


class PrivacyBudget(PrivacySpent):
    """The same for a node's own account, with what it may still tell."""

    limit: float | None
    left_epsilon: float | None
    tasks_without_noise: list[str]
    """Ids of tasks that used data of this budget without differential privacy; the epsilons do not cover them."""
    shared_noise: NotRequired[SharedNoise]
    is_estimate: NotRequired[bool]
    """The epsilons include costs that were recovered from the chain, as after a restore, and can be too high."""


class PendingTask(TypedDict):
    """A task that waits for the owner's approval."""

    task: str
    name: str
    requester: str
    dataset: str
    epsilon: float | None
    """The task's privacy cost; None, like the next two, if it trains without noise."""
    delta: float | None
    epsilon_after: float | None
    """The dataset's budget once this task and all others have ended."""
    limit: float | None
    is_left_out: NotRequired[bool]
    """The task names other sites, and waits only for this site's consent to that; `obstacle` has the command."""
    tasks_left: NotRequired[int]
    """The further tasks with this epsilon that the budget then covers, each on new data. Absent without a limit, or if
    this task does not fit."""
    net_pay: int
    """Estimated micro-tokens for all remaining rounds, after fees."""
    obstacle: str
    """Why the policy or the budget forbids the task; empty if it can be approved."""
    dataset_choice: NotRequired[ChoiceFacts]
    """Only for the owner, and only if other datasets fit too."""
    model_label: NotRequired[str]
    """The encoder and head, the recipe, or the architecture id."""
    is_exact: NotRequired[bool]
    analysis: NotRequired[str]
    """The kind of an analysis; for a plan, that of its first analysis."""
    query: NotRequired[Query]
    """Added by commands from the home's files; never part of an RPC response."""
    warnings: NotRequired[list[str]]
    """For a task without a query; added by commands, as a query is."""
    sites: NotRequired[list[str]]
    """Names of the only members that may register, if the task names them."""
    members: NotRequired[list[str]]
    """Names of the sites that have registered for a masked task."""
    shared_noise: NotRequired[SharedNoise]
    full_noise: NotRequired[str]
    """Why this site would add its full noise although the task offers shared noise, and how to change that."""
    on_chain: NotRequired[Disclosure]
    has_public_metrics: NotRequired[bool]
    """For a training task, and always false: local metrics need the RPC token."""
    earlier_key_epsilon: NotRequired[float]
    """As in `PrivacyStatus`; `epsilon_after` includes it."""


class PrivacyStatus(TypedDict):
    """The privacy part of a status."""

    privacy: PrivacyBudget | None
    """The home's budget; None while nothing is spent or reserved."""
    separate_budgets: dict[str, PrivacyBudget]
    approval: str
    """Either `manual` or `automatic`."""
    pending_tasks: list[PendingTask]
    privacy_fault: str
    """Why the privacy ledger or the policies cannot be read; empty if they can."""
    earlier_key_epsilon: NotRequired[float]
    """Spent by removed members of this member's name, and part of every budget; only for one that has returned."""


class PrivacyContext(TypedDict):
    """The chain facts and settings that privacy decisions depend on; see `node.privacy.context.GateContext`."""

    tasks: list[Json]
    limit: float
    delta: float
    began_with_fixed_delta: bool
    has_fixed_delta: bool
    is_automatic: bool
    is_client: bool


class Finding(TypedDict):
    """One thing that is wrong, who can end it, and how."""

    cause: str
    whose: str
    text: str
    remedy: str
    goes_on: str


class RoundProgress(TypedDict):
    """The learning round that runs; all is None, 0 or "idle" between two rounds."""

    task: str | None
    round: int | None
    attempt: int | None
    rounds: int | None
    """How many the task has."""
    rule: str | None
    phase: str
    phase_deadline_ms: int | None
    aggregator: str | None
    clients: int
    committed: int
    """Clients that have trained."""
    revealed: int
    """Clients that have shown their models."""
    attested: int
    """Members of the committee that have judged the aggregation."""


class RunningRoundLine(RoundProgress):
    """One of the learning rounds that run concurrently."""

    task_name: str
    task_number: int
    is_cancelled: bool
    """Whether the task was cancelled, which makes this round its last."""


class ChainStatus(RoundProgress):
    """Where a chain is, and this node's account in it."""

    chain: str
    chain_id: str
    height: int
    head: str
    head_time_ms: int
    state_root: str
    account: str
    balance: int
    is_admitted: bool
    is_removed: bool
    """Whether a decision has removed this account, or replaced its key."""
    stake: int
    standing: str
    advice: str
    """What to do; empty where there is nothing."""
    is_halted: NotRequired[bool]
    """Present while a running node finds the chain halted; `advice` then has the cause."""
    validators: int
    members: int | None
    """The number of members with one vote each; None where stake votes."""
    has_vote: bool
    """Whether this account's approval of a decision counts."""
    away: list[str]
    """Validators that have been in no block's commit for a minute."""
    base: int
    """The height that the chain starts from here; 0 for the genesis."""
    task_notes: list[str]
    """Why open tasks, or the last task, have no work or no pay for this account."""
    missing_archives: int
    """Tasks archived before that height whose records no peer has sent yet."""
    running_rounds: list[RunningRoundLine]
    """The keys of `RoundProgress` describe the first of these."""
    settled_rounds: int
    """Of all tasks."""
    verification: str
    accuracy: JournalEntry | None
    """What this node measured last."""


class Status(ChainStatus, PrivacyStatus):
    """A node and its chain at a glance; of a stopped node `pid`, `rpc`, `trainer` and `network` are None."""

    running: bool
    name: str
    home: str
    pid: int | None
    rpc: str | None
    node_id: str
    addresses: list[str]
    version: str
    uptime_ms: int
    peers: int
    syncing: bool
    activity: list[str]
    trainer: Trainer | None
    mempool: int
    network: Traffic | None
    waits: list[Wait]
    downloads: list[FileDownload]
    progress: list[TaskProgress]


class FailingDuty(TypedDict):
    """A duty whose last try failed. `error_type` is empty for a missed deadline, and `round` 0 outside rounds."""

    duty: str
    task: str | None
    round: int
    failures: int
    error_type: str


class Health(TypedDict):
    """Whether a node takes part as it should; `reasons` are the findings as sentences."""

    ready: bool
    reasons: list[str]
    findings: list[Finding]
    warnings: NotRequired[list[Finding]]
    """Findings that leave the node ready; absent if there are none."""
    duties: NotRequired[list[FailingDuty]]
    """For the owner only; absent if no duty is failing."""


class Peer(TypedDict):
    """A connected node."""

    node_id: str
    account: str
    height: int
    version: str
    is_validator: bool
    is_source: bool
    is_follower: bool
    addresses: list[str]
    ip: str | None
    outbound: bool
    clock_offset_ms: int


class Refusal(TypedDict):
    """A connection that one side didn't want."""

    node_id: str
    at_ms: int
    by_us: bool
    reason: str


class Ban(TypedDict):
    """A peer id or an IP address that is kept out; `until_ms` is None for ever."""

    target: str
    until_ms: int | None
    reason: str
    count: int


class Unban(TypedDict):
    """What became of a ban."""

    target: str
    was_banned: bool


class Network(TypedDict):
    """A node's peers, whom it refused or banned, and its traffic."""

    node_id: str
    listening: list[str]
    advertised: list[str]
    n_peers: int
    max_peers: int
    peers: list[Peer]
    known_addresses: int
    refusals: list[Refusal]
    bans: list[Ban]
    network: Traffic


class Agreement(TypedDict):
    """Where agreement on the next block is."""

    height: int
    round: int
    step: str
    leader: str
    is_awake: bool


class Snapshot(TypedDict):
    """A state that a node keeps for others; `state` is the hash of its file."""

    height: int
    block: str
    time_ms: int
    entries: int
    size_bytes: int | None
    state: str


# The chain


class FirstBlock(TypedDict):
    """The block that a chain starts from here, of which only the state is known."""

    height: int
    id: str
    time_ms: int
    state_root: str
    transactions: int


class BlockLine(FirstBlock):
    """A block in a list; `kinds` are those of its transactions."""

    agreement_round: int
    proposer: str
    kinds: list[str]
    size_bytes: int


Head: TypeAlias = FirstBlock | BlockLine
"""The last block in short."""


class TransactionLine(TypedDict):
    """A transaction in a list."""

    id: str
    kind: str
    sender: str
    size_bytes: int


class AccountEntry(TypedDict):
    """An event in an account's history. `change` is what it added to the free balance, or took from it."""

    height: int
    time_ms: int
    change: int
    counterpart: str | None
    reason: str
    task: NotRequired[str]
    category: NotRequired[str]
    """The line of `tx list --totals` that it belongs to; by default its reason."""


class AccountTransaction(TransactionLine, AccountEntry):
    """A transaction that an account sent, or a transfer to it."""

    amount: NotRequired[int]
    round: NotRequired[int]


class AccountTransactions(TypedDict):
    """A page of transactions, newest first. `before` asks for the next page, and is None on the last."""

    transactions: list[AccountTransaction]
    other_changes: list[AccountEntry]
    """The changes of the balance that these transactions do not explain, such as a round's pay."""
    before: int | None


class TransactionDetails(TransactionLine):
    """All of a transaction."""

    nonce: int
    fee: int
    valid_until_ms: int
    body: Json
    signature: str


class IncludedTransaction(TransactionDetails):
    """A transaction, and its place in a block."""

    status: Literal["included"]
    height: int
    index: int
    block: str
    time_ms: int


class WaitingTransaction(TransactionDetails):
    """A transaction that waits for a block; `obstacle` says why it isn't valid yet."""

    status: Literal["waiting"]
    height: None
    obstacle: str | None
    awaited_nonce: NotRequired[int | None]
    """The nonce of the account's earlier transaction, if this one is queued behind it."""


Transaction: TypeAlias = IncludedTransaction | WaitingTransaction
"""Which of the two, `status` says."""


class Block(TypedDict):
    """A block with the commit that made it final."""

    height: int
    id: str
    time_ms: int
    agreement_round: int
    proposer: str
    kinds: list[str]
    state_root: str
    header: Json
    transactions: list[TransactionLine]
    size_bytes: int
    commit: Json
    signers: list[str]
    """The validators whose signatures this node's commit has; another node's may have others. Empty if unknown."""
    other_validators: list[str]
    """The block's remaining validators. A commit needs only a quorum, so they need not have been away."""
    rounds: list[BlockRound]


class Sent(TypedDict):
    """What became of a transaction that was handed in."""

    id: str
    status: str
    height: NotRequired[int | None]
    to: NotRequired[str]
    amount: NotRequired[int]
    """`bflnode transfer` adds the recipient and the amount."""
    is_resumed: NotRequired[bool]
    """Whether a command reports an earlier command's payment, and has made none of its own."""
    sent_ms: NotRequired[int]
    """The time at which that earlier payment was sent."""


class Waiting(TypedDict):
    """Transactions that wait for a block: how many, and the first of them."""

    n_txs: int
    txs: list[TransactionLine]


class SignedHeader(TypedDict):
    """A header with its commit, and the validators whose commit it is, as canonical records."""

    signed: str
    validators: str


class Proof(TypedDict):
    """A proof file, and what it is about."""

    kind: str
    chain_id: str
    start: int
    height: int
    block: str
    time_ms: int
    proof: str
    in_proof: Disclosure
    """The information about sites that anybody who gets the file can read."""


class Fault(TypedDict):
    """The first thing that a verification found wrong."""

    height: int
    check: str
    rule: str
    subject: str
    expected: str
    got: str


class Reexecution(TypedDict):
    """How much of a task was computed again from models; `missing` are those that aren't here."""

    task: str
    settled: int
    reexecuted: int
    possible_from: int | None
    missing: Sequence[str]
    losses: int
    recomputed: int
    not_recomputed: NotRequired[Sequence[str]]
    is_withheld: NotRequired[bool]
    """Whether files are missing that peers do not send, because this node neither validates nor took part."""


class SkippedRounds(TypedDict):
    """A task whose rounds 1 to `rounds` precede the node's first block, and so were not recomputed."""

    task: str
    rounds: int


class Verification(TypedDict):
    """What the check of a whole chain found."""

    is_valid: bool
    chain_id: str
    base: int
    tip: int
    verified: int
    transactions: int
    reexecution: Sequence[Reexecution]
    skipped: NotRequired[Sequence[SkippedRounds]]
    fault: Fault | None


class TaskPayouts(TypedDict):
    """Where the money of a task went."""

    task: str
    name: str
    status: str
    rounds: int
    funded: int
    clients: int
    aggregators: int
    worth: int
    centre: int
    pool: int
    refunded: int
    held: int


class Audit(TypedDict):
    """What came of computing every payout again; `unchecked` has the ids of tasks whose archives are missing."""

    is_valid: bool
    chain_id: str
    base: int
    verified: int
    tip: int
    payouts: int
    tasks: list[TaskPayouts]
    unchecked: list[str]
    fault: Fault | None


# Accounts and validators


class AccountLine(TypedDict):
    """An account in a list."""

    account: str
    is_own: bool
    balance: int
    nonce: int
    stake: int


class Participation(TypedDict):
    """An account's participation in a task; `histogram` has its samples, spread evenly over its classes."""

    task: str
    name: str
    task_number: int
    samples: int
    histogram: list[int]
    base: str
    reputation: int
    misses: int
    is_leaving: bool
    is_analysis: NotRequired[bool]
    publishes_count: bool
    """If false, `samples` and `histogram` are placeholders."""


class BalanceChange(TypedDict):
    """An account's balance after a block that changed it."""

    height: int
    balance: int


class Account(AccountLine):
    """An account: what it has, what it does, and its latest changes."""

    exists: bool
    unbonding: int
    queue_position: int | None
    tasks: list[Participation]
    privacy: PrivacySpent | None
    """None where its models were in no private task."""
    history: list[BalanceChange]
    next_nonce: NotRequired[int]
    """After the transactions that wait for a block; a running node says it."""
    is_removed: bool
    """Whether a decision has removed or replaced this key."""


class Unbonding(TypedDict):
    """Tokens that leave a stake."""

    amount: int
    release_ms: int


class Validator(TypedDict):
    """An account as a validator, whether it is one or not."""

    index: int | None
    """Its place in commits."""
    account: str
    stake: int
    standing: str
    votes: int
    share: float
    jailed: bool
    jailed_until_ms: int | None
    tombstoned: bool
    missed: int
    """Of the last `window` commits, those without it."""
    window: int
    recorded: int
    """The commits in the window so far: fewer than `window` on a young chain."""
    unbonding: list[Unbonding]
    queue_position: int | None
    advice: str


class ValidatorLine(Validator):
    """A validator in a list."""

    is_own: bool


class Offence(TypedDict):
    """A punishment, with the messages that prove a double signature."""

    account: str
    kind: str
    height: int
    time_ms: int
    slashed: int
    transaction: str
    reporter: str | None
    evidence: Json | None


QUEUE_ROLES = {
    "proposes": "proposes blocks and elects this task's aggregators",
    "alternates": "elects this task's aggregators, and proposes every second block while the task runs",
    "elects": "only elects this task's aggregators; it does not propose blocks",
    "unused": "none: this task draws its aggregators from all validators",
    "ended": "none: the task's learning rounds are over",
    "no_task": "none: this chain has no tasks yet, so block proposers are drawn by stake",
}
"""The possible effects of a packing queue."""


class Queue(TypedDict):
    """A task's packing queue and aggregators, and the validators. `role` is a key of `QUEUE_ROLES`."""

    task: str | None
    role: str
    election: ElectionMethod | None
    queues_all_validators: bool
    """Whether every validator with an aggregated model joins the queue. Otherwise only the most central ones do."""
    queue: list[str]
    aggregator: str | None
    line: list[str]
    validators: list[ValidatorLine]
    beacon: str
    admission_pool: int
    supply: int


class Voter(TypedDict):
    """Who votes on an upgrade; `knows_latest` is None where that isn't known."""

    account: str
    stake: int
    is_own: bool
    knows_latest: bool | None


class Edition(TypedDict):
    """Which corrected rules a chain follows, and who could follow the latest."""

    edition: int
    latest_edition: int
    height: int
    chain_id: str
    stake: int
    validators: list[Voter]
    members: list[Voter] | None
    """The members with one vote each; None where the validators vote by stake."""
