"""A notebook shows the class numbers of a task that names no classes."""

import pytest

from bflnode.node.studies._class_numbers import numbering_notes

NUMBERS = "The task trains with these class numbers: "


@pytest.mark.parametrize(
    ("sites", "notes"),
    [
        ({"a": ("blue", "red"), "b": ("Blue", "red", "green")}, [f"{NUMBERS}0 = blue, 1 = red, 2 = green."]),
        ({"a": ("0", "1"), "b": ("blue", "red")}, [f"{NUMBERS}0 = blue, 1 = red."]),
        ({"a": (), "b": ("0", "1")}, []),
    ],
)
def test_sites_that_agree_get_the_numbering_without_a_warning(sites, notes):
    assert numbering_notes(sites) == notes


def test_different_names_with_one_number_are_named_in_a_warning():
    numbering, warning = numbering_notes({"a": ("blue", "red"), "b": ("green", "red")})

    assert numbering == f"{NUMBERS}0 = blue or green, 1 = red."
    assert "trained as one class: 'blue' at a and 'green' at b. If they are different" in warning
