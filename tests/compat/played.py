"""Chains played by a version's own test harness: whatever its ledger allows, by seeded chance.

`freeze.py` runs this with the packages and tests of the version to be frozen, so it uses nothing newer than those of
format 1. Actors are late, silent, copy, lie, quarrel, change their stake, sign twice and stay away; models are only
named.
"""

import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path
from random import Random

from bflnode.consensus.chain.specification import ProbeMode, Weighting
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.transaction import Fault, Slot, Transaction
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.rounds.duties import AttestTo, Duty, FetchAndVote, RevealModel, Train
from bflnode.consensus.store.tables import SETTLED, all_tasks, current_round, current_validators
from tests.consensus.harness import Harness, blob
from tests.consensus.setups import OUTSIDER, SPECIFICATION, make_setup
from tests.node.stored_homes import home_of

ACTORS = 6

IDLE = 5
"""An actor without stake that registers again and again, and never trains."""

PARAMETERS = {
    "max_step_ms": 60_000,
    "minimum_stake": 5,
    "unbonding_ms": 5_000,
    "jail_ms": 2_000,
    "attendance_window": 10,
    "missed_to_jail": 6,
}

TASKS = 3

ENDED = (TaskStatus.DONE, TaskStatus.CANCELLED)

MOST_BLOCKS = 300

SEEDS = (4, *range(6, 20))
"""The first two that leave a task to continue are used. Under format 1, the chains of 4 and 6 together change with each
correction in `edition.Rules`, were it made without an edition."""


class Actors:
    """Six accounts that mostly do what they owe."""

    def __init__(self, seed: int, harness: Harness) -> None:
        self.random = Random(seed)
        self.harness = harness
        self.models: dict[tuple[int, Slot], BlobId] = {}
        self.silent: set[int] = set()
        self.late: list[Transaction] = []

    def play(self) -> None:
        """Make one or two blocks."""
        random, harness = self.random, self.harness
        if random.random() < 0.1:
            self.silent = {actor for actor in range(ACTORS) if random.random() < 0.25}
        if random.random() < 0.1:
            self.stay_away()
        answers = [
            self.answer(actor, duty)
            for actor in range(ACTORS)
            for duty in harness.duties(actor)
            if actor not in self.silent and not (actor == IDLE and isinstance(duty, Train)) and random.random() < 0.85
        ]
        random.shuffle(answers)
        held = [answer for answer in answers if random.random() < 0.1]
        sent = [answer for answer in answers if answer not in held]
        harness.offer(*self.late, *sent, *self.business(), after_ms=random.choice((100, 100, 100, 2_000, 15_000)))
        self.late = held
        due_ms = next_deadline_ms(harness.genesis, harness.tree)
        if not answers and due_ms is not None:
            # The very block whose time ends a phase may have what is late for it, and what is early for the next one.
            harness.offer(*self.late, *self.early(), after_ms=max(1, due_ms - harness.now_ms))
            self.late = []

    def early(self) -> Sequence[Transaction]:
        """Models that are revealed before their phase."""
        if self.harness.phase is not Phase.COMMIT:
            return ()
        committed = [(actor, slot) for actor, slot in self.models if slot == self.harness.slot]
        return [self.harness.reveal(actor, self.models[actor, slot]) for actor, slot in committed]

    def stay_away(self) -> None:
        """Let validators miss as much as there can be a commit without."""
        harness = self.harness
        validators = current_validators(harness.tree)
        absent = frozenset(actor for actor in harness.voting if self.random.random() < 0.4)
        gone = validators.weight_of(harness.account(actor) for actor in absent)
        harness.absent = absent if validators.is_quorum(validators.total - gone) else frozenset()
        for _ in range(self.random.randrange(4, 10)):
            harness.wait(100)
        if self.random.random() < 0.25:  # somebody who is there leaves
            actor = self.random.choice([actor for actor in harness.voting if actor not in harness.absent])
            harness.offer(harness.unbond(actor, harness.stake(actor).bonded))
        harness.absent = frozenset()

    def answer(self, actor: int, duty: Duty) -> Transaction:
        """Do a duty, not always well."""
        random, harness = self.random, self.harness
        match duty:
            case Train():
                copied = random.choice((duty.base, blob("shared"), harness.model(0, duty.slot)))
                model = copied if random.random() < 0.1 else harness.model(actor, duty.slot)
                self.models[actor, duty.slot] = model
                return harness.commit(actor, model)
            case RevealModel():
                return harness.reveal(actor, self.models[actor, duty.slot])
            case FetchAndVote():
                return harness.available(actor, [model.index for model in duty.models if random.random() < 0.85])
            case AttestTo():
                return harness.attest(actor, random.choice(tuple(Fault)) if random.random() < 0.2 else Fault.NONE)
            case _:
                return harness.answer(actor, duty)

    def business(self) -> Sequence[Transaction]:
        """What has nothing to do with learning; most of it refused."""
        random, harness = self.random, self.harness
        actor = random.randrange(ACTORS)
        chosen = random.random()
        if chosen < 0.08:
            return [harness.transfer(actor, harness.account(random.randrange(ACTORS)), random.randrange(900), fee=7)]
        if chosen < 0.14:
            return [harness.bond(actor, random.randrange(1, 40))]
        if chosen < 0.18:
            return [harness.unbond(actor, random.randrange(1, 15), fee=1)]
        if chosen < 0.25:
            return [harness.unjail(jailed) for jailed in range(ACTORS) if harness.stake(jailed).jailed_until_ms]
        if chosen < 0.27:
            return [harness.admit(OUTSIDER)]
        if chosen < 0.29:
            return [harness.leave(actor)]
        if chosen < 0.30 and len(harness.voting) > 3:
            return [harness.evidence(OUTSIDER, actor, max(1, harness.height - 2))]
        return ()


