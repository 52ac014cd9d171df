"""Genesis: everything that consensus needs and that no block says.

People read and write it as JSON; its canonical bytes, and nothing else, give the chain id. The numbers that a new
network starts with are here too: BFLN's for learning, ours for agreement.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cached_property
from types import MappingProxyType
from typing import Annotated

from bflnode.consensus.codec.encoding import MAX_ITEMS, encode
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.record_json import RecordJsonError, format_record, parse_record
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import (
    MAX_ATTENDANCE_WINDOW,
    MAX_CLIENTS,
    MAX_SUPPLY,
    MAX_VALIDATORS,
    TOKEN,
    AccountId,
    Amount,
    AtMost,
    Between,
    BlobId,
    BlockId,
    ChainId,
    Hash,
    HeaderTime,
    Unsigned,
)

from .block import Validator
from .edition import FIRST_EDITION, LATEST_EDITION, EditionRules, rules_of
from .specification import (
    PERMILLE,
    STRATEGY_RULES,
    AggregationFunctionId,
    Deadlines,
    ProbeMode,
    StrategyDefaults,
    StrategyId,
    TaskSpecification,
    Weighting,
    specification_faults,
    unsupported_choice,
)
from .terms import Pay, Terms, name_faults, terms_faults, unsupported_term

MAX_GENESIS_BYTES = 1024 * 1024
"""Largest canonical genesis: thousands of accounts."""

MAX_PAST_BYTES = 256 * 1024 * 1024
"""Largest `Genesis.past`, which the limits on a genesis do not count: 70 years of daily tasks with 200 sites."""

MAX_GENESIS_ACCOUNTS = 4096
"""Most accounts: the longest canonical array."""

MAX_MEMBERS = MAX_VALIDATORS
"""Most members with a vote: an UPGRADE holds this many approvals."""

MAX_GENESIS_TASKS = 16
"""Most treasury tasks: they run one after the other, and later ones can be published."""

MAX_GENESIS_TEXT = 8 * 1024 * 1024
"""Most characters of a genesis file: the largest genesis takes about a megabyte, indented."""

NO_ADMISSION_KEY = AccountId(bytes(32))
"""The `admission_key` of a chain whose admission is retired from the start, with `EditionRules.has_closed_founding`."""

DEFAULT_HOSTILE_PERMILLE = 200
"""A fifth: of five clients one may be hostile."""

DEFAULT_RULE = StrategyId.PRIOR_ROWS
"""docs/internals/papers.md compares it with other methods, including PAA, which is the paper's."""


DEFAULTS_BY_RULE: Mapping[StrategyId, StrategyDefaults] = MappingProxyType(
    {rule: entry.defaults for rule, entry in STRATEGY_RULES.items()}
)
"""The task defaults of each aggregation strategy."""


class GenesisError(ValueError):
    """A genesis makes no sense; the message says where, what is wrong and what to do."""


class Mode(IntEnum):
    """Who leads and who aggregates."""

    CACC = 1
    """BFLN's packing queue of cluster centroids."""


@dataclass(frozen=True, slots=True)
class Parameters(Record):
    """Numbers that every node must use alike.

    All times but the time-outs and the clock tolerance are compared with header time.
    """

    block_interval_ms: Annotated[int, Between(0, 3_600_000)]
    """Least time between blocks."""
    heartbeat_ms: Annotated[int, Between(100, 86_400_000)]
    """Most time between blocks: an earlier one is made when a transaction waits or a deadline is due."""
    clock_tolerance_ms: Annotated[int, Between(1, 3_600_000)]
    """How far a first proposal's time may be from a validator's own clock."""
    max_step_ms: Annotated[int, Between(1, 86_400_000)]
    """How far one block may move the clock of a learning round."""
    propose_timeout_ms: Annotated[int, Between(1, 3_600_000)]
    """Tendermint's, for round 0, as is the next."""
    vote_timeout_ms: Annotated[int, Between(1, 3_600_000)]
    timeout_step_ms: Annotated[int, Between(1, 3_600_000)]
    """What each further round adds to both."""
    admission_amount: Amount
    """What a newcomer's account begins with."""
    copy_memory_rounds: Annotated[int, Between(1, 10_000)]
    """Learning rounds over which a base or output model may not be resubmitted."""
    minimum_stake: Annotated[int, Between(1, MAX_SUPPLY)]
    """Fewest bonded micro-tokens of a validator."""
    unbonding_ms: Annotated[int, Between(1, 365 * 86_400_000)]
    """How long unbonded tokens stay slashable before they are free."""
    jail_ms: Annotated[int, Between(1, 365 * 86_400_000)]
    """How long a validator must have been in no commit to be jailed, and then waits at least before UNJAIL."""
    attendance_window: Annotated[int, Between(1, MAX_ATTENDANCE_WINDOW)]
    """Blocks over which missed commits are counted."""
    missed_to_jail: Annotated[int, Between(1, MAX_ATTENDANCE_WINDOW)]
    """Commits that a validator must have missed, of the window's, to be jailed."""


