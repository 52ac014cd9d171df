"""What a client is told of its pay by reputation and worth: the same numbers as the chain's, and why."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.state.tables import current_round
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, Stage
from bflnode.node.journal import Journal
from bflnode.node.queries.chain_queries import ChainQueries, Sources
from bflnode.node.queries.rewards import rewards_json
from bflnode.node.queries.tasks import task_line
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from tests.consensus.economy.contract_harness import ORDER, TERMS, VALUED_TERMS, ordered
from tests.consensus.harness import Harness
from tests.node.stored_homes import home_of


@contextmanager
def inspector(root: Path, harness: Harness) -> Iterator[ChainQueries]:
    home = home_of(root / "home", harness)
    with ChainStore.open(home.chain) as store:
        yield ChainQueries(
            Sources(store, store.load_state(), BlobStore(home.blobs), Journal(home.rounds), harness.account(0))
        )


def explained(root: Path, harness: Harness, actor: int = 0, number: str = "latest") -> dict[str, Any]:
    with inspector(root, harness) as asked:
        return asked.explain_reward(number, account_text(harness.account(actor)), "order")


def learned(terms: Terms = VALUED_TERMS) -> Harness:
    harness = ordered(terms)
    for _ in range(ORDER.rounds):
        harness.play_round()
    return harness


def without_aggregation(terms: Terms) -> Harness:
    """A contract whose models are known, and that nobody ever aggregates."""
    harness = ordered(terms)
    harness.play_to(Phase.AGGREGATE)
    while current_round(harness.tree) is not None:
        if harness.phase is Phase.AGGREGATE:
            harness.wait_until_due()
        else:
            harness.step()
    return harness


def test_before_a_task_is_valued_its_clients_see_what_is_reserved(tmp_path: Path) -> None:
    harness = learned()
    found = explained(tmp_path, harness)
    assert found["worth"] == {"stage": "unseal", "reserved": harness.task.escrow, "worth": None, "amount": None}
    assert found["reputation"]["standing"] == found["reputation"]["advance"] == 2.0
    assert found["reputation"]["amount"] == found["net"] == found["reputation"]["pot"] // 3
    assert (found["pay"], found["matches_formula"], found["kappa"]) == ("shapley", True, None)
    text = " ".join(found["explanation"])
    assert "65 % by contribution, 25 % by reputation, 5 % to the aggregator" in text
    assert "this client received 33.3 % of the 2.500000 tokens for reputation: 0.833333, rounded down" in text
    assert "not evaluated yet (14.000000 tokens reserved): the requester has not revealed the key" in text


def test_a_valued_task_says_what_each_round_was_worth_and_what_that_paid(tmp_path: Path) -> None:
    harness = learned()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    worth = SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(1))
    assert worth is not None
    terms = explained(tmp_path, harness, actor=1)["worth"]
    assert (terms["worth"], terms["amount"], terms["by_rounds"]) == (worth.value, worth.amount, "")
    assert sum(entry["alone"] + entry["last"] for entry in terms["rounds"]) // 2 == worth.value
    assert terms["amount"] - terms["pot"] * terms["worth"] // terms["worths"] in (0, 1), "but for what rounding left"


def test_rewards_of_a_round_say_what_the_whole_task_paid_for_worth(tmp_path: Path) -> None:
    harness = learned()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    with inspector(tmp_path, harness) as asked:
        found = asked.rewards("1", "order")
    valuation = VALUATIONS.get(harness.tree, harness.task_id)
    assert valuation is not None
    assert sum(client["worth_income"] for client in found["clients"]) == valuation.pot
    assert found["paid"] + found["reserved"] == found["reward"] == ORDER.reward
    assert [client["standing"] for client in found["clients"]] == [2.0, 2.0, 2.0]


def test_a_task_whose_validation_set_stays_sealed_says_that_rounds_decided(tmp_path: Path) -> None:
    harness = learned()
    while harness.task.status is TaskStatus.VALUING:
        due_ms = next_deadline_ms(harness.genesis, harness.tree)
        assert due_ms is not None
        harness.wait(due_ms - harness.now_ms)
    found = explained(tmp_path, harness)
    assert found["worth"]["worth"] is None
    assert "key of the validation set, so the client was paid by participation" in " ".join(found["explanation"])
    assert "for 2 of 6 aggregated models" in " ".join(found["explanation"])


def test_the_centre_sees_what_it_got_for_valuing(tmp_path: Path) -> None:
    harness = learned()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    valuation = VALUATIONS.get(harness.tree, harness.task_id)
    assert valuation is not None
    assert valuation.stage is Stage.DONE
    found = explained(tmp_path, harness, harness.actor(valuation.centres[0]))
    assert found["worth"]["centre_income"] == valuation.centre_income > 0
    assert "As the task's computing centre, the account received 1.00" in found["explanation"][-1]


@pytest.mark.parametrize("terms", [TERMS, replace(VALUED_TERMS, head_start_ms=500)])
def test_a_round_that_nobody_aggregated_says_why_it_was_paid_all_the_same(tmp_path: Path, terms: Terms) -> None:
    harness = without_aggregation(terms)
    found = explained(tmp_path, harness)
    assert found["status"] == "void"
    assert found["net"] == harness.settled(1).clients[0].gross > 0
    assert found["matches_formula"] is True
    assert "the models had been revealed" in found["explanation"][0]
    assert "split equally among the 3 whose models were available" in found["explanation"][1]


def test_rewards_include_the_contribution_pay_of_a_client_that_was_not_in_the_round(tmp_path: Path) -> None:
    harness = learned()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    settled = harness.settled(1)
    everybody = rewards_json(settled, harness.task, harness.tree)
    without_last = replace(settled, clients=settled.clients[:-1], included=(), aggregation=None)

    [other] = rewards_json(without_last, harness.task, harness.tree)["other_clients"]

    assert everybody["other_clients"] == []
    assert other == {key: everybody["clients"][-1][key] for key in ("account", "worth", "worth_income")}


def test_client_reward_leaves_out_the_share_of_the_computing_centre() -> None:
    task = ordered(VALUED_TERMS).task
    terms = replace(VALUED_TERMS, value=2000, reputation=1000, aggregator=0, centre=7000)

    assert task_line(replace(task, terms=terms))["client_reward"] == ORDER.reward // 10
