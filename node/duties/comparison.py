"""Compares the sites' noisy sums, each site once, tells the requester and the named site, and may cancel the task.

It follows the chain instead of the node's duties, so it also covers a restart and a node that catches up late. Each
site computes the result itself: nothing about it is sent, except the requester's ordinary cancellation.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import trio

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, sums_of
from bflnode.consensus.chain.transaction import TaskCancel, Transaction
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.archive import registrations
from bflnode.consensus.state.membership import current_key, is_removed, lineage
from bflnode.consensus.state.tables import TASKS
from bflnode.consensus.state.tree import StateReader
from bflnode.node.bft.transaction_relay import TransactionRelay
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_history import recent_tasks
from bflnode.node.chain.task_result import has_stopped_training
from bflnode.node.findings import disagreement
from bflnode.node.findings.disagreement import ComparedRound
from bflnode.node.findings.record import SiteFinding, record_finding, stored_findings
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.privacy.guarantee import cost_of, rounds_share, update_share
from bflnode.node.support.formatting import printable
from bflnode.node.sync.scheduling import DOWNLOAD_TASK
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.aggregation.sum_planning import max_state_bytes
from bflnode.node.workers.handle import WorkerError
from bflnode.node.workers.jobs import AgreementJob, AgreementResult
from bflnode.storage.errors import MissingError, QuotaError, StorageError

from . import auto_cancel
from .context import DutyContext
from .errors import CannotFulfilError
from .failures import error_line, is_disk_failure
from .runner import LOOK_AGAIN_S, RESUBMIT_S, DutyRunner
from .task_models import fetch_sum_task

_log = logging.getLogger(__name__)

FIRST_PAUSE_S, MAX_PAUSE_S = 0.2, 600.0
"""After a failure. The first is short, since a cancellation has one round; peers may also have pruned the sums."""

FETCH_S = 30.0
"""The wait for a task's schema, after which the owner learns that the comparison could not run."""

SITE_REMEDY = (
    "check whether the outcome's two codes are swapped in this site's export, and import a corrected one with "
    "`bflnode data add --force` before the next task; if the data is right, tell the task's requester"
)

_SPOILT_MODEL = "the task's models include these sums, and may be wrong at every site"


@dataclass(frozen=True, slots=True)
class _Named:
    """The site that disagrees, by its key in that round."""

    site: AccountId
    round: int
    agreement: float


def noise_multiples(task: Task, settled: SettledRound, variances: Sequence[float]) -> list[float]:
    """The included sites' reported noise variances, each over the one that the gate sets for its registered count."""
    share = rounds_share(task.terms, task.specification.rounds, [settled.slot.number]) * update_share(task.terms)
    reported = zip(variances, disagreement.registered_counts(settled), strict=True)
    return [variance * share * cost_of(task.terms, count).models for variance, count in reported]


