"""Test vectors of edition 12: a task that names its sites. `models` lists the cases."""

from collections.abc import Iterator
from dataclasses import replace

from bflnode.consensus.chain.transaction import TaskLeave
from tests.consensus.deciding import decision, removal, replace_key
from tests.consensus.economy.contract_harness import TERMS, accept, network, publish

HISTORIES = ("r3 r0 r1 r2", "r0 r1 l1 r3 r2 r1", "k2 r0 r1 r4", "r0 r1 x3", "r0 r1 x2", "r0 x2 r3 r1")
"""An event and an actor: registers, leaves, gets a new key (which is actor 4), or is removed."""


def named_sites(_folder: object = None) -> Iterator[bytes]:
    """The bytes of a task for actors 0 to 2 after each event. A rejected transaction leaves them as they are."""
    for history in HISTORIES:
        harness, records = network(edition=12), []
        harness.registers = False
        terms = replace(TERMS, sites=tuple(sorted(map(harness.account, range(3)))))
        publish(harness, terms, actor=0, clients_start=3, clients_max=3, clients_min=2)
        accept(harness)
        for event, actor in ((word[0], int(word[1])) for word in history.split()):
            if event == "r":
                harness.offer(harness.register(actor, task=harness.task_id))
            elif event == "l":
                harness.block(harness.sign(actor, TaskLeave(harness.task_id), nonce=harness.nonce(actor)))
            elif event == "k":
                replace_key(harness, actor)
            else:
                harness.block(decision(harness, removal(harness, actor)))
            records.append(harness.task.to_bytes())
        yield b"".join(records)
