"""The valuing of a task that has learned: each way it can end, and that it ends, whoever is silent."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.chain.terms import Terms, seal_of
from bflnode.consensus.chain.transaction import Slot, TaskJudge, TaskUnseal, TaskValue, Transaction, sign_transaction
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import Hash, TransactionId
from bflnode.consensus.economy import shapley_phases
from bflnode.consensus.economy.reputation import reputation_score
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.rounds.duties import duties
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import TASKS
from bflnode.consensus.state.task_tables import (
    SHAPLEY_VALUES,
    VALUATIONS,
    VALUING,
    ShapleyEvaluation,
    ShapleyValue,
    Stage,
)
from bflnode.consensus.state.workspace import BlockContext, Workspace
from tests.consensus.setups import OUTSIDER, START_MS, make_keys, make_setup

from .ended import QUICK_TERMS, make_settled, put_ended
from .losses import planted_losses

KEY = Hash(bytes(range(32)))
TERMS = replace(QUICK_TERMS, seal=seal_of(KEY))
RESERVED = 14_000_003
CENTRE_PART = 1_000_000

ANNA, BEN, CARA, DAN = range(4)
ROUNDS = ({ANNA, BEN, CARA}, {ANNA, BEN, DAN})
BY_ROUNDS = [RESERVED * rounds // 6 for rounds in (2, 2, 1, 1)]


class Chain:
    """Blocks after a task has learned. All four accounts are validators of equal stake, and are named by position."""

    def __init__(self, terms: Terms = TERMS, centres: Iterable[int] = (BEN,), max_step_ms: int = 30_000) -> None:
        setup = make_setup(parameters={"max_step_ms": max_step_ms})
        self.keys = make_keys(setup.actors)
        self.genesis = setup.genesis(self.keys)
        self.tree = genesis_state(self.genesis)
        self.height = 0
        self.time_ms = START_MS
        work = self.open_block(0)
        terms = replace(terms, centres=tuple(self.keys[position].account for position in centres))
        task = put_ended(work, ROUNDS, terms=terms, reserved=RESERVED)
        self.task_id = task.id
        shapley_phases.begin(work, task)
        self.tree.apply(work.changes())

    def open_block(self, after_ms: int) -> Workspace:
        """A block that has begun, so long after the last one."""
        self.height += 1
        self.time_ms += after_ms
        return Workspace(self.genesis, BlockContext(self.height, 0, self.time_ms, self.keys[0].account), self.tree)

    def block(self, *transactions: Transaction, after_ms: int = 100) -> None:
        """Make a block with these transactions."""
        before = sum(money(self.tree).values())
        work = self.open_block(after_ms)
        shapley_phases.advance(work)
        for transaction in transactions:
            assert isinstance(transaction.body, (TaskUnseal, TaskValue, TaskJudge))
            shapley_phases.apply(work, transaction, transaction.body)
        shapley_phases.expire(work)
        self.tree.apply(work.changes())
        assert sum(money(self.tree).values()) == before

    def refusal(self, transaction: Transaction) -> tuple[type[Rejection], Reason]:
        """Why a transaction is refused now."""
        with pytest.raises(Rejection) as caught:
            self.block(transaction)
        return type(caught.value), caught.value.reason

    @property
    def task(self) -> Task:
        task = TASKS.get(self.tree, self.task_id)
        assert task is not None
        return task

    @property
    def valuation(self) -> ShapleyEvaluation:
        found = VALUATIONS.get(self.tree, self.task_id)
        assert found is not None
        return found

    @property
    def paid(self) -> list[int]:
        """What each account got for its models' worth."""
        return [entry.amount for entry in self.worths]

    @property
    def worths(self) -> list[ShapleyValue]:
        found = [SHAPLEY_VALUES.get(self.tree, self.task_id + key.account) for key in self.keys]
        return [entry for entry in found if entry is not None]

    @property
    def acting(self) -> int:
        """The acting computing centre; before there is one the first that is named."""
        centre = next(iter(self.valuation.centres), self.keys[BEN].account)
        return next(at for at, key in enumerate(self.keys) if key.account == centre)

    def sign(self, who: int | SecretKey, body: TaskUnseal | TaskValue | TaskJudge) -> Transaction:
        key = self.keys[who] if isinstance(who, int) else who
        return sign_transaction(key, self.genesis.chain_id, body)

    def unseal(self, key: Hash = KEY) -> Transaction:
        return self.sign(OUTSIDER, TaskUnseal(self.task_id, key))

    def value(self, gains: Sequence[int] = (40, 30, 20, 10), who: int | None = None) -> Transaction:
        """The losses of clients each of whom gains so much in each of its rounds, whoever else is there."""
        by_account = dict(zip((key.account for key in self.keys), gains, strict=True))
        losses = planted_losses(self.tree, self.task, by_account)
        return self.sign(self.acting if who is None else who, TaskValue(self.task_id, losses))

    def judge(self, who: int, is_good: bool = True) -> Transaction:
        return self.sign(who, TaskJudge(self.task_id, self.valuation.value or TransactionId(bytes(32)), is_good))

    def play_to(self, stage: Stage) -> None:
        """Have everybody who is needed act until a stage begins."""
        if stage > Stage.UNSEAL:
            self.block(self.unseal())
        if stage > Stage.VALUE:
            self.block(self.value())
        if stage > Stage.JUDGE:
            self.block(*(self.judge(who) for who in (ANNA, BEN, CARA)))


