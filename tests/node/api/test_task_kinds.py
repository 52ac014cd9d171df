"""A stored testnet report can lack the consequences of its task's kind, which are then derived."""

from dataclasses import replace

import pytest

from bflnode.node.api.learning_types import Consequences
from bflnode.node.api.task_kinds import consequences, derive_consequences, report_keys
from bflnode.node.task_profile import profile_of
from tests.consensus.economy.contract_harness import ordered
from tests.node.test_task_profile import KINDS

STORED_KINDS = [kind for kind, (_, terms, _) in KINDS.items() if terms is None or not terms.has_loop_module]
"""The kinds of task that a report without the consequences can have."""


@pytest.fixture(scope="module")
def harness():
    return ordered()


@pytest.mark.parametrize("kind", STORED_KINDS)
def test_derived_consequences_equal_those_that_a_report_stores(kind, harness):
    specification, terms, _ = KINDS[kind]
    task = replace(harness.task, specification=specification, terms=terms)
    stored = {key: value for key, value in report_keys(task).items() if key not in Consequences.__annotations__}

    assert derive_consequences(stored) == consequences(profile_of(task))
