"""A genesis task that has both terms and the aggregator's probe."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.genesis import GenesisError, validate_genesis
from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.terms import BFLN_TERMS, FOURTH_TRAINING_VERSION, Election, Screen, terms_faults
from bflnode.consensus.rounds.cacc_packing_queue import packing_queue
from bflnode.consensus.state.tables import all_tasks
from tests.consensus.harness import Harness, opened
from tests.consensus.setups import SPECIFICATION

TERMS = replace(BFLN_TERMS, screen=Screen.OFF)


def own_probe(**changes) -> Harness:
    deadlines = {"reveal_ms": 60_000, "available_ms": 60_000}
    return opened(**{"probe_mode": ProbeMode.AGGREGATOR, "founding_terms": TERMS, "deadlines": deadlines} | changes)


def test_the_task_gets_the_terms_in_force_and_repeats():
    harness = own_probe(rounds=1, repeats=True, proposes_blocks=True)
    harness.play_round()
    stored = [(task.terms.training_version, task.terms.screen) for task in all_tasks(harness.tree)]
    assert stored == [(FOURTH_TRAINING_VERSION, Screen.OFF)] * 2
    assert harness.replayed().root == harness.tree.root


@pytest.mark.parametrize("proposes_blocks", [False, True])
def test_an_aggregator_keeps_its_turn_until_the_deadline_and_then_leaves_the_queue(proposes_blocks):
    harness = own_probe(proposes_blocks=proposes_blocks)
    harness.play_round()
    harness.play_to(Phase.AGGREGATE)
    first, second = harness.line[:2]
    assert harness.account(first) in packing_queue(harness.tree, harness.task)
    harness.wait(2 * TERMS.head_start_ms)
    harness.rejection(harness.aggregate(second))
    harness.wait_until_due()
    assert harness.account(first) not in packing_queue(harness.tree, harness.task)
    assert harness.play_round().aggregation.aggregator == harness.account(second)


def test_an_attempt_without_an_aggregation_starts_again_with_new_probes():
    harness = own_probe()
    harness.play_to(Phase.AGGREGATE)
    while harness.slot.attempt == 0:
        harness.wait_until_due()
    assert harness.phase is Phase.COMMIT
    assert harness.play_round().aggregation is not None


@pytest.mark.parametrize(
    ("edition", "terms"), [(12, TERMS), (13, BFLN_TERMS), (13, replace(TERMS, election=Election.RACE))]
)
def test_earlier_editions_and_terms_that_change_the_round_are_refused(edition, terms):
    genesis = own_probe().genesis
    with pytest.raises(GenesisError, match="probe_mode"):
        validate_genesis(replace(genesis, edition=edition, tasks=(replace(genesis.tasks[0], terms=terms),)))


def test_a_published_task_still_needs_a_public_probe():
    faults = terms_faults(replace(SPECIFICATION, probe_mode=ProbeMode.AGGREGATOR), TERMS)
    assert "specification.probe_mode" in [fault.field for fault in faults]
