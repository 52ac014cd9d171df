"""A withdrawal holds under other identifiers and after a restore, or the node says that it cannot tell."""

import shutil

import pytest

from bflnode.fl.data.splitting import all_records
from bflnode.node.config.home import Home
from tests.node.owner.test_inheritance import COLUMNS, Owner, people, schema

from . import test_withdrawing
from .test_withdrawing import DICTIONARY, UNIT, is_usable, sizes, withdrawn

template, owner = test_withdrawing.template, test_withdrawing.owner

ROWS = [row | {"age": 20 + number} for number, row in enumerate(people())]
ENCODING = schema("age", "pulse", "weight")


def export(owner, name, prefix, *options, column="code", shift=0, encoding=ENCODING, rows=ROWS):
    renamed = [row | {column: f"{prefix}{(number + shift) % 80}"} for number, row in enumerate(rows)]
    return owner.add(name, owner.file(renamed, (column, *COLUMNS[1:])), encoding, "--unit", column, *options)


def missing(owner, name):
    """The positions in `ROWS` of the people whom a dataset lacks."""
    return set(range(80)) - set(all_records(owner.store.load(name)).exact[:, 0] - 20)


def doubts(answer):
    return [text for text in answer["warnings"] if "withdraw" in text and not text.startswith("left")]


def test_other_pseudonyms_in_a_column_of_the_same_name_are_followed_or_named(owner):
    export(owner, "first", "a")
    export(owner, "second", "b", shift=3)
    export(owner, "unlinked", "c", encoding=schema("height"))
    export(owner, "subset", "a", encoding=schema("ward"), rows=ROWS[:60])
    answer = withdrawn(owner, "a70")
    assert missing(owner, "first") == missing(owner, "second") == {70}
    assert [one["dataset"] for one in answer["unreached"]] == ["unlinked"]


def test_reused_pseudonyms_are_reported_and_do_not_spread_the_withdrawal(owner):
    export(owner, "first", "a")
    export(owner, "second", "b")
    export(owner, "third", "b", shift=1)
    unreached = {one["dataset"]: one["reason"] for one in withdrawn(owner, "a7")["unreached"]}
    assert missing(owner, "first") == {7}
    assert all(7 in missing(owner, name) and "different people" in unreached[name] for name in ("second", "third"))
    [doubt] = doubts(export(owner, "fourth", "a", shift=30))
    assert ("to other people" in doubt, 7 in missing(owner, "fourth")) == (True, True)
    assert is_usable(owner.store, "first")


@pytest.mark.parametrize(("column", "encoding"), [("code", ENCODING), ("study", DICTIONARY)])
def test_a_later_export_leaves_the_person_out_even_after_their_record_changes(owner, column, encoding):
    export(owner, "first", "a")
    withdrawn(owner, "a7")
    options = ("--force", "--confirm", "values:pulse")
    for rows in (ROWS, [row | {"pulse": row["pulse"] + 1} for row in ROWS]):
        answer = export(owner, "later", "b", *options, column=column, shift=3, encoding=encoding, rows=rows)
        assert (missing(owner, "later"), doubts(answer)) == ({7}, [])
    withdrawn(owner, "a7", "--undo")
    assert export(owner, "later", "b", *options, column=column, shift=3, encoding=encoding)["withdrawn_rows"] == 0


def test_an_export_that_cannot_be_searched_gets_a_warning(owner):
    export(owner, "first", "a")
    withdrawn(owner, "a70")
    assert doubts(export(owner, "cleaned", "a", rows=ROWS[:60])) == []
    assert doubts(export(owner, "strangers", "s", "--disjoint", rows=people("south"))) == []
    changed = [row | {"pulse": row["pulse"] + 1} for row in ROWS]
    [doubt] = doubts(export(owner, "later", "b", "--confirm", "withdrawals", rows=changed))
    withdrawn(owner, "b70", *doubt.split("`")[1].split()[3:])
    assert missing(owner, "later") == {70}


def test_a_record_that_strangers_can_share_removes_nobody(owner):
    rows = [row | {"age": 50 + number % 9 if number else 99} for number, row in enumerate(ROWS)]
    export(owner, "first", "a", encoding=schema("age"), rows=rows)
    withdrawn(owner, "a0")
    answer = export(owner, "later", "b", "--confirm", "withdrawals", encoding=schema("age"), rows=rows)
    assert (sizes(owner.store)["later"], len(doubts(answer))) == (80, 1)


def test_a_restored_home_with_identifiers_uses_no_dataset_before_its_list_is_confirmed(owner, tmp_path):
    owner.add("plain", owner.file(ROWS), ENCODING)
    restored = Owner(Home(shutil.copytree(owner.home.root, tmp_path / "backup")))
    assert is_usable(restored.store, "plain")
    restored.add("visits", owner.file(ROWS), ENCODING, *UNIT)
    assert [is_usable(restored.store, name) for name in ("plain", "visits")] == [False, False]
    withdrawn(restored, "--confirm-list")
    assert [is_usable(restored.store, name) for name in ("plain", "visits")] == [True, True]
