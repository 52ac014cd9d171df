"""The chain shows in which rounds an account revealed a model, void attempts included."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Phase
from bflnode.node.privacy.context import ContextReader, GateContext
from bflnode.node.privacy.guarantee import exposure
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, ordered

PRIVATE = replace(TERMS, epsilon_milli=2000)


def revealed(chain, actor):
    context = ContextReader(chain.genesis, chain.account(actor)).read(chain.tree)
    assert GateContext.from_json(context.to_json()) == context
    return context.task(chain.task_id.hex()).revealed


def test_only_rounds_with_a_revealed_model_count():
    chain = ordered(PRIVATE, rounds=3, clients_min=2)
    chain.play_round()
    chain.play_round((0, 1, REQUESTER))
    assert (revealed(chain, 0), revealed(chain, 2)) == ((1, 2), (1,))


@pytest.mark.parametrize(("phase", "rounds"), [(Phase.COMMIT, ()), (Phase.AGGREGATE, (1,))])
def test_a_void_attempt_counts_if_models_were_revealed_in_it(phase, rounds):
    chain = ordered(PRIVATE, rounds=1)
    chain.play_to(phase)
    while chain.task.attempt == 0:
        chain.wait_until_due()
    assert revealed(chain, 0) == rounds


def test_a_task_that_ended_without_an_aggregation_stays_spent():
    chain = ordered(PRIVATE, rounds=1)
    chain.play_to(Phase.AGGREGATE)
    while chain.phase is not None:
        chain.wait_until_due()
    assert revealed(chain, 0) == (1,)
    assert exposure(chain.tree, chain.account(0)).told_epsilon == pytest.approx(2)