class SiteComparison:
    """Runs the comparison of each recent task that this node requested, founded or registered for.

    Args:
        chain: has the tasks.
        tools: the node's stores and its worker.
        runner: signs the cancellation, and knows whether the node is far behind.
        relay: submits the cancellation again.
        names: gives each member's account by name, for the command that retrains.
    """

    def __init__(
        self,
        chain: Chain,
        tools: DutyContext,
        runner: DutyRunner,
        relay: TransactionRelay,
        names: Callable[[], Mapping[str, str]],
    ) -> None:
        self._chain, self._tools, self._runner, self._relay, self._names = chain, tools, runner, relay, names
        self._home, self._own = runner.gate.store.home, tools.key.account

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        followed: set[Hash] = set()
        async with trio.open_nursery() as nursery:
            while True:
                changed, tasks = self._chain.changed, recent_tasks(self._chain.tree)
                for task in tasks:
                    if task.id not in followed and profile_of(task).compared_round and self._is_concerned(task):
                        followed.add(task.id)
                        nursery.start_soon(self._follow, task.id)
                followed &= {task.id for task in tasks}
                await changed.wait()

    @property
    def _state(self) -> StateReader:
        return self._chain.store.history(self._chain.tree)

    def _task(self, identifier: Hash) -> Task:
        task = TASKS.get(self._chain.tree, identifier)
        assert task is not None, "the state keeps every task"
        return task

    def _is_founding(self, task: Task) -> bool:
        return task.repeats or task.number < len(self._chain.genesis.tasks)

    def _is_requester(self, task: Task) -> bool:
        """In a founding task, every founder stands in for the requester."""
        accounts = [task.requester]
        if self._is_founding(task):
            accounts += [one.account for one in self._chain.genesis.accounts]
        return any(key in accounts for key in lineage(self._chain.tree, self._own))

    def _is_concerned(self, task: Task) -> bool:
        keys = lineage(self._chain.tree, self._own)
        return self._is_requester(task) or any(one.account in keys for one in registrations(self._chain.tree, task.id))

    async def _follow(self, identifier: Hash) -> None:
        """Compare each site of a task in its first round, until the task stops training."""
        DOWNLOAD_TASK.set(identifier)
        task = await self._next_settlement(identifier, 0)
        concluded = disagreement.concluded_round(stored_findings(self._home, identifier))
        if not last_settled(self._chain.tree, task):
            return
        if obstacle := disagreement.comparison_obstacle(task.specification, task.terms):
            if self._is_requester(task) and not concluded:
                self._record(identifier, disagreement.skipped_remark(1, obstacle))
            return
        if auto_cancel.cancelled_for(self._home, identifier) is not None and not has_stopped_training(task):
            with suppress(CannotFulfilError, WorkerError, MissingError, QuotaError):  # the comparison reports them
                await self._agreements(task, None)  # starts the worker, which would take longer than a fast round
        while True:
            task = self._task(identifier)
            number = last_settled(self._chain.tree, task)
            for compared in list(disagreement.compared_rounds(self._state, task)):
                if compared.settled.slot.number > concluded and self._is_told(task, compared):
                    await self._conclude(identifier, compared)
                    concluded = compared.settled.slot.number
            if has_stopped_training(task):
                break
            await self._next_settlement(identifier, number)
        if not concluded:
            whose = "" if self._is_requester(task) else " of this site"
            reason = f"no round had gradients{whose} to compare"
            self._record(identifier, disagreement.skipped_remark(number, reason))

    def _is_told(self, task: Task, compared: ComparedRound) -> bool:
        """The requester learns of every site's comparison, and any other site only of its own."""
        own = current_key(self._chain.tree, self._own)
        return self._is_requester(task) or any(compared.sites[index] == own for index in compared.new)

    async def _conclude(self, identifier: Hash, compared: ComparedRound) -> None:
        """Record one round's result, trying again while the task is recent. Only a failing disk stops the node."""
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                self._record(identifier, await self._conclusion(self._task(identifier), compared))
            except Exception as error:  # one task must not stop consensus or the other tasks
                if is_disk_failure(error):
                    raise
                self._record(identifier, disagreement.failed_remark(compared.settled.slot.number, error_line(error)))
                if self._task(identifier) not in recent_tasks(self._chain.tree):
                    return
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, MAX_PAUSE_S)
            else:
                return

    def _record(self, identifier: Hash, finding: SiteFinding) -> None:
        name, own = self._task(identifier).specification.name, account_text(self._own)
        record_finding(self._home, identifier, name, finding, own, replaces=disagreement.COMPARISON)

    async def _conclusion(self, task: Task, compared: ComparedRound) -> SiteFinding:
        """One round's finding for this node's owner."""
        settled, sites, number = compared.settled, compared.sites, compared.settled.slot.number
        if len(sites) < disagreement.MIN_SITES:
            reason = f"it needs the accepted sums of {disagreement.MIN_SITES} sites, and the round had {len(sites)}"
            return disagreement.skipped_remark(number, reason)
        keys, is_requester = lineage(self._chain.tree, self._own), self._is_requester(task)
        found = await self._agreements(task, settled)
        index = disagreement.named_index(found.agreements, compared.new)
        multiples = noise_multiples(task, settled, found.noise_variances)
        noisy = None if index is None else disagreement.framing_index(index, multiples)
        if noisy is not None and is_requester:
            (name,) = self._names_of([sites[noisy]])
            return disagreement.noisy_site_remark(number, printable(name), multiples[noisy])
        if index is None or noisy is not None or not (is_requester or sites[index] in keys):
            has_named = any(one.kind == disagreement.NAMED for one in stored_findings(self._home, task.id))
            count = compared.earlier + len(compared.new)
            return disagreement.unnamed_remark(number, count, is_requester=is_requester, has_named=has_named)
        return await self._warning(self._task(task.id), _Named(sites[index], number, found.agreements[index]))

    async def _next_settlement(self, identifier: Hash, number: int) -> Task:
        """The task after a later round or the end of training, at a node that is not replaying old blocks."""
        while True:
            changed, task, is_behind = self._chain.changed, self._task(identifier), self._runner.is_far_behind()
            if not is_behind and (has_stopped_training(task) or last_settled(self._chain.tree, task) > number):
                return task
            with trio.move_on_after(LOOK_AGAIN_S if is_behind else float("inf")):
                await changed.wait()

    async def _agreements(self, task: Task, settled: SettledRound | None) -> AgreementResult:
        """Those of a round's included sites. Screening has removed the others."""
        terms, sums = task.terms, sums_of(task.terms)
        assert terms is not None and sums is not None, "the task sums vectors"  # noqa: PT018
        method = None
        with trio.move_on_after(FETCH_S):
            method = await fetch_sum_task(self._tools, task.specification, terms)
        if method is None:
            raise CannotFulfilError("no peer has served the task's schema")
        job = AgreementJob(method)
        if settled is not None:
            vectors = (settled.clients[position].revealed for position in settled.included)
            paths = [await self._path(one.model, sums.update_bytes) for one in vectors if one is not None]
            state = "" if settled.state == NO_BLOB else await self._path(settled.state, max_state_bytes(sums))
            job = AgreementJob(
                method, settled.slot.number, state, tuple(paths), disagreement.registered_counts(settled)
            )
        return await self._tools.workers.run(job)

    async def _path(self, blob: BlobId, max_bytes: int) -> str:
        if not await self._tools.exchange.attempt(blob, max_bytes=max_bytes):
            raise CannotFulfilError("no peer has served the round's sums")
        return str(await trio.to_thread.run_sync(self._tools.blobs.path, blob))

    async def _warning(self, task: Task, named: _Named) -> SiteFinding:
        site = current_key(self._chain.tree, named.site)
        if not self._is_requester(task):
            consequence = f"the requester is told too, and may cancel the task; {_SPOILT_MODEL}"
            remedy = SITE_REMEDY
        else:
            consequence = await self._cancel(task, site)
            remedy = self._requester_remedy(self._task(task.id), site)
        return disagreement.named_finding(account_text(site), named.round, named.agreement, consequence, remedy)

    def _names_of(self, keys: Iterable[AccountId]) -> list[str]:
        names = {account: name for name, account in self._names().items()}
        return sorted(names.get(account, account) for account in map(account_text, keys))

    def _requester_remedy(self, task: Task, site: AccountId) -> str:
        state = self._chain.tree
        keys = {current_key(state, one.account) for one in registrations(state, task.id)} - {site}
        members = (key for key in keys if not is_removed(state, key))
        command = disagreement.retraining_command(task, self._names_of(members))
        check = "ask the site's operator to check whether the outcome's two codes are swapped in its export"
        if site == self._own:
            check = "check whether the outcome's two codes are swapped in this site's export"
        may_cancel = not (task.is_cancelled or has_stopped_training(task) or self._is_founding(task))
        first = f"if the task is still running, `bflnode task cancel {task.number}` saves its remaining budget; "
        return (
            f"{first * may_cancel}{check}; if they are not, every site should check, since the wrong one can be named; "
            f"then retrain with `bflnode task publish {task.number}`, or without the site: `{command}`"
        )

    async def _cancel(self, task: Task, site: AccountId) -> str:
        """Cancel the task if the limits allow it, and say what has happened."""
        if self._is_founding(task):
            obstacle = "a founding task is never cancelled automatically"
        else:
            obstacle = auto_cancel.standing_obstacle(self._state, task, site, self._home)
        obstacle = obstacle or await self._send_cancellation(task.id, site)
        if obstacle:
            return f"this node has not cancelled the task, because {obstacle}; {_SPOILT_MODEL}"
        task = self._task(task.id)
        return (
            f"this node has cancelled the task, which ends with round {task.round} and costs "
            f"{auto_cancel.task_share(self._chain.tree, task):.0%} of its privacy budget; do not use its model"
        )

    async def _send_cancellation(self, identifier: Hash, site: AccountId) -> str:
        """Submit the cancellation until a block has it. Returns why that has not happened; empty if it has."""
        sent: Transaction | None = None
        while not (task := self._task(identifier)).is_cancelled:
            changed = self._chain.changed
            try:
                if sent is not None and not has_stopped_training(task):
                    self._relay.submit(sent)
                elif not auto_cancel.is_in_time(self._chain.tree, task):
                    return "it was too late to do so for under a third of the task's privacy budget"
                elif self._runner.is_current():  # else the task may be further than this node knows
                    auto_cancel.note_cancellation(self._home, identifier, site)
                    with trio.move_on_after(LOOK_AGAIN_S):  # the owner's own transaction may hold the next nonce
                        sent = await self._runner.send(TaskCancel(identifier))
            except Rejection as rejection:
                _log.info("the cancellation of task %d is refused: %s", task.number, rejection)
                sent = None
            except (SignerError, StorageError) as error:
                return f"that failed: {error_line(error)}"
            with trio.move_on_after(LOOK_AGAIN_S if sent is None else RESUBMIT_S):
                await changed.wait()
        return "" if auto_cancel.cancelled_for(self._home, identifier) else "it was cancelled already"
