"""Schedules of few validators and many sites: followers, members' votes, jailing and archiving, all at once.

Crashes, partitions, faulty validators and misbehaving clients are those of the learning schedules. The window of ended
tasks, the archiving step and the jail period are shortened so that a run of a few seconds reaches them.
"""

from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from random import Random
from unittest.mock import patch

from bflnode.consensus.chain.terms import is_masked
from bflnode.consensus.chain.transaction import (
    Action,
    ActionKind,
    Approval,
    Bond,
    Decide,
    TaskCancel,
    TaskPublish,
    Transfer,
    Unjail,
    sign_transaction,
)
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.economy import scheduling
from bflnode.consensus.governance.decisions import decision_payload, stakes_after
from bflnode.consensus.rounds import archiving
from bflnode.consensus.state.archive import ARCHIVING
from bflnode.consensus.state.membership import governance, is_bonding_closed, voting_members
from bflnode.consensus.state.tables import ACCOUNTS, STAKES, all_tasks

from .consortium import END_MS, ConsortiumSchedule, draw_tasks
from .disk import simulated_system
from .following import DIAL_MS, REQUEST_TIMEOUT_S, RETRY_S, REVIEW_S, TIMING, Pushed, simulated_followers
from .scale_rules import check_chain
from .schedule import Style, check_times, draw_clock, draw_habit, draw_setting, draw_stakes, report_of
from .simulated_chain import DEADLINES, PARAMETERS
from .violations import FollowerError, LivenessError
from .world import World, validator_keys

SITES, LARGE_EVERY = 200, 200
"""One seed in so many has that many sites: 199, 399 and so on."""

QUICK_JAIL = replace(PARAMETERS, jail_ms=500, attendance_window=5, missed_to_jail=4)

STEP_MS = 250

SETTLE_MS = DIAL_MS + int(1000 * (REQUEST_TIMEOUT_S + RETRY_S + REVIEW_S))
"""Within this time of a whole network, every follower is connected and has told its peers what it wants."""

REPLACE_MS = int(1000 * (TIMING.lag_s + 2 * REVIEW_S))
"""Within this time of getting a block elsewhere, a follower drops a source that has withheld it."""

CATCH_UP_MS = 10_000


