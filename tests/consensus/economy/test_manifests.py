"""Manifests need edition 4, and a task that is evaluated by a recipe needs a computing centre that has it."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.specification import Similarity
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import Election, RecipeTraining, unsupported_term
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import AcceptTask, duties
from bflnode.consensus.state.tables import round_of
from bflnode.fl.data.manifest import recipe_architecture
from tests.consensus.economy.contract_harness import (
    ORDER,
    REQUESTER,
    TERMS,
    VALUED_TERMS,
    accept,
    network,
    publish,
    valuation_of,
    value_answers,
)
from tests.consensus.setups import DEADLINES

MANIFEST, RECIPE = BlobId(bytes(range(32))), recipe_architecture("a" * 64)
MODULE_TERMS = replace(TERMS, manifest=MANIFEST, recipe_training=RecipeTraining.MODULE)


def proposed(centres=(), architecture=RECIPE):
    harness = network()
    named = tuple(harness.keys[actor].account for actor in centres)
    publish(harness, replace(VALUED_TERMS, manifest=MANIFEST, centres=named), architecture=architecture, rounds=1)
    return harness


def test_an_earlier_edition_refuses_a_manifest():
    harness = network(edition=3)
    body = TaskPublish(ORDER, replace(TERMS, manifest=MANIFEST))
    assert harness.refusal(harness.sign(REQUESTER, body, nonce=harness.nonce(REQUESTER)))[1] is Reason.UNSUPPORTED


def test_only_an_own_loop_of_edition_8_has_a_loop_module():
    terms = replace(TERMS, manifest=MANIFEST, has_loop_module=True)

    assert [unsupported_term(terms, rules_of(edition)) for edition in (7, 8)] == ["has_loop_module", ""]
    harness, order = network(), replace(ORDER, architecture=RECIPE)
    body = TaskPublish(order, replace(MODULE_TERMS, has_loop_module=True))
    assert "has_loop_module" in str(harness.rejection(harness.sign(REQUESTER, body, nonce=harness.nonce(REQUESTER))))


def test_a_recipe_task_opens_once_a_named_centre_has_accepted():
    harness = proposed([3])
    accept(harness, 0, 1, 2)
    assert harness.task.status is TaskStatus.PROPOSED
    owed = [duties(harness.genesis, harness.tree, key.account, has_credential=False) for key in harness.keys[:4]]
    assert [any(isinstance(duty, AcceptTask) for duty in own) for own in owed] == [False, False, False, True]
    accept(harness, 3)
    assert harness.task.status is TaskStatus.REGISTRATION


def test_without_its_centre_it_is_refunded():
    harness = proposed([3])
    accept(harness, 0, 1, 2)
    while harness.task.status is TaskStatus.PROPOSED:
        harness.wait(DEADLINES.registration_ms)
    assert (harness.task.status, harness.task.escrow) == (TaskStatus.CANCELLED, 0)


def test_other_models_do_not_wait_for_a_centre():
    harness = proposed([3], ORDER.architecture)
    accept(harness, 0, 1, 2)
    assert harness.task.status is TaskStatus.REGISTRATION


def test_centres_with_the_recipe_act_first():
    harness = proposed([3, 1])
    harness.registers = False
    accept(harness, 0, 1, 2)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in (0, 1, 2)))
    harness.play_round()
    harness.block(*value_answers(harness))
    centres = valuation_of(harness).centres
    assert (centres[0], centres[-1]) == (harness.keys[1].account, harness.keys[3].account)


@pytest.mark.parametrize(
    ("edition", "architecture", "reason"), [(5, RECIPE, Reason.UNSUPPORTED), (6, ORDER.architecture, Reason.MALFORMED)]
)
def test_a_module_needs_edition_6_and_a_recipe(edition, architecture, reason):
    harness, body = network(edition=edition), TaskPublish(replace(ORDER, architecture=architecture), MODULE_TERMS)
    assert harness.refusal(harness.sign(REQUESTER, body, nonce=harness.nonce(REQUESTER)))[1] is reason


@pytest.mark.parametrize(("similarity", "aggregators"), [(Similarity.PROTOTYPES, 3), (Similarity.UPDATES, 4)])
def test_a_modules_prototypes_are_left_to_the_validators_that_accepted(similarity, aggregators):
    harness = network(edition=6)
    harness.registers = False
    publish(harness, replace(MODULE_TERMS, election=Election.RACE), architecture=RECIPE, similarity=similarity)
    accept(harness, 0, 1, 2)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in (0, 1, 2)))
    assert {*round_of(harness.tree, harness.task_id).places} == {key.account for key in harness.keys[:aggregators]}
