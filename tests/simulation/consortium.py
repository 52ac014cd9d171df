"""Schedules of a consortium: tasks run concurrently while decisions add, remove and replace members.

Crashes, partitions, faulty validators and misbehaving clients are those of the learning schedules.
"""

from collections import Counter
from dataclasses import replace
from random import Random
from unittest.mock import patch

from bflnode.consensus.chain.specification import ProbeMode, Similarity, StrategyId
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.terms import BFLN_TERMS, Election
from bflnode.consensus.chain.transaction import Action, ActionKind, Approval, Decide, sign_transaction
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.governance.decisions import decision_payload, stakes_after
from bflnode.consensus.governance.votes import electorate
from bflnode.consensus.state.membership import DECISIONS, REMOVED, governance
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import ACCOUNTS, TASKS, all_tasks, current_validators, running_rounds

from .disk import simulated_system
from .schedule import Schedule, Style, check_times, draw_setting, report_of
from .simulated_chain import MODEL_BYTES, genesis_of
from .violations import LivenessError, MoneyError, ViolationError
from .world import World, validator_keys

DECISIONS_PER_RUN = 3

END_MS = 600_000
"""Every attempt of three tasks may use up every deadline."""


class GovernanceError(ViolationError):
    """A decision applied without its quorum, a removed key kept a right, or too many rounds ran."""


def draw_tasks(random, setting):
    """Two or three tasks with terms, some of them masked, beside the genesis' plain one."""
    (plain,) = genesis_of(replace(setting.cast, probe_mode=ProbeMode.PUBLIC, rule=StrategyId.PAA, rounds=2)).tasks
    for number in range(random.choice([2, 2, 3])):
        specification = replace(plain.specification, name=f"task {number}", rounds=random.choice([1, 1, 2]))
        terms = replace(BFLN_TERMS, head_start_ms=200, approval_ms=3_000, waits_for_all=random.random() < 0.3)
        if random.random() < 0.4:
            specification = replace(specification, clusters=1, similarity=Similarity.UPDATES, clients_min=3)
            sums = SumTerms(Method.MEAN, MODEL_BYTES, is_masked=True)
            terms = replace(terms, election=Election.RACE, sums=sums, epsilon_milli=random.choice([0, 2_000]))
        yield replace(plain, specification=specification, terms=terms, requester=random.choice(setting.keys).account)


