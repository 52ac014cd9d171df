"""The privacy loss, data commitments and cohorts that a continued network inherits from each task."""

from collections.abc import Collection, Iterator
from dataclasses import replace
from functools import cache, partial

from bflnode.consensus.chain.genesis import Genesis, PastClient, PastTask
from bflnode.consensus.chain.past import all_past_tasks
from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.rounds.archiving import summary_of
from bflnode.consensus.state.membership import current_key, lineage
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.tree import StateReader
from bflnode.node.privacy.context import OPEN
from bflnode.node.privacy.guarantee import epsilon_asked
from bflnode.node.privacy.summaries import as_bitmap, releases_of, summed_with


def inherited_tasks(old: Genesis, state: StateReader, accounts: Collection[AccountId]) -> tuple[PastTask, ...]:
    """The first task, and all that have one of the accounts as a client, under its present key.

    This reads no archive, so a home that began from a snapshot computes the same.
    """
    heirs = _Heirs(state, accounts)
    tasks = (*map(heirs.renamed, all_past_tasks(old)), *map(heirs.summarised, all_tasks(state)))
    return tuple(task for index, task in enumerate(tasks) if task.clients or index == 0)


class _Heirs:
    """Attributes the registrations of all keys to the accounts that continue."""

    def __init__(self, state: StateReader, accounts: Collection[AccountId]) -> None:
        self._state = state
        self._accounts = frozenset(accounts)
        self._heir = cache(partial(current_key, state))
        self._keys = cache(partial(lineage, state))

    def renamed(self, task: PastTask) -> PastTask:
        """A task that the old chain had inherited itself."""
        clients = {
            heir: client if heir == client.account else replace(client, account=heir)
            for client in task.clients
            if (heir := self._heir(client.account)) in self._accounts
        }
        cohort = task.cohort if any(client.is_summed for client in clients.values()) else ()
        return replace(task, clients=tuple(clients[heir] for heir in sorted(clients)), cohort=cohort)

    def summarised(self, task: Task) -> PastTask:
        """A task of the old chain. An open one is charged fully: its last releases may be in no block."""
        summary, clients, summed = summary_of(self._state, task), [], 0
        is_charged_fully = task.status in OPEN and epsilon_asked(task.terms) > 0
        for heir in self._heirs_of(client.account for client in summary.clients):
            if (own := releases_of(task, summary, self._keys(heir))) is not None:
                rounds = as_bitmap((2 << task.specification.rounds) - 2 if is_charged_fully else own.rounds)
                clients.append(PastClient(heir, own.client.samples, own.client.data_commitment, rounds, own.summed > 0))
                summed |= own.summed
        cohort = summed_with(summary, summed)
        return PastTask(task.id, task.specification, task.terms, task.requester, tuple(clients), cohort)

    def _heirs_of(self, keys: Iterator[AccountId]) -> list[AccountId]:
        return sorted(self._accounts.intersection(map(self._heir, keys)))
