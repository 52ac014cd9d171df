"""Actors that play whatever the ledger allows, by seeded chance. The "played" archives have their chains.

Actors are late, silent, copy, lie, quarrel, change their stake, sign twice and stay away; models are only named.
"""

from collections.abc import Sequence
from random import Random

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import Fault, Slot, Transaction
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.rounds.duties import AttestTo, Duty, FetchAndVote, RevealModel, Train
from bflnode.consensus.state.tables import current_round, current_validators
from tests.consensus.harness import Harness, blob
from tests.consensus.setups import OUTSIDER

ACTORS = 6

IDLE = 5
"""An actor without stake that registers again and again, and never trains."""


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
