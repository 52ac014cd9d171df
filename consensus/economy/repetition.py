"""Successive tasks of a testnet: when a repeating task ends, the same block opens a new one with its settings.

Only a genesis can start such a series, so a published task still cannot get a packing queue that proposes blocks.
"""

from dataclasses import replace

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.store.membership import add_to_pool, pool_amount
from bflnode.consensus.store.workspace import Workspace

from ._successor import successor_id
from .scheduling import enter_task, task_index


def repeat_task(work: Workspace, ended: Task) -> None:
    """Open the successor of a task, if the admission pool can pay for it.

    It starts from the initial model, and clients register again. It waits for as many clients as its predecessor had,
    so that the slowest does not miss the first round.
    """
    specification = ended.specification
    escrow = specification.rounds * specification.reward
    if pool_amount(work.view) < escrow:
        return
    add_to_pool(work.view, -escrow)
    task = Task.begin(
        successor_id(ended.id),
        task_index(work.view).published,
        replace(specification, clients_start=max(specification.clients_min, ended.clients)),
        ended.terms,
        requester=ended.requester,
        status=TaskStatus.REGISTRATION,
        escrow=escrow,
        time_ms=work.context.time_ms,
        approval_ms=ended.approval_ms,
        rules=work.rules,
    )
    task = replace(
        task, repeats=True, proposes_blocks=ended.proposes_blocks, alternates_proposers=ended.alternates_proposers
    )
    enter_task(work, task)
    work.put_task(task)