@dataclass(frozen=True, slots=True)
class GenesisAccount(Record):
    """An account that exists from the start, with its free balance."""

    account: AccountId
    balance: Amount


@dataclass(frozen=True, slots=True)
class GenesisOffer(Record):
    """A vote, and any stake, that an account or its heir gets once its node has caught up."""

    account: AccountId
    stake: Amount


@dataclass(frozen=True, slots=True)
class GenesisTask(Record):
    """A treasury task: its escrow is in the supply from the start."""

    specification: TaskSpecification
    requester: AccountId
    escrow: Amount
    terms: Terms | None = None
    """The task's terms, which are valid only where `EditionRules.has_contracts` holds."""
    proposes_blocks: bool = False
    """Whether its packing queue proposes blocks although it has terms. A published task cannot ask for this."""
    alternates_proposers: bool = False
    """Whether it keeps its own packing queue, which proposes blocks only at even heights and while the task runs."""
    repeats: bool = False
    """Whether a new task with the same settings follows it; see `economy.repetition`."""


@dataclass(frozen=True, slots=True)
class Origin(Record):
    """The last final block of the chain that a genesis continues."""

    chain_id: ChainId
    height: Unsigned
    block: BlockId
    first_edition: Annotated[int, Between(FIRST_EDITION, LATEST_EDITION)]
    """The edition that the consortium was founded with, which fixes the delta of its members' privacy limits."""


@dataclass(frozen=True, slots=True)
class PastClient(Record):
    """A registration on an earlier chain."""

    account: AccountId
    samples: Unsigned
    data_commitment: Hash
    revealed: Annotated[bytes, AtMost(MAX_GENESIS_BYTES)]
    """Bit i says that round i of a private task is charged to the client."""
    is_summed: bool
    """Whether a masked sum over the task's cohort included the client."""


@dataclass(frozen=True, slots=True)
class PastTask(Record):
    """A task of an earlier chain. No consensus rule reads it: it carries spent privacy to a continued network."""

    id: Hash
    specification: TaskSpecification
    terms: Terms | None
    requester: AccountId
    clients: Annotated[tuple[PastClient, ...], AtMost(MAX_GENESIS_ACCOUNTS)]
    cohort: Annotated[tuple[AccountId, ...], AtMost(MAX_GENESIS_ACCOUNTS)] = ()


