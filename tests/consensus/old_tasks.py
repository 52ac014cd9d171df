"""A chain with ended tasks of every kind, and the blocks that push them out of the window and archive them."""

from dataclasses import replace

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.transaction import Approval, SumOutcome, TaskCancel, TaskPublish, Upgrade
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.governance.upgrade import upgrade_payload
from bflnode.consensus.state.archive import ARCHIVING
from bflnode.consensus.state.task_tables import MAX_REMEMBERED_TASKS
from tests.consensus.economy.contract_harness import (
    ORDER,
    REQUESTER,
    TERMS,
    VALUED_TERMS,
    accept,
    cancel,
    network,
    publish,
    value_answers,
)
from tests.consensus.rounds import test_sums as sums

PRIVATE = replace(TERMS, epsilon_milli=1_000)


def begin(harness, terms, clients=(0, 1, 2), **changes):
    publish(harness, terms, **changes)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in clients))


def masked_round(harness, actors=sums.ALL, outcome=SumOutcome.CONTINUES, outputs=None):
    sums.release(harness, actors)
    sums.vote(harness)
    harness.block(sums.aggregate(harness, outcome, outputs))
    harness.block(*(harness.attest(actor) for actor in sums.ALL))


def finish(harness):
    while harness.task.status not in ENDED:
        if harness.phase is None:
            harness.block(*value_answers(harness))
        else:
            harness.play_round()


def with_history(edition=5, architecture="linear/1x1x2/2"):
    """Tasks 1 to 6 have ended: plain, valued, private, private and abandoned, masked and private, masked and exact."""
    harness, shape = network(edition=edition), {"architecture": architecture}
    harness.registers = False
    for name, terms in (("plain", TERMS), ("valued", VALUED_TERMS)):
        begin(harness, terms, name=name, **shape)
        finish(harness)

    begin(harness, PRIVATE, sums.ALL, name="private", rounds=3, **shape)
    harness.play_round(actors=(0, 1, 2))
    sums.play(harness, lambda chain, actor: chain.commit(actor), sums.ALL)  # actor 3 commits, and never reveals
    harness.play_round(actors=(0, 1, 2))
    while harness.task.attempt == 0:
        harness.wait_until_due()
    finish(harness)

    begin(harness, PRIVATE, name="abandoned", rounds=3, **shape)
    harness.play_round()
    sums.play(harness, lambda chain, actor: chain.commit(actor), (0, 1, 2))
    harness.block(harness.reveal(0))
    cancel(harness)
    while harness.task.status not in ENDED:
        harness.wait_until_due()

    shape |= {**sums.SHAPE, "rounds": 2}
    begin(harness, sums.terms(), sums.ALL, name="masked", **shape)
    masked_round(harness, (0, 1, 2))
    masked_round(harness, (1, 2, 3), SumOutcome.SPOILT)
    begin(harness, sums.terms(Method.NEWTON, 0), name="exact", **shape)
    for _ in range(2):
        masked_round(harness, (0, 1, 2))
    return harness


def push_out(harness, count=MAX_REMEMBERED_TASKS, requester=REQUESTER):
    """Publish and cancel so many tasks in one block."""
    nonce, sent = harness.nonce(requester), []
    for number in range(count):
        order = harness.sign(requester, TaskPublish(replace(ORDER, name="filler"), TERMS), nonce=nonce + 2 * number)
        sent += [order, harness.sign(requester, TaskCancel(order.id), nonce=nonce + 2 * number + 1)]
    harness.block(*sent)


def upgrade(harness, edition=5):
    payload = upgrade_payload(edition, 10**6)
    approvals = (Approval(key.account, key.sign("upgrade", harness.chain_id, payload)) for key in harness.keys)
    harness.block(harness.sign(0, Upgrade(edition, 10**6, tuple(approvals))))


def is_archiving(harness):
    return any(ARCHIVING.scan(harness.tree))


def archive_all(harness):
    while is_archiving(harness):
        harness.block()
