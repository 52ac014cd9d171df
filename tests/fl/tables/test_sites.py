"""Tables of several sites in one place: a schema that fits all of them, and one table parted by site."""

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tables.sites import common_schema, parted
from tests.fl.tables.tables import table_of

LEVELS = [200 + 10 * (row % 7) for row in range(40)]
NORTH = table_of(age=range(30, 70), site=["n"] * 40, chol=LEVELS, pain=[1, 2] * 20, ill=[0, 1] * 20)
SOUTH = table_of(site=["s"] * 30, pain=[1, 2, 3] * 10, Chol=[*LEVELS[:24], *[0] * 6], ill=[1] * 30, age=range(30, 60))


def stopping_answers(table, schema):
    return [line for finding in checked(table, schema).findings if finding.is_serious for line in finding.answers]


def test_a_schema_has_the_levels_classes_and_gaps_of_all_sites() -> None:
    schema = common_schema([SOUTH, NORTH], "ill")

    assert schema.class_names == ("0", "1")
    assert schema.columns == (
        NumberColumn(name="age", centre=50, scale=20),
        NumberColumn(name="chol", centre=230, scale=20, suspect=(0,), has_indicator=True),
        CategoryColumn(name="pain", levels=("1", "2", "3")),
    )
    assert (checked(NORTH, schema).fits, stopping_answers(SOUTH, schema)) == (True, ['missing.Chol = ["0"]'])


def test_a_site_that_never_measured_something_has_gaps() -> None:
    east = table_of(age=range(30), chol=[0] * 30, pain=[1, 2, 3] * 10, ill=[1] * 30)
    schema = common_schema([NORTH, east], "ill")

    assert schema.columns[1] == NumberColumn(name="chol", centre=230, scale=20, suspect=(0,), has_indicator=True)
    assert stopping_answers(east, schema) == ['missing.chol = ["0"]']


def test_usual_numbers_are_the_largest_sites_so_that_another_unit_is_noticed() -> None:
    south = table_of(
        chol=[level / 38.67 for level in LEVELS[:30]], pain=[1, 2, 3] * 10, ill=[0, 1] * 15, age=range(30, 60)
    )
    (finding,) = checked(south, common_schema([south, NORTH], "ill")).findings

    assert finding.answers == ("factor.chol = 38.67",)


def test_a_column_that_is_text_at_one_site_is_text_for_all() -> None:
    east = table_of(age=range(30), pain=["1", "2", "x"] * 10, ill=[0, 1] * 15)
    assert common_schema([NORTH, east], "ill").columns[-1].levels == ("1", "2", "x")


def test_a_table_is_parted_by_the_column_that_names_the_site() -> None:
    whole = table_of(age=[1, 2, 3, None], island=["Dream", "Biscoe", None, "Dream"])
    parts = parted(whole, "Island")

    assert list(parts) == ["Dream", "Biscoe"]
    assert [column.name for column in parts["Dream"].columns] == ["age"]
    np.testing.assert_array_equal(parts["Dream"].column("age").numbers, [1, np.nan])
    with pytest.raises(DatasetError, match="site names 1 sites, and two are needed: choose another"):
        parted(NORTH, "site")


@pytest.mark.parametrize("codes", [[1, 2], ["no", "yes"], ["well", "sick"]])
def test_two_codings_are_not_pooled_into_more_classes(codes: list[object]) -> None:
    south = table_of(age=range(30, 60), chol=LEVELS[:30], pain=[1, 2] * 15, ill=codes * 15)
    schema = common_schema([NORTH, south], "ill")
    assert schema.class_names == ("0", "1")
    assert not checked(south, schema).fits


def test_amount_that_is_nearly_always_zero_fits_every_site() -> None:
    amounts = ([300, 310, 320, 330, 340, 350], [50, 9000, 20000, 40000])
    sites = [
        table_of(row=range(400 + len(own)), due=[0] * 400 + own, y=[0, 1] * (200 + len(own) // 2)) for own in amounts
    ]
    schema = common_schema(sites, "y")
    assert [(column.name, column.suspect) for column in schema.columns] == [("due", ())]
    assert [checked(site, schema).findings for site in sites] == [(), ()]