def draw_scale_setting(random, sites):
    """A third of the settings jail quickly. These have no faulty validator: jail could raise its share to a third."""
    setting = draw_setting(random, Style.LEARNING)
    if random.random() < 1 / 3:
        count = random.choice([4, 4, 5])
        honest = {"faults": {}, "vices": {}, "queue": (), "parameters": QUICK_JAIL}
        setting = replace(setting, keys=validator_keys(count), stakes=draw_stakes(random, count), **honest)
    count = len(setting.keys)
    clients = validator_keys(sites - count if sites else random.choice([1, 2, 2, 3]), "client")
    everybody, has_members = range(count + len(clients)), random.random() < 0.85
    unusual = [*setting.faults, *random.sample(everybody, random.choice([0, 0, 1]) * (len(everybody) // 4))]
    setting = replace(
        setting,
        clients=(*clients, *validator_keys(1, "newcomer")),
        newcomers=1,
        payers=validator_keys(1, "payer"),
        clocks={number: draw_clock(random, setting.faults.get(number)) for number in everybody},
        habits={number: draw_habit(random, number in setting.faults) for number in unusual},
        deadlines=replace(DEADLINES, registration_ms=600),
        rounds=0,
        follows=True,
        collects=random.random() < 0.5,
        company_ms=70,
        members=tuple(key.account for key in (*setting.keys, *clients)) if has_members else (),
        has_fixed_validators=has_members and random.random() < 0.7,
    )
    tasks = list(draw_tasks(random, setting))[:2]
    for number, task in enumerate(tasks):
        specification = replace(task.specification, rounds=1)
        if sites and number == 0:  # registration counts from the genesis, ten seconds before the start
            task = replace(task, terms=replace(task.terms, sums=None, approval_ms=12_000))
            specification = replace(specification, clusters=1, deadlines=replace(DEADLINES, registration_ms=11_500))
        elif sites:
            specification = replace(specification, clients_start=20, clients_max=20)
        if not is_masked(task.terms) and random.random() < 0.3:
            task = replace(task, terms=replace(task.terms, epsilon_milli=1_000))
        tasks[number] = replace(task, specification=specification)
    return replace(setting, tasks=tuple(tasks))


class ScaleSchedule(ConsortiumSchedule):
    """Adds sources that withhold or forge blocks, long outages, and decisions near the members' quorum."""

    def __init__(self, seed, world, random):
        super().__init__(seed, world, random)
        self.covered = Counter()
        self.errand = ()
        (self.payer,) = world.setting.payers
        validators = range(len(world.setting.keys))
        unreliable = random.sample(validators, random.choice([0, 1, 1, 2]))
        forgers = frozenset(number for number in unreliable if random.random() < 0.4)
        for number, node in world.nodes.items():
            node.forgers, node.withholds = forgers, number in unreliable and number not in forgers
        if world.setting.parameters is QUICK_JAIL:
            self.calamities = (*self.calamities, *3 * (self._nothing,))
            world.scheduler.after(random.randint(1, 600), world.nodes[random.choice(validators)].crash)
        for time_ms in range(300, 2_500, 300):
            world.scheduler.after(time_ms, self._keep_busy)
        world.scheduler.after(random.randint(100, 2_400), self._bond)

    # Decisions

    def _draw_actions(self):
        chain, random, newcomer = self.chain, self.random, self.world.setting.clients[-1].account
        validator = random.choice(chain.validators.accounts)
        client = random.choice([one for one in sorted(self.keys) if one not in chain.validators] or [newcomer])
        add = Action(ActionKind.ADD_MEMBER, client, random.choice([1, 3, 10, 30]) * TOKEN)
        remove = Action(ActionKind.ADD_MEMBER, validator, 0)
        if voting_members(chain.tree) is None:
            return random.choice([(add,), *2 * [(Action(ActionKind.MEMBER_VOTES),)]])
        join = Action(ActionKind.ADD_MEMBER, newcomer, 0)
        vote = (join, Action(ActionKind.GIVE_VOTE, newcomer))
        return random.choice([(add,), (remove,), (add, remove), vote, (join,), *2 * [super()._draw_actions()]])

    def _decide(self):
        """The approvers are the smallest quorum, one member fewer with every non-member, or the validators alone."""
        chain, random, actions = self.chain, self.random, self._draw_actions()
        stakes = stakes_after(chain.tree, actions)
        bonded = {key: stake.bonded for key, stake in stakes.items() if not stake.is_tombstoned}
        if 3 * sum(bonded.get(account, 0) for account in self.faulty) >= sum(bonded.values()):
            return  # no guarantee holds beyond a third
        members, kind = voting_members(chain.tree), random.choice([*4 * ["quorum"], "one short", "validators"])
        if members is None:
            approvers, kind = set(self.keys), "everybody"
        elif kind == "validators":
            approvers = set(chain.validators.accounts)
        else:
            first = {action.account for action in actions} if random.random() < 0.7 else ()
            ranked = sorted(random.sample(members, len(members)), key=lambda account: account not in first)
            approvers = {*ranked[: 2 * len(members) // 3 + (kind == "quorum")], *(self.keys.keys() - set(members))}
        if members is not None and 3 * len(approvers.intersection(members)) <= 2 * len(members):
            self.covered["decisions sent without the members' quorum"] += 1
        body = Decide(governance(chain.tree).decisions + 1, 10**6, actions)
        payload = decision_payload(body)
        approvals = (Approval(one, self.keys[one].sign("decide", chain.chain_id, payload)) for one in sorted(approvers))
        transaction = sign_transaction(self.payer, chain.chain_id, replace(body, approvals=tuple(approvals)))
        self.world.note(f"decision {body.number}: {[action.kind.name for action in actions]}, approved by {kind}")
        self.pending.append(transaction)
        self._submit(transaction)

    # Other transactions

    def _sign(self, key, body, ahead=0):
        account = ACCOUNTS.get(self.chain.tree, key.account)
        return sign_transaction(key, self.chain.chain_id, body, nonce=(account.nonce if account else 0) + ahead)

    def _submit(self, *transactions):
        """To any node that runs, follower or validator."""
        running = [number for number in self.world.able if self.world.nodes[number].is_up]
        for number in self.random.sample(running, min(1, len(running))):
            self.world.nodes[number].submit(*transactions)

    def _bond(self):
        if is_bonding_closed(self.chain.tree):
            self.covered["bonds sent while bonding is closed"] += 1
            self._submit(self._sign(self.world.setting.clients[0], Bond(TOKEN)))

    def _transfer(self):
        return (self._sign(self.payer, Transfer(self.payer.account, 1)),)

    def _short_task(self):
        """A task that ends in its first block, and so pushes another one out of the window."""
        task = self.world.setting.tasks[-1]
        publish = self._sign(self.payer, TaskPublish(replace(task.specification, name="short"), task.terms))
        return publish, self._sign(self.payer, TaskCancel(publish.id), ahead=1)

    def _run_errand(self, draw):
        """The payer has one errand at a time, and sends it until it is in the chain."""
        self.errand = tuple(one for one in self.errand if not self.chain.contains(one.id)) or draw()
        self._submit(*self.errand)

    def _keep_busy(self):
        """Jailing needs blocks."""
        if self.world.setting.parameters is QUICK_JAIL or self.random.random() < 0.2:
            self._run_errand(self._short_task if self.random.random() < 0.3 else self._transfer)

    # Recovery

    def _recover(self):
        world = self.world
        world.heal()
        world.separate_faces(Random(self.seed))
        healed_ms, self.bound_ms = world.scheduler.now_ms, END_MS
        while not self._finish_work():
            if world.scheduler.now_ms > healed_ms + END_MS:
                raise LivenessError(f"a task, a decision, a jail or an archive is still open, {self._places()}")
            world.run(STEP_MS)
        recovery_ms = world.scheduler.now_ms - healed_ms
        self._check_followers(healed_ms)
        return recovery_ms

    def _finish_work(self):
        """Send what is still to be done; says whether nothing is."""
        tree = self.chain.tree
        jailed = [self.keys[key] for key, stake in STAKES.scan(tree) if stake.jailed_until_ms is not None]
        waiting = [*filter(self._is_valid, self.pending), *(self._sign(key, Unjail()) for key in jailed)]
        for transaction in waiting:
            self._submit(transaction)
        tasks = all_tasks(tree)
        if any(task.status not in scheduling.ENDED and task.specification.name != "short" for task in tasks):
            return False
        recent = scheduling.task_index(tree).ended
        if any(task.id in recent and task.specification.name != "short" for task in tasks):
            self._run_errand(self._short_task)
        elif jailed or any(ARCHIVING.scan(tree)) or not all(self.chain.contains(one.id) for one in self.errand):
            self._run_errand(self._transfer)
        else:
            return not waiting
        return False

    def _catch_up(self, height):
        nodes = [self.world.nodes[number] for number in self._running()]
        for _ in range(0, CATCH_UP_MS, 50):
            if all(node.chain.height >= height for node in nodes):
                return
            self.world.run(50)
        raise LivenessError(f"height {height} has not reached every node, {self._places()}")

    def _check_followers(self, healed_ms):
        """One more block on a calm network: it reaches every follower, without votes, from at most two sources."""
        world = self.world
        self._catch_up(self.chain.height)
        world.run(max(healed_ms + SETTLE_MS - world.scheduler.now_ms, DIAL_MS + int(1000 * REVIEW_S)))
        validators, height = self.chain.validators, self.chain.height + 1
        followers = [world.nodes[n] for n in self._running() if world.nodes[n].account not in validators]
        watched = {node: set(node.follower.sources) for node in followers}
        for node in followers:
            node.received = []
        for _ in range(0, END_MS, STEP_MS):
            if self.chain.height >= height:
                break
            self._run_errand(self._transfer)
            world.run(STEP_MS, lambda: height in world.oracle.decided)
        self._catch_up(height)
        has_withheld = any(world.nodes[number].withholds for sources in watched.values() for number in sources)
        seen = {node: set(sources) for node, sources in watched.items()}
        for _ in range(0, REPLACE_MS if has_withheld else 50, 50):
            world.run(50)
            for node, sources in watched.items():
                sources.intersection_update(node.follower.sources)
                seen[node].update(node.follower.sources)
        if self.chain.validators.accounts != validators.accounts:
            return  # a late punishment has changed the roles
        for node in followers:
            self._check_follower(node, height, watched[node], seen[node])

    def _check_follower(self, node, height, kept, seen):
        world = self.world
        received = [(sender, message) for sender, message in node.received if sender in world.honest]
        if voters := {sender for sender, message in received if not isinstance(message, Pushed)}:
            raise FollowerError(f"follower {node.number} gets consensus messages from {sorted(voters)}")
        pushers = {sender for sender, message in received if message.height == height}
        if len(pushers) > max(2, len(seen)):
            raise FollowerError(f"follower {node.number} gets block {height} from {sorted(pushers)}")
        if len(node.parts.peers) > 2 and (kept := [number for number in kept if world.nodes[number].withholds]):
            raise FollowerError(f"follower {node.number} keeps {kept}, which withheld block {height}")
        self.covered["withholding sources replaced in the last block"] += sum(
            world.nodes[number].withholds for number in seen - set(node.follower.sources)
        )
        self.covered["followers at the end"] += 1


def simulate_scale(seed, trace=lambda text: None, mutation=nullcontext):
    """One run; raises `ViolationError` if it breaks a rule."""
    random = Random(f"scale {seed}")
    sites = SITES if seed % LARGE_EVERY == LARGE_EVERY - 1 else 0
    window, step = random.choice([1, 1, 2]), random.choice([150, 400] if sites else [9, 20, 2048])
    with (
        simulated_system() as system,
        patch.multiple("bflnode.consensus.chain.terms", LEAST_REVEAL_MS=1, LEAST_AVAILABLE_MS=1),
        patch.object(scheduling, "MAX_REMEMBERED_TASKS", window),
        patch.object(archiving, "ENTRIES_PER_BLOCK", step),
        mutation(),
    ):
        world = World(draw_scale_setting(random, sites), system=system, random=random, trace=trace)
        schedule = ScaleSchedule(seed, world, random)
        with simulated_followers(world):
            recovery_ms = schedule.run()
        check_times(world)
        world.oracle.judge()
        covered = check_chain(schedule.chain, step) + schedule.judge() + schedule.covered
    covered += sum((world.nodes[number].counts for number in world.honest), Counter())
    covered[f"schedules with {SITES} sites"] += bool(sites)
    report = report_of(schedule, recovery_ms)
    return replace(report, settled=covered.pop("rounds settled", 0), covered=tuple(sorted((+covered).items())))
