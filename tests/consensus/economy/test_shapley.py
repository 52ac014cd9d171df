"""What clients were worth: the coalitions that are asked for, and values against those of all coalitions."""

from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction

from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.terms import LOSS_BYTES
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.shapley import (
    MAX_LOSS,
    TOLERANCE,
    Coalition,
    RoundPlayers,
    agree,
    approximate_shapley_values,
    coalitions,
    expected_losses,
    is_complete,
    packed,
    unpacked,
)
from tests.shapley import exact_values

START = 50_000_000
"""The loss of nobody's model."""


@dataclass(frozen=True)
class PairedRound:
    """A learning round in which each client takes something off the loss, and each two together something more."""

    players: RoundPlayers
    alone: Sequence[int]
    pairs: Sequence[Sequence[int]]

    def gain(self, members: int) -> int:
        inside = [player for player in range(len(self.players)) if members >> player & 1]
        together = sum(self.pairs[one][other] for one in inside for other in inside if other < one)
        return sum(self.alone[player] for player in inside) + together

    def shapley_values(self) -> dict[AccountId, float]:
        worth = [Fraction(self.gain(mask)) for mask in range(1 << len(self.players))]
        return dict(zip(self.players, map(float, exact_values(len(self.players), worth)), strict=True))


def people(count: int) -> RoundPlayers:
    return tuple(AccountId(number.to_bytes(32, "big")) for number in range(count))


def answered(played: Sequence[PairedRound]) -> bytes:
    """The losses that a computing centre hands in."""

    def losses(asked: Sequence[Coalition]) -> bytes:
        return packed(START - played[coalition.round].gain(coalition.members) for coalition in asked)

    rounds = [own.players for own in played]
    first = losses(coalitions(rounds, b""))
    return first + losses(coalitions(rounds, first)[len(first) // LOSS_BYTES :])


def priority_of(*played: PairedRound) -> dict[AccountId, int]:
    return approximate_shapley_values([own.players for own in played], answered(played))


def plain(*alone: int) -> PairedRound:
    """A round in which clients don't interact."""
    return PairedRound(people(len(alone)), alone, [[0] * len(alone)] * len(alone))


@st.composite
def paired_rounds(draw: st.DrawFn) -> PairedRound:
    count = draw(st.integers(1, 6))
    alone = draw(st.lists(st.integers(-20_000, 200_000), min_size=count, max_size=count))
    row = st.lists(st.integers(-9_000, 9_000), min_size=count, max_size=count)
    return PairedRound(people(count), alone, draw(st.lists(row, min_size=count, max_size=count)))


@given(paired_rounds())
def test_where_clients_interact_in_pairs_a_value_is_the_shapley_value(played: PairedRound) -> None:
    if played.gain((1 << len(played.players)) - 1) <= 0:
        assert set(priority_of(played).values()) == {0}
        return
    found, true = priority_of(played), played.shapley_values()
    assert all(true[account] - 0.5 <= value <= true[account] for account, value in found.items())
    gain = played.gain((1 << len(played.players)) - 1)
    assert gain - len(found) / 2 <= sum(found.values()) <= gain


@given(st.lists(paired_rounds(), min_size=1, max_size=4), st.data())
def test_who_changes_nothing_is_worth_exactly_nothing(played: list[PairedRound], data: st.DataObject) -> None:
    idle = data.draw(st.integers(0, 5))

    def without(own: PairedRound) -> PairedRound:
        alone = [0 if player == idle else value for player, value in enumerate(own.alone)]
        pairs = [
            [0 if idle in (one, other) else value for other, value in enumerate(row)]
            for one, row in enumerate(own.pairs)
        ]
        return PairedRound(own.players, alone, pairs)

    assert priority_of(*map(without, played)).get(people(6)[idle], 0) == 0


@given(paired_rounds(), st.integers(-9_000, 9_000))
def test_clients_who_give_the_same_are_worth_the_same(played: PairedRound, with_twin: int) -> None:
    """The last client gets a twin, which is to everybody what it is."""
    last = len(played.players) - 1
    symmetric = [
        [played.pairs[max(one, other)][min(one, other)] for other in range(last + 1)] for one in range(last + 1)
    ]
    pairs = [[*row, row[last]] for row in symmetric]
    pairs.append([*symmetric[last][:last], with_twin, 0])
    found = priority_of(PairedRound(people(last + 2), [*played.alone, played.alone[last]], pairs))
    assert found[people(last + 2)[last]] == found[people(last + 2)[last + 1]]


@given(st.lists(paired_rounds(), max_size=4))
def test_a_task_value_has_two_losses_a_round_and_two_a_client_of_those_that_count(played: list[PairedRound]) -> None:
    gains = [own.gain((1 << len(own.players)) - 1) for own in played]
    counting = [own for own, gain in zip(played, gains, strict=True) if gain > 0 and 10 * gain >= max(gains)]
    rounds, losses = [own.players for own in played], answered(played)
    assert expected_losses(rounds, losses) == 2 * len(played) + sum(2 * len(own.players) for own in counting)
    assert is_complete(rounds, losses)
    assert not is_complete(rounds, losses + bytes(1))
    assert not is_complete(rounds, losses + bytes(LOSS_BYTES))
    assert not losses or not is_complete(rounds, losses[:-LOSS_BYTES])


def test_each_coalition_has_its_place() -> None:
    rounds = [people(2), people(3)]
    ends = (Coalition(0, 0), Coalition(0, 0b11), Coalition(1, 0), Coalition(1, 0b111))
    assert coalitions(rounds, b"") == ends
    first = packed([100, 96, 100, 50])
    alone = (Coalition(1, 0b001), Coalition(1, 0b010), Coalition(1, 0b100))
    others = (Coalition(1, 0b110), Coalition(1, 0b101), Coalition(1, 0b011))
    assert coalitions(rounds, first[:-1]) == ends
    assert coalitions(rounds, first) == (*ends, *alone, *others)


def test_a_round_counts_from_a_tenth_of_the_best_gain_on() -> None:
    first, second = people(2)
    assert priority_of(plain(1_000, 0), plain(0, 100)) == {first: 1_000, second: 100}
    assert priority_of(plain(1_000, 0), plain(0, 99)) == {first: 1_000, second: 0}


def test_where_nothing_was_gained_nobody_is_worth_anything() -> None:
    assert priority_of(plain(0, 0), plain(500, -600)) == dict.fromkeys(people(2), 0)
    assert priority_of() == {}


def test_a_round_without_players_is_asked_for_nothing() -> None:
    empty = PairedRound((), (), ())
    first, second = people(2)
    assert priority_of(empty, plain(1_000, 0), empty, plain(0, 500)) == {first: 1_000, second: 500}
    assert coalitions([(), people(1)], b"") == (Coalition(1, 0), Coalition(1, 1))
    assert coalitions([()], b"") == ()


def test_a_loss_beyond_four_bytes_counts_as_the_largest() -> None:
    assert unpacked(packed([0, 7, MAX_LOSS, MAX_LOSS + 1])) == (0, 7, MAX_LOSS, MAX_LOSS)


def test_nodes_agree_up_to_the_tolerance_on_each_loss() -> None:
    mine = packed([1_000, 2_000])
    assert agree(mine, packed([1_000 + TOLERANCE, 2_000 - TOLERANCE]))
    assert not agree(mine, packed([1_000, 2_000 + TOLERANCE + 1]))
    assert not agree(mine, packed([1_000]))