def test_clients_are_paid_by_worth_once_two_thirds_of_the_committee_agree() -> None:
    chain = Chain()
    chain.play_to(Stage.JUDGE)
    chain.block(chain.judge(ANNA), chain.judge(BEN))
    assert chain.valuation.stage is Stage.JUDGE
    chain.block(chain.judge(DAN))
    assert [entry.value for entry in chain.worths] == [80, 60, 20, 10]
    pot = RESERVED - CENTRE_PART
    assert chain.paid == [pot * value // 170 for value in (80, 60, 20, 10)]
    assert chain.valuation.pot == sum(chain.paid)
    assert chain.valuation.centre_income == RESERVED - sum(chain.paid)
    assert (chain.task.status, chain.task.escrow, chain.task.reserved) == (TaskStatus.DONE, 0, 0)
    assert VALUING.get(chain.tree) is None


def test_who_was_worth_nothing_gets_nothing_and_no_point() -> None:
    chain = Chain()
    chain.block(chain.unseal())
    chain.block(chain.value((40, 0, -20, 10)))
    chain.block(*(chain.judge(who) for who in range(3)))
    assert [amount > 0 for amount in chain.paid] == [True, False, False, True]
    requester = chain.task.requester
    assert [reputation_score(chain.tree, requester, key.account) for key in chain.keys] == [2_000, 1_000, 1_000, 2_000]


def test_without_a_key_the_pot_goes_to_the_clients_by_rounds() -> None:
    chain = Chain()
    for _ in range(3):
        assert chain.valuation.stage is Stage.UNSEAL
        chain.block(after_ms=20_000)
    assert (chain.valuation.stage, chain.task.status) == (Stage.DONE, TaskStatus.DONE)
    assert chain.paid == BY_ROUNDS
    assert chain.valuation.centre_income == 0


def test_samples_of_no_use_are_judged_like_losses_and_pay_by_rounds() -> None:
    chain = Chain()
    chain.block(chain.unseal())
    chain.block(chain.sign(BEN, TaskValue(chain.task_id, b"")))
    chain.block(*(chain.judge(who) for who in range(3)))
    assert (chain.paid, chain.valuation.centre_income) == (BY_ROUNDS, 0)


def test_where_nobody_gained_anything_the_pot_goes_to_the_clients_by_rounds_and_the_centre_is_paid() -> None:
    chain = Chain()
    chain.block(chain.unseal())
    chain.block(chain.value((0, 0, 0, 0)))
    chain.block(*(chain.judge(who) for who in range(3)))
    assert chain.paid == [(RESERVED - CENTRE_PART) * rounds // 6 for rounds in (2, 2, 1, 1)]
    assert chain.valuation.centre_income == RESERVED - sum(chain.paid)


def test_a_centre_that_is_silent_or_refuted_is_replaced_and_the_last_one_leaves_the_pot_to_be_paid_by_rounds() -> None:
    chain = Chain()
    chain.block(chain.unseal())
    centres = chain.valuation.centres
    assert centres[0] == chain.keys[BEN].account
    assert set(centres) <= {key.account for key in chain.keys}
    chain.block(after_ms=20_000)
    assert chain.valuation.centres == centres[1:]
    for left in range(len(centres) - 1, 0, -1):
        assert len(chain.valuation.centres) == left
        chain.block(chain.value())
        chain.block(chain.judge(ANNA, is_good=False))
        assert chain.valuation.stage is Stage.JUDGE
        chain.block(chain.judge(BEN, is_good=False))
    assert (chain.valuation.stage, chain.paid) == (Stage.DONE, BY_ROUNDS)


def test_a_second_centre_delivers_and_is_paid() -> None:
    chain = Chain()
    chain.block(chain.unseal())
    chain.block(after_ms=20_000)
    second = chain.acting
    assert second != BEN
    chain.block(chain.value())
    chain.block(*(chain.judge(who) for who in range(3)))
    assert chain.valuation.centres[0] == chain.keys[second].account
    assert chain.valuation.centre_income > CENTRE_PART


@pytest.mark.parametrize(
    ("judges", "is_passed_on"), [((), True), ((ANNA,), True), ((ANNA, BEN), False)], ids=["nobody", "a fourth", "half"]
)
def test_when_time_is_over_the_word_of_more_than_a_third_is_enough(judges: tuple[int, ...], is_passed_on: bool) -> None:
    chain = Chain()
    chain.play_to(Stage.JUDGE)
    chain.block(*map(chain.judge, judges))
    chain.block(after_ms=10_000)
    assert chain.valuation.stage is (Stage.VALUE if is_passed_on else Stage.DONE)


def test_what_comes_too_early_is_kept_only_from_who_may_be_awaited() -> None:
    chain = Chain()
    assert chain.refusal(chain.value()) == (Premature, Reason.WRONG_PHASE)
    assert chain.refusal(chain.sign(OUTSIDER, TaskValue(chain.task_id, b""))) == (Rejection, Reason.WRONG_PHASE)
    chain.block(chain.unseal())
    others = [at for at in range(4) if chain.keys[at].account in chain.valuation.centres and at != chain.acting]
    assert chain.refusal(chain.value(who=others[0])) == (Premature, Reason.NOT_CENTRE)
    assert chain.refusal(chain.sign(OUTSIDER, TaskValue(chain.task_id, b""))) == (Rejection, Reason.NOT_CENTRE)


def test_each_transaction_is_refused_where_it_does_not_belong() -> None:
    chain = Chain()
    assert chain.refusal(chain.unseal(Hash(bytes(32)))) == (Rejection, Reason.COMMITMENT_MISMATCH)
    assert chain.refusal(chain.sign(ANNA, TaskUnseal(Hash(bytes(32)), KEY))) == (Rejection, Reason.UNKNOWN_TASK)
    bfln = chain.genesis.tasks[0]
    unvalued = next(task for _, task in TASKS.scan(chain.tree) if task.specification == bfln.specification)
    assert chain.refusal(chain.sign(ANNA, TaskUnseal(unvalued.id, KEY))) == (Rejection, Reason.UNSUPPORTED)
    chain.block(chain.unseal())
    assert chain.refusal(chain.unseal()) == (Rejection, Reason.WRONG_PHASE)
    assert chain.refusal(chain.sign(BEN, TaskValue(chain.task_id, bytes(20)))) == (Rejection, Reason.WRONG_SIZE)
    chain.block(chain.value())
    assert chain.refusal(chain.sign(OUTSIDER, chain.judge(BEN).body)) == (Rejection, Reason.NOT_COMMITTEE)
    other = TaskJudge(chain.task_id, TransactionId(bytes(32)), True)
    assert chain.refusal(chain.sign(ANNA, other)) == (Rejection, Reason.WRONG_VALUE)
    chain.block(chain.judge(ANNA))
    assert chain.refusal(chain.judge(ANNA, is_good=False)) == (Rejection, Reason.DUPLICATE)


def test_a_halt_of_the_chain_ends_no_stage() -> None:
    chain = Chain()
    chain.block(chain.unseal())
    chain.block(after_ms=10**9)
    assert chain.acting == BEN
    chain.block(chain.value())
    assert chain.valuation.stage is Stage.JUDGE


def test_only_the_first_rounds_are_valued_where_the_terms_say_so() -> None:
    chain = Chain(replace(TERMS, valued_rounds=1))
    chain.play_to(Stage.DONE)
    assert [entry.value for entry in chain.worths] == [40, 30, 20, 0]
    assert chain.paid[DAN] == 0


def test_each_stage_asks_those_who_can_end_it() -> None:
    chain = Chain()

    def owing() -> dict[str, list[int]]:
        found: dict[str, list[int]] = {}
        for who, key in enumerate(chain.keys):
            for duty in duties(chain.genesis, chain.tree, key.account, has_credential=False, is_client=False):
                found.setdefault(type(duty).__name__, []).append(who)
        return found

    assert owing() == {"UnsealData": [ANNA]}
    chain.block(chain.unseal())
    assert owing() == {"ValueModels": [BEN]}
    chain.block(chain.value())
    chain.block(chain.judge(CARA))
    assert owing() == {"JudgeLosses": [ANNA, BEN, DAN]}
    chain.block(chain.judge(ANNA), chain.judge(BEN))
    assert owing() == {}


actions = st.lists(st.tuples(st.integers(0, 6), st.integers(0, 3), st.integers(1, 25_000)), max_size=30)


@given(actions, st.sets(st.integers(0, 3)))
def test_every_valuing_ends_in_time_and_pays_out_all_whatever_anybody_does(
    played: list[tuple[int, int, int]], centres: set[int]
) -> None:
    chain = Chain(centres=sorted(centres))
    begun_ms = chain.time_ms
    held = money(chain.tree)["escrow"]
    while chain.valuation.stage is not Stage.DONE:
        action, who, after_ms = played.pop() if played else (0, 0, 10_000)
        offered = {
            1: lambda: chain.unseal(),
            2: lambda: chain.value(),
            3: lambda: chain.value((0, 0, 0, -1)),
            4: lambda who=who: chain.judge(who),
            5: lambda who=who: chain.judge(who, is_good=False),
            6: lambda: chain.sign(chain.acting, TaskValue(chain.task_id, b"")),
        }
        try:
            chain.block(*([offered[action]()] if action in offered else []), after_ms=after_ms)
        except Rejection:
            chain.block()
        bound_ms = TERMS.unseal_ms + 7 * (TERMS.value_ms + TERMS.judge_ms)
        assert chain.time_ms - begun_ms <= bound_ms + 30 * 25_100
    assert money(chain.tree)["escrow"] == held - RESERVED
    assert 0 <= RESERVED - sum(chain.paid) - chain.valuation.centre_income < len(chain.paid)


def test_a_learning_round_that_nobody_aggregated_has_no_players() -> None:
    accounts = [key.account for key in make_keys(make_setup().actors)]
    settled = make_settled(Slot(Hash(bytes(32)), 1, 0), accounts, (ANNA, BEN))
    assert shapley_phases.players((settled, replace(settled, aggregation=None))) == (
        (accounts[ANNA], accounts[BEN]),
        (),
    )
