"""A proposer waits exactly while its block would leave a phase open."""

import pytest
import trio

from bflnode.consensus.chain.task import Phase
from bflnode.node.bft.batching import collect_batch, is_partial_batch
from bflnode.node.bft.mempool import Mempool
from tests.consensus.harness import at_phase, opened


@pytest.mark.parametrize("phase", [Phase.COMMIT, Phase.REVEAL, Phase.AVAILABLE, Phase.ATTEST])
@pytest.mark.parametrize(("included", "waiting"), [(0, 1), (0, 3), (0, 4), (1, 1), (1, 2), (2, 2)])
def test_a_batch_is_partial_if_the_ledger_stays_in_the_phase(phase, included, waiting):
    harness = at_phase(phase)
    transactions = [getattr(harness, phase.name.lower())(actor) for actor in range(included + waiting)]
    harness.block(*transactions[:included])
    is_partial = is_partial_batch([harness.round], transactions[included:])
    harness.block(*transactions[included:])
    assert is_partial == (harness.phase is phase)


def test_payments_aggregates_and_empty_blocks_do_not_wait():
    harness = opened()
    assert not is_partial_batch([harness.round], [])
    assert not is_partial_batch([harness.round], [harness.commit(0), harness.transfer(1, harness.account(0), 1)])
    harness.play_to(Phase.AGGREGATE)
    assert not is_partial_batch([harness.round], [harness.aggregate()])


@pytest.mark.usefixtures("autojump_clock")
@pytest.mark.parametrize(("is_urgent", "collected"), [(False, 4), (True, 1)])
async def test_commits_of_distant_sites_are_awaited_unless_the_block_is_urgent(nursery, is_urgent, collected):
    harness = opened()
    mempool = Mempool(lambda _: None, lambda _: False, trio.current_time)
    mempool.add(harness.commit(0))

    async def arrive():
        for actor in (1, 2, 3):
            await trio.sleep(0.075)
            mempool.add(harness.commit(actor))

    nursery.start_soon(arrive)
    with trio.fail_after(1):
        await collect_batch(harness.tree, mempool, is_urgent=is_urgent)
    assert len(mempool) == collected
