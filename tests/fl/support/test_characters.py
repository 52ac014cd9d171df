"""Nodes agree on names, whichever Unicode version their Python has."""

import hashlib
import sys

import pytest

from bflnode.fl.data.manifest import ManifestError, TaskManifest
from bflnode.fl.formulas.terms import check_text, quoted
from bflnode.fl.support.characters import is_printable
from bflnode.fl.tables.schemas.columns import check_name, comparable


def digest(characters):
    return hashlib.sha256("".join(characters).encode()).hexdigest()[:16]


@pytest.mark.slow
def test_every_code_point_is_classified_as_by_python_3_13():
    """The digests are those of `str.isprintable` and `PLAIN_NAME` on CPython 3.13.0."""
    printable = list(filter(is_printable, map(chr, range(sys.maxunicode + 1))))

    assert digest(printable) == "c9a77b30d179dbcc"
    assert digest(one for one in printable if quoted(one) == one) == "4ac94cdbdfa3d754"


@pytest.mark.parametrize("name", ["goose \U0001fabf", "\U0002ebf0"], ids=["Unicode 15.0", "Unicode 15.1"])
def test_a_name_from_a_newer_python_is_valid(name):
    assert TaskManifest.from_bytes(TaskManifest(class_names=("duck", name)).to_bytes()).class_names == ("duck", name)
    check_name(name)
    check_text(name, "a level")


@pytest.mark.parametrize("name", ["\U0001fabf\n", "\U00013439", "\U0001fae9"], ids=["control", "format", "Unicode 16"])
def test_other_characters_are_refused(name):
    with pytest.raises(ManifestError, match="printable"):
        TaskManifest(class_names=("duck", name))


def test_accents_are_composed_but_not_across_a_new_mark():
    assert comparable("E\u0301 A\U00010efd\u0301") == "\xe9 a\U00010efd\u0301"
