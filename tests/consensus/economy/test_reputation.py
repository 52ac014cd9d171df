"""A requester's book: trust is earned slowly, lost quickly, regained by staying away, and worth nothing elsewhere."""

from collections.abc import Collection, Sequence

from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import is_barred, note_task, reputation_score
from bflnode.consensus.state.task_tables import MAX_GOOD, REQUESTERS
from bflnode.consensus.state.workspace import Workspace

from .ended import make_work, put_ended

ANNA, BEN, CARA, DAN = range(4)


class Book:
    """The first requester's book, after any number of tasks."""

    def __init__(self) -> None:
        self.work: Workspace = make_work()
        self.accounts: list[AccountId] = [entry.account for entry in self.work.genesis.accounts]
        self.requester = self.accounts[0]
        self.tasks = 0

    def end_task(
        self,
        rounds: Sequence[Collection[int]],
        *,
        faults: Sequence[int] = (),
        worths: dict[int, int] | None = None,
    ) -> None:
        """End a task of the requester; `worths` are the clients' where it was valued."""
        task = put_ended(self.work, rounds, number=self.tasks, faults=faults)
        self.tasks += 1
        by_account = None if worths is None else {self.accounts[who]: worth for who, worth in worths.items()}
        note_task(self.work, task, by_account)

    def standing(self, who: int) -> int:
        return reputation_score(self.work.view, self.requester, self.accounts[who])

    def is_barred(self, who: int) -> bool:
        return is_barred(self.work.view, self.requester, self.accounts[who])


def test_who_is_new_has_an_advance_that_halves_with_each_task() -> None:
    book = Book()
    found = [book.standing(BEN)]
    for _ in range(3):
        book.end_task([{BEN}])
        found.append(book.standing(BEN))
    assert found == [2_000, 1_000 + 1_000, 2_000 + 500, 3_000 + 250]


def test_trust_ends_at_four_good_tasks() -> None:
    book = Book()
    for _ in range(30):
        book.end_task([{BEN}])
    assert book.standing(BEN) == 1_000 * MAX_GOOD


def test_a_bad_task_outweighs_three_good_ones_and_is_forgotten_by_staying_away() -> None:
    book = Book()
    for _ in range(3):
        book.end_task([{BEN, CARA}])
    book.end_task([{CARA}], faults=[BEN])
    assert book.standing(BEN) == 3_000 - 3_000 + 125
    book.end_task([{CARA}])
    assert book.standing(BEN) == 3_000 + 125


def test_after_two_bad_tasks_an_account_is_barred_until_one_has_ended_without_it() -> None:
    book = Book()
    book.end_task([{CARA}], faults=[BEN])
    assert not book.is_barred(BEN)
    book.end_task([{CARA}], faults=[BEN])
    assert book.is_barred(BEN)
    assert not book.is_barred(CARA)
    book.end_task([{CARA}])
    assert not book.is_barred(BEN)


def test_more_commitments_kept_than_broken_are_no_bad_task() -> None:
    book = Book()
    book.end_task([{BEN, CARA}, {BEN, CARA}, {CARA}], faults=[BEN])
    assert book.standing(BEN) == 1_000 + 1_000


def test_a_good_task_takes_half_of_its_rounds() -> None:
    book = Book()
    book.end_task([{BEN, CARA}, {BEN, CARA, DAN}, {BEN}, {BEN}])
    assert [book.standing(who) for who in (BEN, CARA, DAN)] == [2_000, 2_000, 1_000]


def test_who_was_worth_nothing_earns_no_point_and_loses_none() -> None:
    book = Book()
    book.end_task([{ANNA, BEN, CARA, DAN}], worths={ANNA: 5, BEN: 0, CARA: -7})
    assert [book.standing(who) for who in range(4)] == [2_000, 1_000, 1_000, 1_000]


def test_a_task_that_shows_nothing_lets_nothing_be_forgotten() -> None:
    book = Book()
    book.end_task([{CARA}], faults=[BEN, BEN])
    before = book.standing(BEN)
    book.end_task([])
    assert book.standing(BEN) == before == -2_000
    record = REQUESTERS.get(book.work.view, book.requester)
    assert record is not None
    assert record.ended == 1


def test_a_book_says_nothing_to_other_requesters() -> None:
    book = Book()
    for _ in range(2):
        book.end_task([{CARA}], faults=[BEN])
    other = book.accounts[DAN]
    assert reputation_score(book.work.view, other, book.accounts[BEN]) == 2_000
    assert not is_barred(book.work.view, other, book.accounts[BEN])


tasks = st.lists(st.tuples(st.sets(st.integers(0, 3)), st.lists(st.integers(0, 3), max_size=3)), max_size=12)


@given(tasks)
def test_standings_stay_within_their_bounds_and_who_keeps_its_word_is_never_barred(
    history: list[tuple[set[int], list[int]]],
) -> None:
    book = Book()
    for included, faults in history:
        book.end_task([included], faults=faults)
    for who in range(4):
        assert book.standing(who) <= 1_000 * MAX_GOOD + 2_000
        if all(who not in faults for _, faults in history):
            assert book.standing(who) >= 0
            assert not book.is_barred(who)
