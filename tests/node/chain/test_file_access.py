"""Who may have which file of a task, on chains of the ledger's harness."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.specification import AggregationFunctionId
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import SumOutcome, TaskCancel
from bflnode.consensus.rounds.sums import state_after
from bflnode.consensus.state.tables import MODELS, model_key
from bflnode.node.chain.file_access import is_public_file, public_files, required_files, task_parties
from bflnode.node.chain.file_uses import all_uses, is_foreign, may_have, recent_uses
from bflnode.node.chain.task_result import kept_result
from tests.consensus.economy.contract_harness import ORDER, TERMS, VALUED_TERMS, accept, network, publish
from tests.consensus.harness import Harness, blob
from tests.consensus.old_tasks import begin, finish, masked_round
from tests.consensus.rounds import test_sums as sums

VALIDATOR, REQUESTER, SITES, CENTRE, OUTSIDER = 0, 3, (4, 5, 6, 7), 8, 9


def trained(labels=(0, 0, 1, 1), terms=TERMS, **changes):
    """A chain on which four sites that do not validate have finished a task."""
    harness = network(actors=10)
    harness.registers, harness.labels = False, labels
    begin(harness, terms, SITES, clients_start=4, **changes)
    finish(harness)
    return harness


def uses(harness, file):
    return list(all_uses(harness.tree, [harness.tree], file))


def receivers(harness, file, holder=VALIDATOR):
    """The actors besides the validators to whom a holder sends a file."""
    found, sender = uses(harness, file), harness.account(holder)
    return {actor for actor in range(4, 10) if may_have(harness.tree, harness.account(actor), found, sender)}


def update_of(harness, number=1):
    return harness.settled(number).clients[0].revealed.model


def test_only_the_parties_get_updates_samples_and_earlier_models():
    harness = trained(terms=replace(VALUED_TERMS, centres=(network(actors=10).account(CENTRE),)))
    task, last = harness.task, harness.settled(2).aggregation.outputs
    assert set(map(harness.actor, task_parties(harness.tree, task))) == set(range(OUTSIDER))
    assert public_files(harness.tree, task) == {ORDER.initial_model, *last}
    samples = task.specification.probe_set, task.specification.validation_set
    for file in (update_of(harness), update_of(harness, 2), *samples, *harness.settled(1).aggregation.outputs):
        assert receivers(harness, file) == {*SITES, CENTRE}
    for file in (ORDER.initial_model, *last):
        assert receivers(harness, file) == {*SITES, CENTRE, OUTSIDER}
    assert receivers(harness, blob("a file that the chain does not name")) == set()


def test_an_update_stays_restricted_after_copy_detection_has_forgotten_it():
    harness = trained(rounds=6)
    assert MODELS.get(harness.tree, model_key(harness.task_id, update_of(harness))) is None
    assert list(recent_uses(harness.tree, update_of(harness))) == []
    assert receivers(harness, update_of(harness)) == set(SITES)


def test_no_model_of_a_running_task_is_a_result():
    harness = network(actors=10)
    harness.registers = False
    begin(harness, TERMS, SITES, clients_start=4)
    outputs = harness.play_round().aggregation.outputs
    assert public_files(harness.tree, harness.task) == {ORDER.initial_model}
    assert may_have(harness.tree, harness.account(SITES[0]), recent_uses(harness.tree, outputs[0]))


def test_a_cluster_of_one_keeps_all_cluster_models_from_other_members():
    """The global model minus the other cluster's model is the lone site's update."""
    harness = trained(labels=(0, 0, 0, 1))
    last = harness.settled(2).aggregation
    assert (last.labels, len(set(last.outputs))) == ((0, 0, 0, 1), 3)
    assert public_files(harness.tree, harness.task) == {ORDER.initial_model, last.outputs[-1]}


def test_krum_has_no_public_result_because_it_selects_one_update():
    harness = trained(clusters=1, combination=AggregationFunctionId.KRUM, clients_min=4)
    assert public_files(harness.tree, harness.task) == {ORDER.initial_model}


def test_a_member_needs_no_cluster_of_one_of_a_founding_task_in_which_it_took_no_part():
    harness = Harness(actors=10)
    harness.registers, harness.labels = False, (0, 0, 0, 1)
    harness.block(*(harness.register(actor) for actor in SITES))
    finish(harness)
    task, outputs, account = harness.task, harness.settled(3).aggregation.outputs, harness.account(OUTSIDER)
    result = kept_result(harness.genesis, harness.tree, task, (account,))
    assert result.shared == set(outputs)
    assert required_files(harness.tree, task, result, account, is_validator=False) == {outputs[0]}


def test_of_an_analysis_only_the_last_state_is_public():
    harness = network(actors=10)
    harness.registers = False
    begin(harness, sums.terms(Method.DESCRIBE, 0), SITES[:3], **sums.SHAPE)
    for number, outcome in enumerate((SumOutcome.CONTINUES, SumOutcome.FINISHED)):
        masked_round(harness, SITES[:3], outcome, (ORDER.initial_model, blob("state", number), ORDER.initial_model))
    assert state_after(harness.settled(2)) == blob("state", 1)
    assert OUTSIDER in receivers(harness, blob("state", 1))
    assert receivers(harness, blob("state", 0)) == receivers(harness, update_of(harness, 2)) == set(SITES[:3])


def test_the_sums_of_one_site_give_no_public_result():
    harness = network(actors=10)
    harness.registers = False
    shape = sums.SHAPE | {"rounds": 1, "clients_start": 1, "clients_min": 1}
    begin(harness, sums.terms(Method.NEWTON, is_masked=False, colluders=0), SITES[:1], **shape)
    harness.block(harness.commit(SITES[0]))
    harness.block(harness.sign(SITES[0], replace(harness.reveal(SITES[0]).body, size=sums.SIZE)))
    sums.vote(harness)
    harness.block(sums.aggregate(harness))
    harness.block(*(harness.attest(actor) for actor in harness.validators))
    assert harness.task.status is TaskStatus.DONE
    assert receivers(harness, harness.settled(1).aggregation.outputs[-1]) == {SITES[0]}


def test_taking_part_in_one_task_opens_no_other():
    harness = trained()
    update = update_of(harness)
    begin(harness, TERMS, (SITES[0], CENTRE, OUTSIDER), name="other")
    finish(harness)
    assert receivers(harness, update) == set(SITES)
    assert receivers(harness, update_of(harness)) == {SITES[0], CENTRE, OUTSIDER}


@pytest.mark.parametrize("field", ["initial_model", "probe_set", "validation_set"])
def test_naming_an_update_in_a_task_does_not_open_it(field):
    harness = trained()
    update, outsider = update_of(harness), harness.account(OUTSIDER)
    publish(harness, replace(VALUED_TERMS, centres=(outsider,)), OUTSIDER, **{field: update})
    for _ in ("proposed", "cancelled"):
        assert receivers(harness, update) == receivers(harness, update, holder=SITES[0]) == set(SITES)
        assert not is_public_file(harness.tree, harness.task, update)
        assert is_foreign(harness.tree, outsider, harness.task_id, uses(harness, update))
        harness.offer(harness.sign(OUTSIDER, TaskCancel(harness.task_id), nonce=harness.nonce(OUTSIDER)))


def test_revealing_an_update_of_another_task_does_not_open_it():
    harness = trained(rounds=6)
    update, sites = update_of(harness), (1, 2, CENTRE, OUTSIDER)
    begin(harness, TERMS, sites, name="other", clients_start=4)
    for step in (harness.commit, harness.reveal):
        harness.block(*(step(actor, update if actor == OUTSIDER else None) for actor in sites))
    assert harness.phase is Phase.AVAILABLE
    assert receivers(harness, update) == set(SITES)
    assert is_foreign(harness.tree, harness.account(OUTSIDER), harness.task_id, uses(harness, update))
    harness.block(*(harness.available(actor, range(3)) for actor in harness.validators))
    finish(harness)
    assert receivers(harness, update) == set(SITES)


def test_a_site_sends_its_own_update_to_the_parties_before_validators_have_it():
    harness = network(actors=10)
    harness.registers = False
    begin(harness, TERMS, SITES, clients_start=4)
    harness.play_to(Phase.AVAILABLE)
    assert receivers(harness, harness.model(SITES[0]), holder=SITES[0]) == set(SITES)


def test_a_party_may_publish_an_earlier_model_and_anybody_a_result():
    harness = trained()
    earlier, result = (harness.settled(number).aggregation.outputs[-1] for number in (1, 2))
    assert not is_foreign(harness.tree, harness.account(OUTSIDER), NO_BLOB, uses(harness, result))
    publish(harness, actor=SITES[0], initial_model=earlier)
    assert not is_foreign(harness.tree, harness.account(SITES[0]), harness.task_id, uses(harness, earlier))
    accept(harness, VALIDATOR)
    assert OUTSIDER in receivers(harness, earlier)
