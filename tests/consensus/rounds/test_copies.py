"""Copies across tasks; those within one are in `test_learning_round`."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.genesis import task_id
from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.copies import find_copies
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.tree import StateTree
from bflnode.consensus.state.workspace import Workspace
from tests.consensus.harness import Harness, blob
from tests.consensus.setups import SPECIFICATION, Setup


def after_one_task(edition: int = 2, clusters: int = 2, **changes: Any) -> tuple[Harness, Slot]:
    """A network that has learned for a round, and the first round of its second task, which differs by `changes`."""
    first = replace(SPECIFICATION, name="one", rounds=1, clients_start=4, clusters=clusters)
    harness = Harness(Setup(specifications=(first, replace(first, name="two", **changes)), edition=edition))
    harness.labels = range(4) if clusters == 4 else (0, 0, 1, 1)
    tasks = [task_id(index, task) for index, task in enumerate(harness.genesis.tasks)]
    harness.block(*(harness.register(actor, task=tasks[0]) for actor in range(4)))
    harness.play_round()
    harness.registers = True
    while harness.round.slot.task != tasks[1]:
        harness.step()
    return harness, harness.round.slot


def exclusions(harness: Harness, slot: Slot, models: Sequence[BlobId]) -> list[Exclusion]:
    """What becomes of four clients that hand in these models."""
    harness.block(*(harness.commit(actor, model=models[actor], slot=slot) for actor in range(4)))
    harness.block(*(harness.reveal(actor, model=models[actor], slot=slot) for actor in range(4)))
    assert harness.round.slot == slot, "the attempt goes on"
    return [client.exclusion for client in harness.round.clients]


@pytest.mark.parametrize(("edition", "exclusion"), [(1, Exclusion.NONE), (2, Exclusion.COPY)])
def test_a_model_of_one_task_is_a_copy_in_the_next(edition: int, exclusion: Exclusion) -> None:
    harness, slot = after_one_task(edition)
    revealed = harness.settled(1).clients[0].revealed
    assert revealed is not None
    models = [blob("new", 0), blob("new", 1), blob("new", 2), revealed.model]
    assert exclusions(harness, slot, models) == [Exclusion.NONE] * 3 + [exclusion]


@pytest.mark.parametrize("clusters", [1, 4])
def test_who_trains_the_same_model_again_for_another_task_is_no_copier(clusters: int) -> None:
    """Few samples and one initial model give the same bytes; with a cluster each they were outputs as well."""
    harness, slot = after_one_task(edition=2, clusters=clusters)
    own = [client.revealed for client in harness.settled(1).clients]
    models = [revealed.model for revealed in own if revealed is not None]
    assert exclusions(harness, slot, models) == [Exclusion.NONE] * 4


def test_an_old_model_of_ones_own_is_a_copy_where_training_began_elsewhere() -> None:
    harness, slot = after_one_task(initial_model=blob("another"))
    revealed = harness.settled(1).clients[0].revealed
    assert revealed is not None
    models = [revealed.model, blob("new", 1), blob("new", 2), blob("new", 3)]
    assert exclusions(harness, slot, models) == [Exclusion.COPY] + [Exclusion.NONE] * 3


def test_a_settled_round_is_read_once_however_many_clients_hand_in_its_output() -> None:
    """With 40 copiers of 120 clients each block of REVEAL took 1.6 s when it was read for each of them."""
    harness, slot = after_one_task(edition=2)
    aggregation = harness.settled(1).aggregation
    assert aggregation is not None
    harness.block(*(harness.commit(actor, model=aggregation.outputs[0], slot=slot) for actor in range(4)))
    harness.block(*(harness.reveal(actor, model=aggregation.outputs[0], slot=slot) for actor in range(3)))
    reader = CountingReader(harness.tree)
    work = Workspace(harness.genesis, harness.context(), reader)
    assert len(find_copies(work, harness.round)) == 3
    assert reader.asked[SETTLED.prefix + settled_key(harness.task_id, 1)] == 1


class CountingReader:
    """A state that knows how often it was asked for what."""

    def __init__(self, tree: StateTree) -> None:
        self.tree = tree
        self.asked: Counter[bytes] = Counter()

    def get(self, key: bytes) -> bytes | None:
        self.asked[key] += 1
        return self.tree.get(key)

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.tree.scan(prefix)
