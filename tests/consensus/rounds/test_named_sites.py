"""A task that names its sites: who may register, when it starts, and what decisions about members change."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.genesis import GenesisError, validate_genesis
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import terms_faults
from bflnode.consensus.chain.transaction import TaskLeave, TaskPublish
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.rounds.duties import Register, duties
from bflnode.consensus.state.membership import named_sites
from tests.consensus.deciding import decision, removal, replace_key
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, accept, network, publish

from . import test_sums as sums

THREE = {"clients_start": 3, "clients_max": 3, "clients_min": 2}


def naming(harness, *actors, terms=TERMS):
    return replace(terms, sites=tuple(sorted(harness.keys[actor].account for actor in actors)))


def waiting():
    """A task for actors 0, 1 and 2, of which two are enough after the registration time."""
    harness = network()
    harness.registers = False
    publish(harness, naming(harness, 0, 1, 2), **THREE)
    accept(harness)
    return harness


def register(harness, *actors):
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in actors))


def rejection(harness, transaction):
    with pytest.raises(Rejection) as caught:
        harness.block(transaction)
    return caught.value


def publishing(harness, terms, **changes):
    body = TaskPublish(replace(ORDER, **THREE | changes), terms)
    return rejection(harness, harness.sign(REQUESTER, body, nonce=harness.nonce(REQUESTER)))


def test_member_that_is_not_named_cannot_register_even_as_the_requester():
    harness = waiting()

    refused = rejection(harness, harness.register(REQUESTER, task=harness.task_id))

    assert (refused.reason, refused.values["fault"]) == (Reason.BARRED, "the task names other sites")


def test_only_named_sites_have_the_duty_to_register():
    harness = waiting()

    owed = (duties(harness.genesis, harness.tree, key.account, has_credential=False) for key in harness.keys)

    duty = Register(harness.task_id, harness.task.specification, harness.task.terms)
    assert [duty in one for one in owed] == [True, True, True, False]


def test_task_starts_with_the_last_named_registration():
    harness = waiting()
    register(harness, 0, 1)
    assert harness.task.status is TaskStatus.REGISTRATION

    register(harness, 2)

    assert (harness.task.status, harness.task.is_extended) == (TaskStatus.RUNNING, False)


@pytest.mark.parametrize(("actors", "status"), [((0, 1), TaskStatus.RUNNING), ((0,), TaskStatus.CANCELLED)])
def test_without_a_named_site_the_task_waits_and_then_needs_its_minimum(actors, status):
    harness = network()
    harness.registers = False
    publish(harness, replace(naming(harness, 0, 1, 2), approval_ms=2 * ORDER.deadlines.registration_ms), **THREE)
    accept(harness)
    register(harness, *actors)

    while harness.task.status is TaskStatus.REGISTRATION:
        harness.wait(ORDER.deadlines.registration_ms)

    assert (harness.task.status, harness.task.is_extended) == (status, True)


def test_site_that_leaves_may_return_and_nobody_takes_its_place():
    harness = waiting()
    register(harness, 0, 1)
    harness.block(harness.sign(1, TaskLeave(harness.task_id), nonce=harness.nonce(1)))

    assert rejection(harness, harness.register(REQUESTER, task=harness.task_id)).reason is Reason.BARRED
    register(harness, 1, 2)
    assert harness.task.status is TaskStatus.RUNNING


def test_heir_of_a_named_key_registers_and_the_terms_stay():
    harness = waiting()
    terms = harness.task.terms

    heir = replace_key(harness, replace_key(harness, 2))
    register(harness, 0, 1, heir)

    assert (harness.task.status, harness.task.terms) == (TaskStatus.RUNNING, terms)
    assert set(named_sites(harness.tree, terms)) == set(naming(harness, 0, 1, heir).sites)


@pytest.mark.parametrize(("removed", "status"), [(2, TaskStatus.RUNNING), (3, TaskStatus.REGISTRATION)])
def test_only_the_removal_of_a_named_site_ends_the_wait_for_it(removed, status):
    harness = network()
    harness.registers = False
    publish(harness, naming(harness, 0, 1, 2), actor=0, **THREE)
    accept(harness)
    register(harness, 0, 1)

    harness.block(decision(harness, removal(harness, removed)))

    assert harness.task.status is status


def test_earlier_edition_rejects_the_term():
    harness = network(edition=11)

    refused = publishing(harness, naming(harness, 0, 1, 2))

    assert (refused.reason, refused.values["advice"].split()[0]) == (Reason.UNSUPPORTED, "sites")


def test_sites_are_present_members_in_order_and_as_many_as_the_task_expects():
    harness = network()
    terms, replaced = naming(harness, 0, 1, 2), naming(harness, 0, 1, 2)
    stranger = replace(terms, sites=(AccountId(bytes(31) + b"\1"), *terms.sites[1:]))

    fields = [
        publishing(harness, replace(terms, sites=terms.sites[::-1])).values["field"],
        publishing(harness, replace(terms, sites=terms.sites[:1] * 3)).values["field"],
        publishing(harness, terms, clients_start=2).values["field"],
        publishing(harness, terms, clients_max=4).values["field"],
    ]
    replace_key(harness, 2)

    assert fields == ["terms.sites", "terms.sites", "specification.clients_start", "specification.clients_max"]
    assert [publishing(harness, one).reason for one in (stranger, replaced)] == [Reason.UNKNOWN_ACCOUNT] * 2


@pytest.mark.parametrize(
    ("method", "epsilon_milli", "is_masked", "is_refused"),
    [
        (Method.MEAN, 0, True, True),
        (Method.NEWTON, 0, True, True),
        (Method.MEAN, 1000, True, False),
        (Method.NEWTON, 1000, True, False),
        (Method.NEWTON, 0, False, False),
        (Method.TREES, 0, True, False),
        (Method.LOGISTIC, 0, True, False),
    ],
)
def test_masked_training_without_noise_cannot_name_sites(method, epsilon_milli, is_masked, is_refused):
    terms = naming(network(), 0, 1, 2, terms=sums.terms(method, epsilon_milli=epsilon_milli, is_masked=is_masked))
    specification = replace(ORDER, **sums.SHAPE | THREE | {"clients_min": 3})

    assert [fault.field for fault in terms_faults(specification, terms)] == ["terms.sites"] * is_refused


def test_genesis_task_cannot_name_sites():
    harness = network()
    task = replace(harness.genesis.tasks[0], specification=replace(ORDER, **THREE), terms=naming(harness, 0, 1, 2))

    with pytest.raises(GenesisError, match="sites: need a published task"):
        validate_genesis(replace(harness.genesis, tasks=(task,)))