class Played(Harness):
    """A harness whose actors serve whichever task runs."""

    @property
    def task_id(self) -> Hash:
        """The task whose learning round runs, else the first."""
        current = current_round(self.tree)
        return super().task_id if current is None else current.slot.task


def play(seed: int) -> Played | None:
    """A chain whose last task isn't done; None if this seed ends all tasks, or needs too many blocks."""
    random = Random(seed)
    specification = replace(
        SPECIFICATION,
        probe_mode=ProbeMode.AGGREGATOR,
        weighting=Weighting.SAMPLES,
        rounds=4,
        clients_start=4,
        clusters=3,
    )
    tasks = tuple(replace(specification, name=f"task {number}") for number in range(1, TASKS + 1))
    stakes = tuple(random.randrange(7, 40) for _ in range(ACTORS - 1))
    harness = Played(
        make_setup(actors=ACTORS, stakes=stakes, queue=(2, 0), specifications=tasks, parameters=PARAMETERS)
    )
    sizes = [random.choice((1, 90, 100, 120, 5_000)) for _ in range(ACTORS)]
    harness.offer(*(harness.register(actor, samples=size) for actor, size in enumerate(sizes)))
    actors = Actors(seed, harness)
    while True:
        actors.play()
        left = [task for task in all_tasks(harness.tree) if task.status not in ENDED]
        if not left or harness.height >= MOST_BLOCKS:
            return None
        if len(left) == 1 and left[0].round > 1 and harness.phase is Phase.AVAILABLE:
            return harness


def main(folder: Path) -> None:
    """Play chains, each into a home of its own, and say what happened in them."""
    first, second = islice(((seed, harness) for seed in SEEDS if (harness := play(seed)) is not None), 2)
    for seed, harness in (first, second):
        home_of(folder / f"node{seed}", harness)
        counts = Counter(str(event.kind) for event in harness.events)
        clients = (client for _, settled in SETTLED.scan(harness.tree) for client in settled.clients)
        exclusions = Counter(client.exclusion.name for client in clients)
        print(f"node{seed}: {harness.height} blocks, {dict(counts)}, {dict(exclusions)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
