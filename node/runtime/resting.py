"""Ends all workers of a node that has nothing to do, and warms one up again when a task needs torch."""

import logging
from collections.abc import Callable

import trio

from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.node.chain.live import Chain
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.handle import WorkerError, WorkerHandle
from bflnode.node.workers.jobs import WarmUpJob
from bflnode.node.workers.pool import WorkerPool

_log = logging.getLogger(__name__)

REST_S = 300.0
"""A worker is kept this long after its last job, so tasks that follow each other import torch once."""


async def rest_between_tasks(
    chain: Chain, pool: WorkerPool, background: WorkerHandle | None, has_no_work: Callable[[], bool]
) -> None:
    """Run until cancelled. `has_no_work` tells that no task is open and no work is pending."""
    workers: list[WorkerPool | WorkerHandle] = [pool] if background is None else [pool, background]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_warm_up_again, chain, pool)
        while True:
            await trio.sleep(REST_S / 10)
            for worker in workers:
                if worker.status().process_id is not None and has_no_work():
                    await worker.stop_if_idle(REST_S)


async def _warm_up_again(chain: Chain, pool: WorkerPool) -> None:
    """Import torch during a task's registration, as at the node's start: a round's deadline would interrupt it."""
    while True:
        await chain.changed.wait()
        if pool.needs_warm_up and any(profile_of(task).needs_torch for task in open_tasks(chain.tree)):
            pool.needs_warm_up = False
            try:
                await pool.run(WarmUpJob())
            except WorkerError as error:
                _log.error("the worker cannot be used: %s", error)
