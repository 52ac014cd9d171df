"""A client of learning rounds: does what `duties` says the account owes, with ids in the place of models.

Every validator is one, and so are accounts without a stake. What a client does badly is its habit.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from hashlib import sha256
from random import Random
from typing import Protocol

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.specification import PERMILLE, ProbeMode, StrategyId
from bflnode.consensus.chain.terms import is_masked
from bflnode.consensus.chain.transaction import (
    AggregateBody,
    Attest,
    Available,
    Body,
    Commit,
    Fault,
    MaskedCommit,
    Probe,
    ProbeOpening,
    Reveal,
    Slot,
    SumAggregate,
    SumOutcome,
    TaskRegister,
    Transaction,
    model_commitment,
    probe_commitment,
    sign_transaction,
)
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.rounds import duties as owed
from bflnode.consensus.rounds.clustering.spectral import cluster, triangle_from_matrix
from bflnode.consensus.rounds.duties import Duty, OfferedModel, duties
from bflnode.consensus.state.tables import ACCOUNTS, has_terms
from bflnode.consensus.state.tree import StateTree

from .simulated_chain import MODEL_BYTES

RETRY_MS = 1_000
"""What is still owed then is done again: a transaction may have been lost."""


class Habit(Enum):
    """How a client works."""

    PROMPT = "prompt"
    LATE = "late"
    """Takes longer than its phases last, now and then."""
    DROPPED = "dropped"
    """Registers, and is never heard of again."""
    SECRETIVE = "secretive"
    """Commits and doesn't reveal."""
    COPIER = "copier"
    """Commits to the first validator's model, whose salt it need not know."""
    WITHHOLDER = "withholder"
    """Serves its model to half of the committee."""
    IDLE_AGGREGATOR = "idle aggregator"
    """Does everything but aggregate, and post a PROBE."""
    FALSE_AGGREGATOR = "false aggregator"
    """Publishes outputs that aren't the mean."""
    CONTRARY = "contrary"
    """Attests the opposite, and finds no model."""


FALSE_OUTPUT = b"false"
"""How an output that isn't the mean begins."""


class Host(Protocol):
    """The node that a client lives in."""

    def submit_own(self, transaction: Transaction) -> None: ...

    def later(self, delay_ms: int, action: Callable[[], None]) -> None: ...


@dataclass(frozen=True, slots=True)
class Client:
    """An account that learns.

    Attributes:
        key: its key.
        habits: of all clients: a committee member knows whose models it can fetch.
        genesis: of the chain.
        random: draws how long it takes.
        training_ms: how long it trains; 0 for next to nothing.
        samples: what it says it has.
    """

    key: SecretKey
    habits: dict[AccountId, Habit]
    genesis: Genesis
    random: Random
    training_ms: int = 0
    samples: int = 100

    @property
    def account(self) -> AccountId:
        return self.key.account

    @property
    def habit(self) -> Habit:
        return self.habits.get(self.key.account, Habit.PROMPT)


