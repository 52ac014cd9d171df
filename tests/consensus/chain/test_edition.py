"""The chain sets a task's delta and training version by its edition, and an upgrade leaves existing tasks alone."""

from dataclasses import astuple, replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import Genesis, GenesisError, format_genesis
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.terms import Terms, terms_in_force, training_version
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.economy.scheduling import task_index
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.tables import all_tasks
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, cancel, network, publish
from tests.consensus.governance.test_upgrade import signed
from tests.consensus.harness import Harness

PRIVATE = replace(TERMS, epsilon_milli=2_000)
FIXED = replace(PRIVATE, has_fixed_delta=True)

RELEASED_EDITIONS = (
    "2 2 2 2 2 2 2 2 2 2 2 2 3 4 4 4 4 4 4 4 4 4 4 5 5 5 4 4 4 4 5 5 5 5 5 5 5 5 5 5 5 5 6 6 6 6 6 6 6 6 6 6 6 7 "
    "7 7 7 7 7 7 7 8 8 8 8 8 8 9 9 10 10 11 11 12 12 "
)
"""The first edition of each flag of version 0.11.0, in the order of the fields."""


@pytest.mark.parametrize("edition", range(1, 13))
def test_a_released_edition_keeps_its_flags(edition):
    released = tuple(int(first) <= edition for first in RELEASED_EDITIONS.split())
    assert astuple(rules_of(edition))[: len(released)] == released


def genesis_with(terms: Terms, edition: int) -> Genesis:
    published, genesis = network(), Harness(edition=edition).genesis
    publish(published)
    task = replace(genesis.tasks[0], specification=published.task.specification, terms=terms)
    return replace(genesis, tasks=(task,))


@pytest.mark.parametrize(
    ("edition", "sent", "stored"),
    [(3, PRIVATE, PRIVATE), (4, PRIVATE, FIXED), (4, FIXED, FIXED), (4, replace(TERMS, has_fixed_delta=True), TERMS)],
)
def test_the_chain_decides_whether_delta_is_fixed(edition: int, sent: Terms, stored: Terms) -> None:
    harness = network(edition=edition, actors=5)
    publish(harness, sent)
    assert harness.task.terms == stored
    assert all_tasks(genesis_state(genesis_with(sent, edition)))[0].terms == stored


def test_older_editions_refuse_a_fixed_delta() -> None:
    harness = network(edition=3)
    publish(harness)
    transaction = harness.sign(REQUESTER, TaskPublish(harness.task.specification, FIXED), nonce=1)
    assert harness.rejection(transaction).reason is Reason.UNSUPPORTED
    with pytest.raises(GenesisError, match="has_fixed_delta"):
        genesis_state(genesis_with(FIXED, 3))
    assert "has_fixed_delta" not in format_genesis(genesis_with(PRIVATE, 3))


@pytest.mark.parametrize("edition", [1, 2, 3])
def test_only_tasks_published_after_an_upgrade_have_a_fixed_delta(edition: int) -> None:
    harness = network(edition=edition, actors=5)
    if edition == 3:
        publish(harness, PRIVATE)
    earlier = [task.terms for task in all_tasks(harness.tree)]
    harness.block(signed(harness, (0, 1, 2, 3), 4))
    publish(harness, PRIVATE)
    assert [task.terms for task in all_tasks(harness.tree)] == [*earlier, FIXED]
    assert harness.replayed().root == harness.tree.root


@pytest.mark.parametrize(("before", "after", "is_rebuilt"), [(2, 3, True), (2, 4, False), (3, 4, False)])
def test_only_the_upgrade_to_edition_3_rebuilds_an_existing_index(before: int, after: int, is_rebuilt: bool) -> None:
    harness = network(edition=before, actors=5)
    first, second = publish(harness), publish(harness)
    cancel(harness)
    harness.task_id = first
    cancel(harness)
    harness.block(signed(harness, (0, 1, 2, 3), after))
    assert task_index(harness.tree).ended == ((first, second) if is_rebuilt else (second, first))


@pytest.mark.parametrize(
    ("edition", "sent", "version"), [(7, 0, 1), (8, 0, 2), (8, 1, 2), (8, 9, 2), (9, 0, 3), (12, 4, 3), (13, 0, 4)]
)
def test_the_chain_sets_the_training_version_of_published_and_founding_tasks(edition, sent, version):
    harness, terms = network(edition=edition), replace(TERMS, training_version=sent)
    publish(harness, terms)
    (founding,) = all_tasks(genesis_state(genesis_with(terms, edition)))
    assert (training_version(harness.task.terms), training_version(founding.terms)) == (version, version)


def test_every_method_that_trains_a_model_has_the_training_version():
    stored = {method: terms_in_force(replace(TERMS, sums=SumTerms(method, 8, True)), rules_of(8)) for method in Method}
    marked = {method for method, terms in stored.items() if terms.training_version}
    assert marked == {Method.MEAN, Method.NEWTON, Method.CLASS_MEANS, Method.TREES, Method.GAM}


def test_older_editions_refuse_a_training_version():
    harness, terms = network(edition=7), replace(TERMS, training_version=2)
    assert harness.rejection(harness.sign(REQUESTER, TaskPublish(ORDER, terms))).reason is Reason.UNSUPPORTED
    with pytest.raises(GenesisError, match="training_version"):
        genesis_state(genesis_with(terms, 7))


def test_only_tasks_published_after_an_upgrade_have_the_second_training_version():
    harness = network(edition=7, actors=5)
    publish(harness)
    harness.block(signed(harness, (0, 1, 2, 3), 8))
    publish(harness)
    assert [training_version(task.terms) for task in all_tasks(harness.tree)] == [1, 1, 2]
