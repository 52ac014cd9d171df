"""Money divided by reputation and worth: the parts always add up, and more never earns less."""

from dataclasses import replace
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.terms import BFLN_TERMS, WHOLE, Pay, Terms
from bflnode.consensus.codec.types import MAX_INTEGER
from bflnode.consensus.economy.shapley_pay import (
    FinalPayment,
    fallback_pay,
    final_payment,
    in_proportion,
    round_payment,
)

SPLIT = replace(BFLN_TERMS, pay=Pay.SHAPLEY, value=6_500, reputation=2_500, aggregator=500, centre=500)

amounts = st.integers(0, MAX_INTEGER)
weights = st.lists(st.integers(-(10**15), 10**15), min_size=1, max_size=40)


@st.composite
def splits(draw: st.DrawFn) -> Terms:
    first, second, third = sorted(draw(st.tuples(*[st.integers(0, WHOLE)] * 3)))
    parts = {"value": first, "reputation": second - first, "aggregator": third - second, "centre": WHOLE - third}
    return replace(SPLIT, **parts)


def test_a_round_of_three_is_paid_as_worked_by_hand() -> None:
    # Of 20 tokens 5 are for reputation, by 2000 : 0 : 500, and 14 wait for the end. The aggregator's is what is left.
    payment = round_payment(SPLIT, 20_000_000, [2_000, -3_000, 500])
    assert payment.clients == (4_000_000, 0, 1_000_000)
    assert payment.reserved == 14_000_000
    assert payment.aggregator == 1_000_000


@given(splits(), amounts, weights)
def test_a_rounds_parts_add_up_to_its_reward(terms: Terms, reward: int, standings: list[int]) -> None:
    payment = round_payment(terms, reward, standings)
    assert sum(payment.clients) + payment.aggregator + payment.reserved == reward
    assert min(*payment.clients, payment.aggregator, payment.reserved) >= 0
    assert payment.aggregator >= reward * terms.aggregator // WHOLE


@given(amounts, weights)
def test_who_weighs_more_never_gets_less_and_equal_ones_get_the_same(amount: int, given_weights: list[int]) -> None:
    parts = in_proportion(amount, given_weights)
    by_weight = sorted(zip(given_weights, parts, strict=True))
    for (light, less), (heavy, more) in pairwise(by_weight):
        assert less == more if light == heavy else less <= more


@given(amounts, weights)
def test_rounding_leaves_fewer_micro_tokens_than_there_are_parts(amount: int, given_weights: list[int]) -> None:
    parts = in_proportion(amount, given_weights)
    assert min(parts) >= 0
    assert 0 <= amount - sum(parts) < len(parts)


def test_who_weighs_nothing_gets_something_only_where_nobody_weighs_more() -> None:
    assert in_proportion(100, [-5, 0, 1]) == (0, 0, 100)
    assert in_proportion(100, [-5, 0, -1]) == (33, 33, 33)


def test_what_was_reserved_is_paid_as_worked_by_hand() -> None:
    # 14 tokens: 1 for the centre, 13 by worth, of which micro-tokens are left for the centre.
    paid = final_payment(SPLIT, 14_000_000, [2, -4, 4], [9, 9, 1])
    assert paid == FinalPayment((4_333_333, 0, 8_666_666), 1_000_001, 0)
    assert final_payment(SPLIT, 14_000_000, [0, -4, 0], [1, 2, 3]) == FinalPayment(
        (2_166_666, 4_333_333, 6_500_000), 1_000_001, 0
    )
    assert final_payment(SPLIT, 14_000_000, None, [1, 2, 4]) == FinalPayment((2_000_000, 4_000_000, 8_000_000), 0, 0)


@given(splits(), amounts, st.lists(st.tuples(st.integers(-(10**12), 10**12), st.integers(1, 10**6)), max_size=40))
def test_the_final_parts_add_up_to_what_was_reserved(
    terms: Terms, reserved: int, clients: list[tuple[int, int]]
) -> None:
    worths, rounds = [worth for worth, _ in clients], [count for _, count in clients]
    for known in (worths, None):
        paid = final_payment(terms, reserved, known, rounds)
        assert sum(paid.clients) + paid.centre + paid.rest == reserved
        assert min(*paid.clients, paid.centre, paid.rest) >= 0
        assert (paid.centre if known is None else paid.rest) == 0


@given(splits(), amounts)
def test_the_centre_gets_its_part_of_the_reward(terms: Terms, reward: int) -> None:
    reserved = round_payment(terms, reward, [0]).reserved
    assert abs(final_payment(terms, reserved, [1], [1]).centre - reward * terms.centre // WHOLE) <= 1


def test_clients_of_a_round_without_an_aggregation_share_their_parts_alike() -> None:
    assert fallback_pay(SPLIT, 20_000_000, 4) == 4_500_000
    assert fallback_pay(BFLN_TERMS, 20_000_000, 4) == 5_000_000