class ConsortiumSchedule(Schedule):
    """Submits decisions at random moments; one in five lacks its quorum."""

    def __init__(self, seed, world, random):
        super().__init__(seed, world, random, Style.LEARNING)
        setting = world.setting
        self.keys = {key.account: key for key in (*setting.keys, *setting.clients)}
        self.faulty = {setting.keys[number].account for number in setting.faults}
        self.pending = []
        self.unapproved = set()
        for _ in range(DECISIONS_PER_RUN):
            world.scheduler.after(random.randint(100, 2_400), self._decide)

    @property
    def chain(self):
        return max((self.world.nodes[number].chain for number in self.world.honest), key=lambda chain: chain.height)

    def _draw_actions(self):
        tree, random = self.chain.tree, self.random
        member, newcomer = random.choice(sorted(self.keys)), self.world.setting.clients[-1].account
        return random.choice(
            [
                (Action(ActionKind.ADD_MEMBER, newcomer, random.choice([0, 2, 10]) * TOKEN),),
                (Action(ActionKind.REMOVE_MEMBER, member),),
                (Action(ActionKind.REPLACE_KEY, member, heir=newcomer),),
                (Action(ActionKind.GRANT, member, 50 * TOKEN), Action(ActionKind.RETIRE_ADMISSION)),
                (Action(ActionKind.STOP_TASK, task=random.choice(all_tasks(tree)).id),),
            ]
        )

    def _decide(self):
        chain, actions = self.chain, self._draw_actions()
        after = {account: stake.bonded for account, stake in stakes_after(chain.tree, actions).items()}
        if 3 * sum(after.get(account, 0) for account in self.faulty) >= sum(after.values()):
            return  # no guarantee holds beyond a third
        body = Decide(governance(chain.tree).decisions + 1, 10**6, actions)
        approvers, stakes = sorted(self.keys.keys() - self.faulty), electorate(chain.tree)
        is_approved = self.random.random() < 0.8
        # Without the faulty stake, which slashing can take out of the electorate.
        honest = sum(stakes.get(account, 0) for account in approvers)
        while not is_approved and 3 * sum(stakes.get(account, 0) for account in approvers) > 2 * honest:
            approvers.pop()
        payload = decision_payload(body)
        approvals = tuple(Approval(one, self.keys[one].sign("decide", chain.chain_id, payload)) for one in approvers)
        sender = self.keys[chain.validators.accounts[0]]
        transaction = sign_transaction(sender, chain.chain_id, replace(body, approvals=approvals))
        self.world.note(f"decision {body.number}: {actions[0].kind.name}, approved: {is_approved}")
        self.pending.append(transaction)
        if not is_approved:
            self.unapproved.add(transaction.id)
        self.world.submit(self.random.choice(self.world.able), transaction)

    def _is_valid(self, transaction):
        try:
            self.chain.check(transaction, self.chain.time_ms)
        except Rejection:
            return False
        return True

    def _recover(self):
        world = self.world
        world.heal()
        world.separate_faces(Random(self.seed))
        healed_ms, self.bound_ms = world.scheduler.now_ms, END_MS
        while world.scheduler.now_ms < healed_ms + END_MS:
            world.run(500)
            valid = [transaction for transaction in self.pending if self._is_valid(transaction)]
            if not valid and self._has_learned():
                return world.scheduler.now_ms - healed_ms
            for transaction in valid:
                world.submit(self.random.choice(self._running()), transaction)
        raise LivenessError(f"a task or a valid decision is still open, {self._places()}")

    def judge(self):
        """Check every state of the chain; returns what the run covered."""
        point, covered = self.chain.point, Counter()
        if left := money(point.tree)["escrow"]:
            raise MoneyError(f"{left} micro-tokens stay in the escrow of ended tasks")
        for _, applied in DECISIONS.scan(point.tree):
            covered.update(action.kind.name for action in applied.actions)
            if applied.transaction in self.unapproved:
                raise GovernanceError(f"decision {applied.number} applied without its quorum")
        while point is not None:
            check_state(point.tree)
            covered["blocks with concurrent rounds"] += len(running_rounds(point.tree)) > 1
            point = point.previous
        return covered


def check_state(tree):
    rounds = running_rounds(tree)
    requesters = Counter(TASKS.get(tree, current.slot.task).requester for current in rounds)
    if max(requesters.values(), default=0) > 2:
        raise GovernanceError("a requester runs more than two rounds")
    rights = {*current_validators(tree).accounts, *(account for account, _ in ACCOUNTS.scan(tree))}
    for current in rounds:
        rights.update(member.account for member in current.committee)
        rights.update(client.account for client in current.clients if client.is_candidate and not client.revealed)
        rights.update(() if current.aggregation else current.places)
    if any(account in rights for account, _ in REMOVED.scan(tree)):
        raise GovernanceError("a removed key holds tokens, votes, aggregates or is waited for")


def simulate_consortium(seed, trace=lambda text: None):
    """One run; raises `ViolationError` if it breaks a rule."""
    random = Random(f"consortium {seed}")
    short_phases = patch.multiple("bflnode.consensus.chain.terms", LEAST_REVEAL_MS=1, LEAST_AVAILABLE_MS=1)
    with simulated_system() as system, short_phases:
        setting = replace(draw_setting(random, Style.LEARNING), rounds=random.choice([0, 0, 1]))
        setting = replace(setting, clients=(*setting.clients, *validator_keys(1, "newcomer")), newcomers=1)
        setting = replace(setting, tasks=tuple(draw_tasks(random, setting)))
        world = World(setting, system=system, random=random, trace=trace)
        schedule = ConsortiumSchedule(seed, world, random)
        recovery_ms = schedule.run()
        check_times(world)
        world.oracle.judge()
    return replace(report_of(schedule, recovery_ms), covered=tuple(sorted(schedule.judge().items())))
