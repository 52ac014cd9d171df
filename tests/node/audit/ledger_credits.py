"""Random chains full of equal amounts and simultaneous events, and the causes for which the ledger credits accounts."""

import random
import sys
from collections import Counter, defaultdict
from dataclasses import replace

from bflnode.consensus.chain.selection_terms import SelectionTerms
from bflnode.consensus.chain.transaction import Action, ActionKind, TaskCancel, TaskPublish
from bflnode.consensus.codec.types import TOKEN, BlobId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds import duties as owed
from bflnode.consensus.state.membership import current_key, is_removed
from bflnode.consensus.state.tables import all_tasks, round_of
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.consensus.state.workspace import Workspace
from tests.consensus.deciding import decision, grant, member, new_actor, removal
from tests.consensus.economy.contract_harness import ORDER, TERMS, VALUED_TERMS, network
from tests.consensus.rounds.test_model_selection import commit, report, reveal

PRICE = TOKEN // 10
WAIT_MS = 10_000
"""The unbonding period and all time-outs of an evaluation, so that they often end in one block."""

SHAPLEY = replace(VALUED_TERMS, unseal_ms=WAIT_MS, value_ms=WAIT_MS, judge_ms=WAIT_MS)
STOPS_EARLY = SelectionTerms("accuracy", True, 1, trains=True)
ALL_TERMS = (TERMS, SHAPLEY, SHAPLEY, replace(TERMS, selection=STOPS_EARLY), replace(SHAPLEY, selection=STOPS_EARLY))

_KINDS = {"_pay": "pay", "_finish": "pay", "end_task": "refund", "_release": "released stake"}


def observe_credits(monkeypatch):
    """Collects each height's credits by account and cause. A block is executed twice, and the last execution counts."""
    found, executions, credit = {}, {}, Workspace.credit

    def observed(work, account, amount):
        height, caller = work.context.height, sys._getframe(1)
        if executions.get(height) is not work:
            executions[height], found[height] = work, defaultdict(Counter)
        if kind := _KINDS.get(caller.f_code.co_name):
            task = caller.f_locals.get("task")
            found[height][current_key(work.view, account)][kind, task and task.id.hex()] += amount
        credit(work, account, amount)

    monkeypatch.setattr(Workspace, "credit", observed)
    return found


class RandomChain:
    """Four members that do most of their duties, and reuse the amounts that tasks pay."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.harness = network(parameters={"unbonding_ms": WAIT_MS}, stakes=(1000 * TOKEN,) * 4)
        self.members = [0, 1, 2, 3]
        self.reward = self.random.choice((PRICE, 3 * TOKEN))
        self.evaluates = self.random.choice((0.1, 0.5, 0.9))

    def play(self, blocks):
        for _ in range(blocks):
            actor, chance = self.random.choice(self.members), self.random.random()
            if chance < 0.12:
                self.harness.offer(*self._action(actor), after_ms=WAIT_MS + self.random.choice((0, 0, -100, 100)))
            else:
                self.harness.offer(*(self._action(actor) if chance < 0.6 else ()), *self._answers())
        return self.harness

    def _amount(self):
        tasks = all_tasks(self.harness.tree)
        shares = [share.amount for task in tasks for _, share in SHAPLEY_VALUES.scan(self.harness.tree, task.id)]
        shares += [task.reserved // 3 for task in tasks]
        return self.random.choice([PRICE, self.reward, 2 * self.reward, *filter(None, shares)])

    def _action(self, actor):
        harness, choice = self.harness, self.random.choice
        tasks = [task for task in open_tasks(harness.tree) if task.terms]
        kind = choice(["publish"] * 3 * (len(tasks) < 3) + ["bond", "unbond"] * 3 + ["transfer", "end", "decide"])
        if kind == "publish":
            terms, actor = choice(ALL_TERMS), choice(self.members[2:])
            order = replace(ORDER, reward=self.reward, rounds=4 if terms.selection else choice((1, 1, 2)))
            if terms.seal == SHAPLEY.seal:
                order = replace(order, validation_set=BlobId(bytes(range(32))))
            return [harness.sign(actor, TaskPublish(order, terms), nonce=harness.nonce(actor))]
        if kind == "bond":
            return [harness.bond(actor, self._amount())]
        if kind == "unbond":
            return [harness.unbond(actor, self._amount())]
        if kind == "transfer":
            to = harness.account(choice(self.members))
            return [harness.transfer(actor, to, self._amount(), fee=choice((0, PRICE)))]
        if kind == "decide":
            return [decision(harness, self._decided(actor, tasks))]
        if not tasks:
            return []
        task = choice(tasks)
        if choice((True, False)):
            harness.task_id = task.id
            return [harness.leave(actor)]
        requester = harness.actor(task.requester)
        return [harness.sign(requester, TaskCancel(task.id), nonce=harness.nonce(requester))]

    def _decided(self, actor, tasks):
        harness, kind = self.harness, self.random.randrange(5)
        if kind == 0:
            return removal(harness, actor, new_actor(harness))
        if kind == 1:
            return member(harness, actor, harness.stake(actor).bonded - self._amount())
        if kind == 2 and tasks:
            return Action(ActionKind.STOP_TASK, task=self.random.choice(tasks).id)
        return grant(harness, actor, self._amount())

    def _answers(self):
        harness = self.harness
        self.members = [harness.actor(current_key(harness.tree, harness.account(one))) for one in self.members]
        for actor in self.members:
            assert not is_removed(harness.tree, harness.account(actor))
            for duty in harness.duties(actor):
                harness.task_id = duty.slot.task if hasattr(duty, "slot") else duty.task
                is_evaluation = isinstance(duty, owed.UnsealData | owed.ValueModels | owed.JudgeLosses)
                if harness.task.terms and self.random.random() < (self.evaluates if is_evaluation else 0.95):
                    yield self._answer(actor, duty)

    def _answer(self, actor, duty):
        harness = self.harness
        if harness.task.terms.selection and isinstance(duty, owed.Train | owed.RevealModel):
            current = round_of(harness.tree, harness.task_id)
            reported = report(1 / current.slot.number) if current.slot.number > 1 else b""
            return (commit if isinstance(duty, owed.Train) else reveal)(harness, actor, reported)
        return harness.answer(actor, duty)
