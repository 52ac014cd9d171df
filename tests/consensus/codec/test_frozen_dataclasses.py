"""`constructor` and `replace` against what the standard library's dataclasses give."""

import dataclasses
from dataclasses import FrozenInstanceError, dataclass, field
from functools import cached_property

import pytest

from bflnode.consensus.codec.frozen import constructor, replace


@dataclass(frozen=True, slots=True)
class Single:
    first: int


@dataclass(frozen=True, slots=True)
class Inherited(Single):
    second: int = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Keywords:
    first: int
    second: int


@dataclass(frozen=True)
class Caching:
    first: int

    @cached_property
    def double(self):
        return 2 * self.first


@dataclass(frozen=True)
class Computing:
    first: int
    double: int = field(init=False)

    def __post_init__(self):
        object.__setattr__(self, "double", 2 * self.first)


@pytest.mark.parametrize(
    "original", [Single(1), Inherited(1, 3), Keywords(first=1, second=2), Caching(1), Computing(1)]
)
def test_a_changed_copy_is_the_one_of_the_standard_library(original):
    before = getattr(original, "double", None)
    changed, expected = replace(original, first=5), dataclasses.replace(original, first=5)
    assert (type(changed), changed, hash(changed)) == (type(expected), expected, hash(expected))
    assert getattr(changed, "double", None) == getattr(expected, "double", None)
    assert (original.first, getattr(original, "double", None)) == (1, before)
    with pytest.raises(FrozenInstanceError):
        changed.first = 6
    with pytest.raises(TypeError, match="third"):
        replace(original, third=1)


def test_a_constructed_instance_has_its_real_class_and_is_frozen():
    made = constructor(Inherited)((1, 3))
    assert (type(made), made) == (Inherited, Inherited(1, 3))
    with pytest.raises(FrozenInstanceError):
        made.second = 4
