"""What a person sets decides which published tasks a node takes; tasks of the genesis are its network's."""

from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.genesis import default_deadlines
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import MISSES_BEFORE_LEAVING, Participant
from bflnode.consensus.chain.terms import BFLN_TERMS, Pay, Terms, terms_in_force
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.rounds.duties import AcceptTask, Admit, Register
from bflnode.consensus.state.tables import PARTICIPANTS, TASKS, participant_key
from bflnode.consensus.state.task_tables import REPUTATIONS, ReputationEntry, reputation_key
from bflnode.consensus.state.tree import StateView
from bflnode.node.config.settings import Tasks
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry, PrivacyLedger
from bflnode.node.tasks.policy import TaskPolicy, longest_round_ms
from tests.consensus.harness import Harness

SHAPLEY_VALUES = replace(BFLN_TERMS, pay=Pay.SHAPLEY)
ROUND_S = 240


def reason(settings: dict[str, Any], *, terms: Terms | None = BFLN_TERMS, is_known: bool = False) -> str:
    """Why a node with these settings doesn't register for a task of three learning rounds that pay 20 tokens each."""
    harness = Harness()
    requester, account = harness.account(0), harness.account(1)
    view = StateView(harness.tree)
    task = replace(harness.task, terms=terms_in_force(terms, rules_of(LATEST_EDITION)), requester=requester)
    task = replace(task, specification=replace(task.specification, clients_start=4, rho=2))
    TASKS.put(view, task.id, task)
    if is_known:
        REPUTATIONS.put(view, reputation_key(requester, account), ReputationEntry(good=0, bad=0, tasks=1, noted=0))
    policy = TaskPolicy(Tasks(**{"automatic": True, **settings}), account)
    duty = Register(task.id, task.specification, task.terms)
    chosen = policy.chosen(view, (Admit(), duty))
    assert chosen == ((Admit(),) if policy.reasons else (Admit(), duty))
    return policy.reasons.get(task.id, "")


def test_automatic_approval_takes_everything_that_fits() -> None:
    assert reason({}) == ""
    assert reason({}, terms=SHAPLEY_VALUES) == ""


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"automatic": False}, "`bflnode task register`"),
        ({"requesters": (account_text(AccountId(bytes(32))),)}, "tasks.requesters"),
        ({"least_reward": 20.5}, "tasks.least_reward is 20.5"),
        ({"longest_round": ROUND_S - 1}, "may take 240 s, tasks.longest_round is 239"),
        ({"largest_model": 999}, "1000 bytes, tasks.largest_model is 999"),
    ],
)
def test_a_contract_is_measured_by_each_setting(settings: dict[str, Any], expected: str) -> None:
    assert expected in reason(settings)


def test_what_a_contract_just_satisfies_is_enough() -> None:
    own = account_text(Harness().account(0))
    limits = {"least_reward": 4.6875, "longest_round": ROUND_S, "largest_model": 1000, "requesters": (own,)}
    assert reason(limits) == ""


def test_the_minimum_reward_is_one_participants_net_pay() -> None:
    assert "about 4.687500 tokens" in reason({"least_reward": 5})
    assert "about 0.500000 tokens" in reason(
        {"least_reward": 1}, terms=replace(SHAPLEY_VALUES, value=1000, centre=9000)
    )


def test_the_size_limit_covers_vectors() -> None:
    terms = replace(BFLN_TERMS, sums=SumTerms(Method.NEWTON, 1001))
    assert "updates have 1001 bytes" in reason({"largest_model": 1000}, terms=terms)


def test_a_requester_is_trusted_with_unpaid_rounds_once_it_is_known() -> None:
    assert "after 3 learning rounds, tasks.most_unpaid is 2" in reason({"most_unpaid": 2}, terms=SHAPLEY_VALUES)
    assert reason({"most_unpaid": 2}, terms=SHAPLEY_VALUES, is_known=True) == ""
    assert reason({"most_unpaid": 3}, terms=SHAPLEY_VALUES) == ""
    assert reason({"most_unpaid": 0}, terms=BFLN_TERMS) == "", "each learning round is paid when it ends"


def test_tasks_of_the_genesis_are_measured_by_nothing_but_whether_one_registers_at_all() -> None:
    limits = {"least_reward": 21, "longest_round": 1, "requesters": (account_text(AccountId(bytes(32))),)}
    assert reason(limits, terms=None) == ""
    assert reason({"automatic": False}, terms=None) != ""


def test_a_validator_accepts_by_what_judging_costs_it_alone() -> None:
    harness = Harness()
    duty = AcceptTask(harness.task_id, harness.task.specification, harness.account(0))
    for settings, is_taken in (
        ({"automatic": False, "least_reward": 21, "most_unpaid": 0}, True),
        ({"longest_round": ROUND_S - 1}, False),
        ({"largest_model": 999}, False),
    ):
        policy = TaskPolicy(Tasks(**{"automatic": True, **settings}), harness.account(1))
        assert bool(policy.chosen(harness.tree, [duty])) == is_taken


def test_a_default_task_is_within_the_default_limits() -> None:
    assert longest_round_ms(default_deadlines()) < 1000 * Tasks().longest_round


def test_by_default_a_node_only_returns_to_a_task_that_has_dropped_it(tmp_path) -> None:
    harness, ledger = Harness(), PrivacyLedger(tmp_path / "ledger")
    state, account = StateView(harness.tree), AccountId(bytes(32))
    task = replace(harness.task, terms=terms_in_force(BFLN_TERMS, rules_of(LATEST_EDITION)))
    TASKS.put(state, task.id, task)
    policy, duty = TaskPolicy(Tasks(), account, ledger), Register(task.id, task.specification, task.terms)
    assert policy.chosen(state, [duty]) == ()

    dropped = Participant(account, 1, (), bytes(32), bytes(32), MISSES_BEFORE_LEAVING, True, 0)
    PARTICIPANTS.put(state, participant_key(task.id, account), dropped)
    with ledger.locked():
        ledger.append(
            LedgerEntry(event=Event.REGISTRATION, task=task.id.hex(), dataset="shard", approval=Approval.AUTOMATIC)
        )
    assert policy.chosen(state, [duty]) == (duty,)