@dataclass(frozen=True)
class Genesis(Record):
    """The start of a chain. Accounts and validators ascend by key."""

    name: Annotated[str, AtMost(64)]
    time_ms: HeaderTime
    mode: Mode
    parameters: Parameters
    accounts: Annotated[tuple[GenesisAccount, ...], AtMost(MAX_GENESIS_ACCOUNTS)]
    validators: Annotated[tuple[Validator, ...], AtMost(MAX_VALIDATORS)]
    queue: Annotated[tuple[AccountId, ...], AtMost(MAX_CLIENTS)]
    admission_key: AccountId
    admission_pool: Amount
    tasks: Annotated[tuple[GenesisTask, ...], AtMost(MAX_GENESIS_TASKS)]
    beacon: Hash
    edition: Annotated[int, Between(FIRST_EDITION, LATEST_EDITION)] = FIRST_EDITION
    """Which corrected rules the chain begins with; see `edition`."""
    origin: Origin | None = None
    """Set by `found --continue`, as is the next."""
    past_tasks: Annotated[tuple[PastTask, ...], AtMost(MAX_ITEMS)] = ()
    members: Annotated[tuple[AccountId, ...], AtMost(MAX_MEMBERS)] = ()
    """The accounts with one vote each in decisions and upgrades, ascending. If empty, bonded stake votes."""
    has_fixed_validators: bool = False
    """Whether BOND is refused, so that only a decision adds a validator."""
    past_hash: Hash | None = None
    """Commits to `past`."""
    past: Annotated[bytes, AtMost(MAX_PAST_BYTES)] = field(default=b"", repr=False)
    """The tasks after `past_tasks`, where they do not fit there; see the module `past`. A node needs them to start."""
    offers: Annotated[tuple[GenesisOffer, ...], AtMost(MAX_GENESIS_ACCOUNTS)] = ()
    """The seats that a continuation keeps for absent members, ascending by account."""

    @property
    def without_past(self) -> "Genesis":
        """The genesis as the chain id and proofs have it."""
        return replace(self, past=b"") if self.past else self

    @cached_property
    def chain_id(self) -> ChainId:
        """The chain's id: the tagged hash of the canonical genesis."""
        return ChainId(tagged_hash("genesis", self.without_past.to_bytes()))

    @property
    def first_edition(self) -> int:
        """The edition that the consortium was founded with, before any continuation."""
        return self.edition if self.origin is None else self.origin.first_edition

    @property
    def has_admission_key(self) -> bool:
        """Whether ADMIT is possible at the start. A continued network has retired its key."""
        is_closed = self.admission_key == NO_ADMISSION_KEY and rules_of(self.edition).has_closed_founding
        return self.origin is None and not is_closed

    @property
    def founding_tasks(self) -> tuple[GenesisTask | PastTask, ...]:
        """The tasks that define the consortium's data, also in a continued network."""
        return self.tasks or self.past_tasks[:1]

    @cached_property
    def supply(self) -> int:
        """All micro-tokens at the start: free, bonded, in the pool and in escrow."""
        free = sum(entry.balance for entry in self.accounts)
        bonded = sum(validator.stake for validator in self.validators)
        return free + bonded + self.admission_pool + sum(task.escrow for task in self.tasks)


def parse_genesis(text: str) -> Genesis:
    """Read a genesis from JSON.

    Raises:
        GenesisError: with the path in the document, what is wrong there, and what to do about it.
    """
    past = re.search(r'"past":\s*"([0-9a-f]*)', text)
    if len(text) - (past.end(1) - past.start(1) if past else 0) > MAX_GENESIS_TEXT:
        raise GenesisError(f"genesis: {len(text)} characters, at most {MAX_GENESIS_TEXT}; is this the right file?")
    try:
        genesis = parse_record(Genesis, text, "genesis")
    except RecordJsonError as error:
        raise GenesisError(str(error)) from error
    validate_genesis(genesis)
    return genesis


def format_genesis(genesis: Genesis) -> str:
    """The genesis as JSON for people; `parse_genesis` reads it back."""
    return format_record(genesis)


