"""The privacy checks of a round read no ended task, and agree with those that read everything."""

import random
from dataclasses import replace
from functools import reduce
from operator import add

import pytest

from bflnode.consensus.state.tree import StateView
from bflnode.node.config.home import Home
from bflnode.node.privacy.accounting.budget import EVERY_BUDGET, balance, unaccounted_tasks
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.context import ContextReader
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry
from tests.consensus import old_tasks
from tests.consensus.economy.contract_harness import network
from tests.consensus.harness import Harness


class Counting(StateView):
    reads = 0

    def find(self, key):
        self.reads += 1
        return super().find(key)

    def find_all(self, prefix):
        for entry in super().find_all(prefix):
            self.reads += 1
            yield entry


@pytest.mark.parametrize("edition", [4, 5])
def test_a_reader_that_follows_the_chain_agrees_with_a_new_one_and_reads_no_old_task(edition, monkeypatch):
    readers, block = {}, Harness.block

    def checked_block(chain, *transactions, **options):
        events = block(chain, *transactions, **options)
        reader = readers.setdefault(0, ContextReader(chain.genesis, chain.account(0)))
        found, fresh = reader.read(chain.tree), ContextReader(chain.genesis, chain.account(0)).read(chain.tree)
        assert [summary(task) for task in found.tasks] == [summary(task) for task in fresh.tasks]
        assert all(found.task(task.key) is task for task in found.tasks)
        assert found.open_tasks == tuple(task for task in found.tasks if task.is_open)
        return events

    def summary(task):  # archiving drops the other fields of a participant
        own = task.participant and (task.participant.samples, task.participant.data_commitment, task.takes_part)
        return replace(task, participant=None), own

    def reads():
        view = Counting(chain.tree)
        readers[0].read(view)
        return view.reads

    monkeypatch.setattr(Harness, "block", checked_block)
    chain = old_tasks.with_history(edition)
    before = reads()
    old_tasks.push_out(chain, 70)  # more than the index of ended tasks holds
    assert reads() == before


def test_running_totals_equal_a_new_sum_and_an_ended_task_counts_until_the_ledger_has_it(tmp_path):
    chain, home, draw = network(), Home(tmp_path), random.Random(1)
    chain.registers = False
    store, reader = DatasetStore(home), ContextReader(chain.genesis, chain.account(0))

    def record(**fields):
        with store.ledger.locked():
            store.ledger.append(LedgerEntry(**fields))

    def check():
        context = reader.read(chain.tree)
        unindexed = replace(context, tasks=(*context.tasks,)[:-1] + context.tasks[-1:])
        for budget in ("", "other", "unused"):
            found = balance(store, context, budget)
            assert found == balance(DatasetStore(home), unindexed, budget)
        return context

    for _ in range(3):
        old_tasks.begin(chain, old_tasks.PRIVATE, rounds=2)
        check()
        old_tasks.finish(chain)
        record(event=Event.COUNT, budget=draw.choice(["", "other", EVERY_BUDGET]), cost=draw.random())
    context = check()
    ended = context.tasks[1:]
    assert [task for task in unaccounted_tasks(store, context) if not task.is_open] == list(ended)
    for task in ended:
        own = {"count": task.participant.samples, "commitment": task.participant.data_commitment.hex()}
        record(event=Event.REGISTRATION, task=task.key, reserved=task.cost(own["count"]).models, **own)
    spent = balance(store, check(), "").spent
    recover(store, context)
    assert all(task.is_open for task in unaccounted_tasks(store, check()))
    own = [entry.cost for entry in store.ledger.entries() if entry.budget in ("", EVERY_BUDGET)]
    assert balance(store, context, "").spent == reduce(add, own) == pytest.approx(spent), "`sum` rounds differently"

    home.privacy_ledger.unlink()
    assert [task for task in unaccounted_tasks(store, check()) if not task.is_open] == list(ended)