class Learner:
    """A client in a running process: all it remembers is what it is at."""

    def __init__(self, client: Client, host: Host, state: Callable[[], StateTree]) -> None:
        self._client = client
        self._host = host
        self._state = state
        self._running: set[Duty] = set()
        self._trained = 0

    def look(self) -> None:
        """Begin what is owed and not begun."""
        current = set(self._owed())
        self._running &= current
        for duty in self._owed():
            if duty not in self._running:
                self._running.add(duty)
                self._host.later(self._delay_ms(duty), lambda duty=duty: self._fulfil(duty))

    def _owed(self) -> tuple[Duty, ...]:
        return duties(self._client.genesis, self._state(), self._client.account, has_credential=False)

    def _delay_ms(self, duty: Duty) -> int:
        random = self._client.random
        if isinstance(duty, owed.Train) and duty.slot.number > self._trained:
            return self._client.training_ms + random.randint(1, 60)
        if self._client.habit is Habit.LATE and random.random() < 0.5:
            return random.randint(500, 3_000)
        return random.randint(1, 60)

    def _fulfil(self, duty: Duty) -> None:
        if duty not in self._owed():
            return
        if isinstance(duty, owed.Train):
            self._trained = duty.slot.number
        body = self._body(duty)
        if body is not None:
            try:
                self._host.submit_own(self._sign(body))
            except Rejection:
                body = None
        self._host.later(RETRY_MS, lambda: self._fulfil(duty))

    def _sign(self, body: Body) -> Transaction:
        chain_id = self._client.genesis.chain_id
        nonce = 0
        if isinstance(body, TaskRegister):
            account = ACCOUNTS.get(self._state(), self._client.account)
            nonce = 0 if account is None else account.nonce
        return sign_transaction(self._client.key, chain_id, body, nonce=nonce)

    def _body(self, duty: Duty) -> Body | None:
        habit = self._client.habit
        if habit is Habit.DROPPED and not isinstance(duty, owed.Register):
            return None
        match duty:
            case owed.Register():
                samples = self._client.samples
                return TaskRegister(duty.task, samples, (samples - samples // 2, samples // 2), Hash(bytes(32)))
            case owed.PostProbe():
                return None if habit is Habit.IDLE_AGGREGATOR else self._probe(duty.slot)
            case owed.Train():
                return self._commit(duty)
            case owed.RevealModel():
                return None if habit is Habit.SECRETIVE else self._reveal(duty.slot, duty.commitment)
            case owed.MaskUpdate():
                update = Reveal(duty.slot, self._model(duty.slot), MODEL_BYTES, self._salt(duty.slot))
                return None if habit is Habit.SECRETIVE else update
            case owed.ReleaseUpdate():
                return None
            case owed.FetchAndVote():
                held = set() if habit is Habit.CONTRARY else {m.index for m in duty.models if self._can_fetch(m)}
                return Available(duty.slot, bitmap(held, duty.clients))
            case owed.Aggregate():
                return None if habit is Habit.IDLE_AGGREGATOR else self._aggregate(duty)
            case owed.AttestTo():
                is_false = any(output.startswith(FALSE_OUTPUT) for output in duty.aggregation.outputs)
                fault = Fault.OUTPUT_MISMATCH if is_false != (habit is Habit.CONTRARY) else Fault.NONE
                return Attest(duty.slot, duty.aggregation.transaction, fault, bitmap(set(), len(duty.models)))
            case _:
                raise AssertionError(duty)

    def _commit(self, duty: owed.Train) -> Commit:
        if is_masked(duty.terms):
            key = self._client.key.derive_salt("mask", duty.slot.to_bytes())
            return MaskedCommit(duty.slot, self._commitment(duty.slot, key), key)
        return Commit(duty.slot, self._commitment(duty.slot, self._model(duty.slot)))

    def _commitment(self, slot: Slot, model: BlobId) -> Hash:
        return model_commitment(self._client.genesis.chain_id, slot, self._client.account, model, self._salt(slot))

    def _reveal(self, slot: Slot, commitment: Hash) -> Reveal | None:
        if self._commitment(slot, self._model(slot)) != commitment:
            return None
        return Reveal(slot, self._model(slot), MODEL_BYTES, self._salt(slot))

    def _model(self, slot: Slot) -> BlobId:
        is_copied = self._client.habit is Habit.COPIER
        trainer = self._client.genesis.validators[0].account if is_copied else self._client.account
        task = slot.task if has_terms(self._state(), slot.task) else b""
        return BlobId(sha256(b"model" + trainer + task + slot.number.to_bytes(8, "big")).digest())

    def _salt(self, slot: Slot) -> Hash:
        return self._client.key.derive_salt("commit", slot.to_bytes())

    def _opening(self, slot: Slot) -> ProbeOpening:
        return ProbeOpening(BlobId(bytes([3]) * 32), self._client.key.derive_salt("probe", slot.to_bytes()))

    def _probe(self, slot: Slot) -> Probe:
        opening = self._opening(slot)
        chain_id = self._client.genesis.chain_id
        return Probe(slot, probe_commitment(chain_id, slot, self._client.account, opening.samples, opening.salt))

    def _can_fetch(self, model: OfferedModel) -> bool:
        is_withheld = self._client.habits.get(model.account) is Habit.WITHHOLDER
        return not is_withheld or (self._client.account[0] + model.account[0]) % 2 == 0

    def _aggregate(self, duty: owed.Aggregate) -> AggregateBody:
        matrix = [[_similarity(one, other) for other in duty.models] for one in duty.models]
        found = sorted(set(cluster(matrix, duty.specification.clusters))) + [0] * duty.has_terms
        is_false = self._client.habit is Habit.FALSE_AGGREGATOR
        seed = duty.slot.to_bytes() + self._client.account
        specification = duty.specification
        is_for_all = specification.rule is StrategyId.PRIOR_ROWS and specification.shared_permille == PERMILLE
        outputs = (sha256(seed + bytes([0 if is_for_all else label])).digest() for label in found)
        marked = (FALSE_OUTPUT + output[len(FALSE_OUTPUT) :] if is_false else output for output in outputs)
        if is_masked(duty.terms):
            return SumAggregate(duty.slot, b"", tuple(marked), None, SumOutcome.CONTINUES)
        is_public = specification.probe_mode is ProbeMode.PUBLIC
        opening = None if is_public else self._opening(duty.slot)
        return AggregateBody(
            duty.slot, triangle_from_matrix(matrix), tuple(BlobId(output) for output in marked), opening
        )


def _similarity(one: OfferedModel, other: OfferedModel) -> int:
    """Two planted clusters."""
    if one.account == other.account:
        return 10_000
    return 9_000 if (one.account[0] - other.account[0]) % 2 == 0 else -500
