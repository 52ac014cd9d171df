"""The results of ended tasks that a node keeps however old they are, and the files that using them takes."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import NO_BLOB, compresses, manifest_id, optimiser_of, plan_id
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.rounds.duties import last_part
from bflnode.consensus.store.tables import PARTICIPANTS, SETTLED, participant_key, settled_key
from bflnode.consensus.store.tree import StateReader

from .served_task import last_successful_round


@dataclass(frozen=True, slots=True)
class KeptResult:
    """The result of an ended task.

    Attributes:
        number: the task's number.
        name: the task's name, which another member may have chosen.
        is_own: whether this account published the task, or the genesis has it. Otherwise the node trained for it.
        files: final and best models, schema and manifest; not all of them need to be on this disk.
    """

    number: int
    name: str
    is_own: bool
    files: frozenset[BlobId]


def final_outputs(reader: StateReader, task: Task) -> tuple[BlobId, ...]:
    """The outputs of the last round with a result; the last one is the global model of a task with terms."""
    settled = SETTLED.get(reader, settled_key(task.id, last_successful_round(reader, task)))
    if settled is None or settled.aggregation is None:
        return ()
    outputs = settled.aggregation.outputs
    return outputs if optimiser_of(task.terms) is None else outputs[-1:]  # moments are no part of a result


def kept_result(genesis: Genesis, reader: StateReader, task: Task, keys: Collection[AccountId]) -> KeptResult | None:
    """The result of an ended task that an account published or trained for; `keys` are its present and earlier keys."""
    if task.status not in ENDED:
        return None
    is_own = task.requester in keys or task.number < len(genesis.tasks)
    personal = {blob for key in keys for blob in _personal_models(reader, task, key)}
    if not (is_own or personal) or not (outputs := final_outputs(reader, task)):
        return None
    outputs += () if task.best is None else (task.best.model,)
    schema = NO_BLOB if task.terms is None else task.terms.schema
    files = frozenset({*outputs, *personal, schema, manifest_id(task.terms), plan_id(task.terms)} - {NO_BLOB})
    return KeptResult(task.number, task.specification.name, is_own, files)


def _personal_models(reader: StateReader, task: Task, account: AccountId) -> Iterator[BlobId]:
    """A client's final model, and its own last update, which prediction blends in. A compressed one needs its base."""
    participant = PARTICIPANTS.get(reader, participant_key(task.id, account))
    if participant is None:
        return
    yield participant.base
    last = last_part(reader, task, account)
    if last is not None and last.revealed is not None:
        yield last.revealed.model
        if compresses(task.terms):
            yield last.base