def validate_genesis(genesis: Genesis) -> None:
    """Check the rules that span fields.

    Raises:
        GenesisError: for the first one that is broken.
    """
    _require_ascending("accounts", [entry.account for entry in genesis.accounts])
    validators = [validator.account for validator in genesis.validators]
    _require_ascending("validators", validators)
    _require(bool(validators), "validators", "is empty", "add at least one: only validators can produce blocks")
    for index, member in enumerate(genesis.queue):
        path = f"queue[{index}]"
        _require(member in validators, path, "is not a validator", "remove it or add it to the validators")
        _require(member not in genesis.queue[:index], path, "is in the queue twice", "remove it")
    parameters = genesis.parameters
    _require(
        parameters.block_interval_ms < parameters.heartbeat_ms,
        "parameters.heartbeat_ms",
        f"{parameters.heartbeat_ms} is not above block_interval_ms, {parameters.block_interval_ms}",
        "raise it: it is the maximum time between two blocks, and the interval is the minimum",
    )
    rules = rules_of(genesis.edition)
    _require(
        parameters.block_interval_ms < parameters.propose_timeout_ms or not rules.checks_propose_timeout,
        "parameters.propose_timeout_ms",
        f"{parameters.propose_timeout_ms} is not above block_interval_ms, {parameters.block_interval_ms}",
        "raise it: validators would give up on a proposer that is still waiting for the interval to pass",
    )
    _require(
        rules.has_continuation or (genesis.origin is None and not genesis.past_tasks),
        "origin",
        f"is not supported by edition {genesis.edition}",
        "make the file again with `bflnode found --continue`",
    )
    _validate_members(genesis)
    _validate_offers(genesis)
    _validate_past(genesis)
    _require(
        parameters.missed_to_jail <= parameters.attendance_window,
        "parameters.missed_to_jail",
        f"{parameters.missed_to_jail} is above attendance_window, {parameters.attendance_window}",
        "lower it: nobody can miss more commits than are counted",
    )
    for index, validator in enumerate(genesis.validators):
        _require(
            validator.stake >= parameters.minimum_stake,
            f"validators[{index}].stake",
            f"{validator.stake} is below parameters.minimum_stake, {parameters.minimum_stake}",
            "raise it, or lower the minimum",
        )
    for index, task in enumerate(genesis.tasks):
        is_allowed = task.terms is None or rules_of(genesis.edition).has_contracts
        fault = f"are present, but edition {genesis.edition} does not support published tasks"
        _require(is_allowed, f"tasks[{index}].terms", fault, "remove them, or name a later edition")
        is_allowed = task.terms is None or not task.terms.is_of_tables or rules_of(genesis.edition).has_tables
        fault = f"have a schema or an epsilon, which edition {genesis.edition} does not support"
        _require(is_allowed, f"tasks[{index}].terms", fault, "remove them, or name a later edition")
        term = unsupported_term(task.terms, rules_of(genesis.edition))
        fault = f"is not supported by edition {genesis.edition}"
        _require(not term, f"tasks[{index}].terms.{term}", fault, "remove it, or name a later edition")
        choice = unsupported_choice(task.specification, rules)
        _require(not choice, f"tasks[{index}].specification.{choice}", fault, "change it, or name a later edition")
        is_allowed = not task.proposes_blocks or rules.has_proposing_tasks
        _require(is_allowed, f"tasks[{index}].proposes_blocks", fault, "remove it, or name a later edition")
        path = f"tasks[{index}].alternates_proposers"
        if task.alternates_proposers:
            _require(rules.has_proposing_tasks, path, fault, "remove it, or name a later edition")
            has_own_queue = task.terms is not None and not task.proposes_blocks
            _require(has_own_queue, path, "is set, but the task's queue proposes all blocks", "remove it")
        if task.repeats:
            path = f"tasks[{index}].repeats"
            _require(rules.has_repeating_tasks, path, fault, "remove it, or name a later edition")
            is_allowed = task.terms is not None and task.terms.pay is not Pay.SHAPLEY
            _require(is_allowed, path, "needs terms that pay by cluster size", "remove it")
        for broken in name_faults(task.specification, task.terms, rules_of(genesis.edition)):
            _require(False, f"tasks[{index}].{broken.field}", broken.text, broken.remedy)
        _validate_task(f"tasks[{index}]", task, rules)
    _require(
        genesis.supply <= MAX_SUPPLY,
        "accounts",
        f"balances, stakes, pool and escrows add up to {genesis.supply} micro-tokens",
        f"lower them to {MAX_SUPPLY} or less in total",
    )


def past_hash(past: bytes) -> Hash:
    """The `Genesis.past_hash` of these packed tasks."""
    return tagged_hash("past-tasks", past)


def task_id(index: int, task: GenesisTask) -> Hash:
    """The id of a treasury task; `index` is its place in the genesis and keeps two equal tasks apart."""
    return tagged_hash("genesis-task", encode((index, task.to_value())))


def default_parameters() -> Parameters:
    """Parameters for a network of ordinary machines on the internet."""
    return Parameters(
        block_interval_ms=100,
        heartbeat_ms=60_000,
        clock_tolerance_ms=5_000,
        max_step_ms=30_000,
        propose_timeout_ms=1_500,
        vote_timeout_ms=500,
        timeout_step_ms=500,
        admission_amount=5 * TOKEN,
        copy_memory_rounds=10,
        minimum_stake=TOKEN,
        unbonding_ms=21 * 86_400_000,
        jail_ms=600_000,
        attendance_window=100,
        missed_to_jail=95,
    )


def default_deadlines() -> Deadlines:
    """Deadlines of a learning round for ordinary machines; phases close early when everybody has acted."""
    return Deadlines(
        registration_ms=600_000,
        commit_ms=600_000,
        reveal_ms=60_000,
        available_ms=300_000,
        aggregate_ms=120_000,
        attest_ms=300_000,
        grace_permille=500,
        grace_floor_ms=2_000,
    )


