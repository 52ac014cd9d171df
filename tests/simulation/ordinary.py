"""Ordinary people's networks: nobody breaks a rule, and much is unequal.

    clocks      off by seconds or an hour, one or all, and corrected in the run
    links       10 to 150 ms long, 10 Mbit/s up, sometimes with two thousand transfers waiting
    clients     up to twenty times slower than others; one that claims any number of samples and is done at once
    validators  with less than a third of the stake leave and return

Parameters and deadlines are those of a new real network. What must hold is in `judge`.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from bflnode.consensus.chain.genesis import default_deadlines, default_parameters
from bflnode.consensus.chain.task import Exclusion, SettledRound, TaskStatus
from bflnode.consensus.chain.transaction import MAX_SAMPLES, Transfer, sign_transaction
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import TOKEN, AccountId, TransactionId
from bflnode.consensus.state.tables import SETTLED, all_tasks, stake_of

from .disk import simulated_system
from .network import Weather
from .schedule import draw_faulty, draw_stakes
from .surroundings import Clock
from .violations import LivenessError, ViolationError
from .world import Setting, World, validator_keys

ROUNDS = 3
"""Learning rounds: the first waits for everybody, later ones know how long each client takes."""

LONGEST_MS = 2 * 3_600_000
"""No task takes as long: each round may wait ten minutes for one that is away."""

PULSE_MS = 10_000
"""How often somebody sends a transfer."""

PATIENCE_MS = 120_000
"""Within how long a transfer must be in a block. Most take less than a second. With one validator away and the clock of
another an hour off, the first block takes eleven rounds of agreement, until the two agree on any time."""

UPLINK_BYTES_MS = 1_250
"""10 Mbit/s."""

PAYERS = 32

CROWD = 60
"""Transfers of each payer at once, as many as a mempool takes: with all of them blocks are full."""


class UnfairError(ViolationError):
    """Somebody honest was jailed, slashed or not paid although it was there."""


@dataclass(frozen=True, slots=True)
class Absence:
    """A validator is off for a while."""

    number: int
    from_ms: int
    to_ms: int


@dataclass(frozen=True, slots=True)
class Story:
    """What is unequal in one network, and what happens."""

    setting: Setting
    distances_ms: dict[int, int]
    corrected_at_ms: int
    is_every_clock_wrong: bool
    absences: tuple[Absence, ...]
    crowd_at_ms: int | None


def draw_story(seed: int) -> Story:
    random = Random(f"ordinary {seed}")
    stakes = draw_stakes(random, random.choice([4, 4, 5, 7]))
    clients = random.choice([0, 1, 3])
    everybody = range(len(stakes) + clients)
    wrong_ms = random.choice([0, 8_000, -90_000, 3_600_000, -3_600_000])
    wrong = set(everybody) if random.random() < 0.3 else {random.choice(everybody)}
    boaster = random.choice([None, *everybody])
    start_ms, longest_ms = random.randint(5_000, 60_000), random.choice([8_000, 60_000, 240_000])
    return Story(
        setting=Setting(
            keys=validator_keys(len(stakes)),
            stakes=stakes,
            queue=(),
            clocks={n: Clock(random.randint(-200, 200) + (wrong_ms if n in wrong else 0)) for n in everybody},
            weather=Weather(loss=0, duplication=0, longest_delay_ms=5, straggler_delay_ms=50),
            clients=validator_keys(clients, "client"),
            rounds=ROUNDS,
            training_ms={n: 0 if n == boaster else int(2_000 * 20 ** random.random()) for n in everybody},
            samples={n: MAX_SAMPLES if n == boaster else random.randint(50, 5_000) for n in everybody},
            parameters=default_parameters(),
            deadlines=default_deadlines(),
            payers=validator_keys(PAYERS, "payer"),
        ),
        distances_ms={n: random.randint(5, 75) for n in everybody},
        corrected_at_ms=random.randint(10_000, 120_000),
        is_every_clock_wrong=wrong_ms != 0 and len(wrong) == len(everybody),
        absences=tuple(Absence(n, start_ms, start_ms + longest_ms) for n in draw_faulty(random, stakes)),
        crowd_at_ms=random.choice([None, None, None, 20_000]),
    )


class Ordinary:
    """One such network as it runs."""

    def __init__(self, story: Story, world: World) -> None:
        self.story = story
        self.world = world
        self._sent: list[tuple[TransactionId, int]] = []
        self._nonces: Counter[AccountId] = Counter()

    def run(self) -> None:
        """Play until the task has ended.

        Raises:
            ViolationError: what must hold doesn't.
        """
        story, world = self.story, self.world
        world.network.distance_ms = story.distances_ms
        world.network.uplink_bytes_ms = UPLINK_BYTES_MS
        world.boot()
        at = world.scheduler.after
        at(story.corrected_at_ms, self._correct_clocks)
        for absence in story.absences:
            at(absence.from_ms, world.nodes[absence.number].crash)
            at(absence.to_ms, world.nodes[absence.number].boot)
        if story.crowd_at_ms is not None:
            at(story.crowd_at_ms, self._crowd)
        at(PULSE_MS, self._beat)
        world.run(LONGEST_MS, self._has_ended)
        self.judge()

    def _has_ended(self) -> bool:
        chain = self.world.nodes[0].chain
        return chain.height > 0 and self.world.bookkeeper.has_ended(chain)

    def _beat(self) -> None:
        """Somebody sends a transfer now and then, and the oldest that waits doesn't wait for long."""
        now_ms, nodes = self.world.scheduler.now_ms, self.world.nodes.values()
        while self._sent and any(node.chain.contains(self._sent[0][0]) for node in nodes):
            self._sent.pop(0)
        if self._sent and now_ms > self._sent[0][1] + PATIENCE_MS:
            heights = [node.chain.height for node in nodes]
            raise LivenessError(f"{len(self._sent)} transfers wait for {PATIENCE_MS} ms; heights {heights}")
        self._transfer(self.story.setting.payers[0])
        self.world.scheduler.after(PULSE_MS, self._beat)

    def _crowd(self) -> None:
        for payer in self.story.setting.payers[1:]:
            for _ in range(CROWD):
                self._transfer(payer)

    def judge(self) -> None:
        """What must hold among ordinary people.

        Blocks go on while more than two thirds of the stake are there: see `_beat`. No task with enough honest
        clients is cancelled. Nobody honest is jailed or slashed, and nobody unpaid but who was away.
        """
        chain = max((node.chain for node in self.world.nodes.values()), key=lambda chain: chain.height)
        statuses = [task.status for task in all_tasks(chain.tree)]
        if statuses != [TaskStatus.DONE]:
            raise LivenessError(f"the task is {statuses}, height {chain.height}")
        for key, stake in zip(self.story.setting.keys, self.story.setting.stakes, strict=True):
            found = stake_of(chain.tree, key.account)
            if found.jailed_until_ms is not None or found.bonded < stake * TOKEN:
                raise UnfairError(f"{key.account.hex()[:8]} was punished: {found}")
        for _, settled in SETTLED.scan(chain.tree):
            self._check_paid(settled)

    def _check_paid(self, settled: SettledRound) -> None:
        first, last = (self.world.decided_ms[height] for height in (settled.opened_height, settled.height))
        if self.story.is_every_clock_wrong and first <= self.story.corrected_at_ms <= last:
            return  # all clocks at once may leap by as much as the slowest client needs
        away = self._away(first, last)
        for client in settled.clients:
            if client.exclusion is not Exclusion.NONE and client.account not in away:
                who, why = client.account.hex()[:8], client.exclusion.name
                raise UnfairError(f"learning round {settled.slot.number} leaves {who} out: {why}")

    def _away(self, first: int, last: int) -> frozenset[AccountId]:
        """Who was off within a learning round, by the virtual times of its first and last block."""
        return frozenset(
            self.world.nodes[absence.number].account
            for absence in self.story.absences
            if absence.from_ms <= last and absence.to_ms >= first
        )

    def _correct_clocks(self) -> None:
        for node in self.world.nodes.values():
            node.clock.skew_ms = 0

    def _transfer(self, payer: SecretKey) -> None:
        body = Transfer(payer.account, 1)
        transfer = sign_transaction(payer, self.world.oracle.chain_id, body, nonce=self._nonces[payer.account])
        self._nonces[payer.account] += 1
        self._sent.append((transfer.id, self.world.scheduler.now_ms))
        for number in self.world.nodes:
            self.world.submit(number, transfer)


def simulate_ordinary(seed: int, trace: Callable[[str], None] = lambda text: None) -> World:
    """Run one ordinary network to the end of its task.

    Raises:
        ViolationError: what must hold among ordinary people doesn't.
    """
    story = draw_story(seed)
    with simulated_system() as system:
        world = World(story.setting, system=system, random=Random(seed), trace=trace)
        Ordinary(story, world).run()
        world.oracle.judge()
    return world
