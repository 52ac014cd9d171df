"""What requester and participants agree on beside a specification must make sense together."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.terms import BFLN_TERMS, Pay, terms_faults
from bflnode.consensus.codec.types import BlobId
from tests.consensus.setups import SPECIFICATION

NAMES = tuple(f"class {number}" for number in range(SPECIFICATION.classes))


def faults(**changes: object) -> list[str]:
    """The fields that are wrong in a contract whose terms differ so from BFLN's."""
    return [fault.field for fault in terms_faults(SPECIFICATION, replace(BFLN_TERMS, **changes))]  # type: ignore[arg-type]  # tests name fields of the terms


def test_terms_of_bfln_fit_a_task_without_a_validation_set() -> None:
    assert SPECIFICATION.validation_set == BlobId(bytes(32))
    assert faults() == []


def test_shapley_values_need_a_whole_split_and_a_sealed_validation_set() -> None:
    assert faults(pay=Pay.SHAPLEY) == ["terms.value", "specification.validation_set"]


@pytest.mark.parametrize("names", [NAMES[1:], (*NAMES, "another"), (NAMES[0], *NAMES[:-1]), ("", *NAMES[1:])])
def test_each_class_has_its_own_name_or_none_has_one(names: tuple[str, ...]) -> None:
    assert faults(class_names=NAMES) == []
    assert faults(class_names=names) == ["terms.class_names"]
