"""What an account earned and why: sums that are its balance, and a few words that are true."""

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.state.tables import SETTLED
from bflnode.node.testnets.earnings import Earnings, earnings_of
from tests.consensus.economy.contract_harness import ORDER, VALUED_TERMS, ordered
from tests.consensus.harness import Harness
from tests.node.stored_homes import ABSENT, COPIER, HONEST, SILENT, UNAVAILABLE, faulty_round


def earnings(harness: Harness, actor: int) -> Earnings:
    settled = [record for _, record in SETTLED.scan(harness.tree)]
    return earnings_of(harness.tree, settled, harness.account(actor))


def test_an_account_earned_by_worth_what_its_balance_has_grown() -> None:
    harness = ordered(VALUED_TERMS)
    before = [harness.balance(actor) for actor in range(4)]
    for _ in range(ORDER.rounds):
        harness.play_round()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    found = [earnings(harness, actor) for actor in range(4)]
    assert [each.total for each in found] == [harness.balance(actor) - old for actor, old in enumerate(before)]
    assert sum(each.total for each in found) == ORDER.rounds * ORDER.reward
    assert [each.why.split(", ")[:2] for each in found[:3]] == [
        ["contribution 30 %", "reputation 33 %"],
        ["contribution 33 %", "reputation 33 %"],
        ["contribution 36 %", "reputation 33 %"],
    ]
    assert sum(each.why.endswith("evaluated contributions") for each in found) == 1


def test_who_was_left_out_of_a_round_sees_why() -> None:
    harness = faulty_round()
    found = {actor: earnings(harness, actor).why for actor in (ABSENT, COPIER, SILENT, UNAVAILABLE)}
    assert {actor: why.split(", ")[1] for actor, why in found.items()} == {
        ABSENT: "1 of 2 rounds: no model",
        COPIER: "1 of 2 rounds: copy",
        SILENT: "1 of 2 rounds: not revealed",
        UNAVAILABLE: "1 of 2 rounds: unavailable",
    }
    assert earnings(harness, HONEST[0]).why.startswith("clusters of ")
    assert " rounds: " not in earnings(harness, HONEST[0]).why
