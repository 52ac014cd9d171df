"""A network on which an actor orders a model, and validators accept it."""

from dataclasses import replace
from typing import Any

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.terms import BFLN_TERMS, SHAPLEY_TERMS, Pay, Terms, seal_of
from bflnode.consensus.chain.transaction import (
    TaskAccept,
    TaskCancel,
    TaskJudge,
    TaskPublish,
    TaskUnseal,
    TaskValue,
    Transaction,
)
from bflnode.consensus.codec.types import TOKEN, BlobId, Hash
from bflnode.consensus.state.tables import current_round
from bflnode.consensus.state.task_tables import VALUATIONS, ShapleyEvaluation, Stage
from tests.consensus.harness import Harness
from tests.consensus.setups import DEADLINES, SPECIFICATION

from .losses import planted_losses

TERMS = replace(BFLN_TERMS, head_start_ms=500)

KEY = Hash(bytes(range(32)))

VALUED_TERMS = replace(SHAPLEY_TERMS, head_start_ms=TERMS.head_start_ms, seal=seal_of(KEY))
"""Paid by reputation and worth; `KEY` opens the validation set."""

ORDER = replace(SPECIFICATION, name="order", rounds=2, reward=10 * TOKEN, clients_start=3, clients_min=3)
"""What the requester asks for: two rounds with everybody but itself."""

REQUESTER = 3


def network(**changes: Any) -> Harness:
    """Four validators, of which the last has 1,000 tokens; the genesis' own task never starts."""
    waiting = replace(SPECIFICATION, clients_start=20, deadlines=replace(DEADLINES, registration_ms=10**9))
    return Harness(**{"specifications": (waiting,), "balance": 1_000 * TOKEN, **changes})


def publish(harness: Harness, terms: Terms = TERMS, actor: int = REQUESTER, **changes: Any) -> Hash:
    """Have an actor order a model; the harness is about that task from then on."""
    if terms.pay is Pay.SHAPLEY:
        changes.setdefault("validation_set", BlobId(bytes(range(32))))
    body = TaskPublish(replace(ORDER, **changes), terms)
    order = harness.sign(actor, body, nonce=harness.nonce(actor))
    harness.block(order)
    harness.task_id = Hash(order.id)
    return harness.task_id


def accept(harness: Harness, *actors: int) -> None:
    """Have validators accept the task, by default the fewest that it takes."""
    harness.block(*(harness.sign(actor, TaskAccept(harness.task_id)) for actor in actors or (0, 1, 2)))


def cancel(harness: Harness, actor: int = REQUESTER) -> None:
    """Have an actor cancel the task."""
    harness.block(harness.sign(actor, TaskCancel(harness.task_id), nonce=harness.nonce(actor)))


def ordered(
    terms: Terms = TERMS, clients: tuple[int, ...] = (0, 1, 2), *, edition: int = LATEST_EDITION, **changes: Any
) -> Harness:
    """A network on which a published task runs its first learning round."""
    harness = network(edition=edition)
    harness.registers = False
    publish(harness, terms, **changes)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in clients))
    running = current_round(harness.tree)
    assert running is not None
    assert running.slot.task == harness.task_id
    return harness


def valuation_of(harness: Harness) -> ShapleyEvaluation:
    """How far the valuing of the task is."""
    valuation = VALUATIONS.get(harness.tree, harness.task_id)
    assert valuation is not None, "the task isn't valued yet"
    return valuation


def losses(harness: Harness) -> bytes:
    """Losses of the task's coalitions: each actor is worth twice as much as the one before."""
    gains = {key.account: 1_000 << actor for actor, key in enumerate(harness.keys)}
    return planted_losses(harness.tree, harness.task, gains)


def value_answers(harness: Harness) -> tuple[Transaction, ...]:
    """What honest people do next about the valuing of the task."""
    valuation = valuation_of(harness)
    match valuation.stage:
        case Stage.UNSEAL:
            return (harness.sign(REQUESTER, TaskUnseal(harness.task_id, KEY)),)
        case Stage.VALUE:
            centre = harness.actor(valuation.centres[0])
            return (harness.sign(centre, TaskValue(harness.task_id, losses(harness))),)
        case Stage.JUDGE:
            assert valuation.value is not None
            verdict = TaskJudge(harness.task_id, valuation.value, is_good=True)
            return tuple(harness.sign(harness.actor(member.account), verdict) for member in valuation.committee)
        case Stage.DONE:
            return ()