def default_task(
    *, name: str, architecture: str, classes: int, model_bytes: int, initial_model: BlobId, probe_set: BlobId
) -> TaskSpecification:
    """A task with the numbers of BFLN's evaluation; what it does not say is ours: psi, tolerance, fewest clients.

    So is the rule with its settings: BFLN's is PAA, with those that `DEFAULTS_BY_RULE` has for it.

    `dataclasses.replace` changes what should differ.
    """
    return TaskSpecification(
        name=name,
        architecture=architecture,
        classes=classes,
        model_bytes=model_bytes,
        initial_model=initial_model,
        rounds=50,
        reward=20 * TOKEN,
        clients_start=20,
        clients_min=2,
        clients_max=20,
        clusters=2,
        rho=2,
        psi=32,
        probe_mode=ProbeMode.PUBLIC,
        probe_set=probe_set,
        validation_set=BlobId(bytes(32)),
        weighting=Weighting.UNIFORM,
        rule=DEFAULT_RULE,
        combination=AggregationFunctionId.MEAN,
        hostile_permille=DEFAULT_HOSTILE_PERMILLE,
        clip_permille=PERMILLE,
        **DEFAULTS_BY_RULE[DEFAULT_RULE],
        tolerance=10,
        deadlines=default_deadlines(),
        epochs=5,
        batch_size=64,
        learning_rate_micro=1_000,
    )


def _validate_past(genesis: Genesis) -> None:
    is_allowed = rules_of(genesis.edition).archives_tasks or genesis.past_hash is None
    _require(is_allowed, "past_hash", f"is not supported by edition {genesis.edition}", "name a later edition")
    _require(
        genesis.past_hash == (past_hash(genesis.past) if genesis.past else None),
        "past",
        "is missing or does not have the hash `past_hash`, so spent privacy would be forgotten",
        "copy the whole file that `bflnode found --continue` wrote",
    )


def _validate_members(genesis: Genesis) -> None:
    for name in ("members", "has_fixed_validators"):
        is_allowed = rules_of(genesis.edition).has_member_votes or not getattr(genesis, name)
        fault = f"is not supported by edition {genesis.edition}"
        _require(is_allowed, name, fault, "remove it, or name a later edition")
    known = {entry.account for entry in genesis.accounts} | {entry.account for entry in genesis.validators}
    for index, member in enumerate(genesis.members):
        path = f"members[{index}]"
        _require(member in known, path, "has no account", "remove it or add it to the accounts")
        is_ascending = index == 0 or member > genesis.members[index - 1]
        _require(is_ascending, path, "is out of order or listed twice", "sort the members, and list each once")


def _validate_offers(genesis: Genesis) -> None:
    is_allowed = rules_of(genesis.edition).votes_on_arrival and genesis.origin is not None
    unstaked = {entry.account for entry in genesis.accounts} - {entry.account for entry in genesis.validators}
    for index, offer in enumerate(genesis.offers):
        path = f"offers[{index}]"
        _require(is_allowed, path, "needs a continued chain of edition 7 or later", "remove it")
        _require(offer.account in unstaked, path, "has no account, or is a validator", "remove it")
        is_usable = offer.stake >= genesis.parameters.minimum_stake if offer.stake else bool(genesis.members)
        _require(is_usable, path, "has less than the minimum stake", "raise its stake")
        is_ascending = index == 0 or offer.account > genesis.offers[index - 1].account
        _require(is_ascending, path, "is out of order or listed twice", "sort the offers, and list each once")


def _validate_task(path: str, task: GenesisTask, rules: EditionRules) -> None:
    specification, terms = task.specification, task.terms
    if terms is None:
        faults = specification_faults(specification)
    else:
        faults = terms_faults(specification, terms, allows_own_probe=rules.has_own_probe_terms)
    for name, fault, remedy in faults:
        _require(False, f"{path}.{name}", fault, remedy)
    _require(terms is None or not terms.sites, f"{path}.terms.sites", "need a published task", "omit them")
    cost = specification.rounds * specification.reward
    _require(
        task.escrow >= cost,
        f"{path}.escrow",
        f"{task.escrow} does not pay {specification.rounds} rounds of {specification.reward}",
        f"raise it to {cost}",
    )


def _require_ascending(name: str, keys: list[AccountId]) -> None:
    for index in range(1, len(keys)):
        path = f"{name}[{index}].account"
        _require(keys[index] != keys[index - 1], path, "is listed twice", "merge the two entries")
        _require(keys[index] > keys[index - 1], path, "is out of order", f"sort {name} by account")


def _require(is_right: bool, path: str, fault: str, remedy: str) -> None:
    if not is_right:
        raise GenesisError(f"genesis.{path}: {fault}; {remedy}")
