"""Builds the worker jobs of contribution evaluation, for computing centres, judges and verifiers.

`consensus.economy.shapley` chooses the coalitions, and `fl.aggregate.coalitions` computes the loss of each.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from bflnode.consensus.chain.specification import PERMILLE, TaskSpecification
from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.economy.shapley import Coalition, size_allowances
from bflnode.consensus.rounds.screening.verdicts import verdicts_of
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.recipes.module_samples import module_samples
from bflnode.fl.sums.task import SumTask
from bflnode.fl.train.momentum import share_of_last_round
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.workers.jobs import Clip, CoalitionsJob, LookAhead, Start, ValuedClient
from bflnode.node.workers.learners import check_validation_set

from .sum_planning import sum_round


class UnusableError(ValueError):
    """A validation set that nobody can value models by, and why."""


def open_validation(sealed: bytes, key: Hash, model: TaskModel) -> bytes:
    """The file in a sealed validation set; a recipe's holds named arrays. Raises `UnusableError`."""
    try:
        opened = open_sealed(sealed, key)
        check_validation_set(opened, model)
        if model.manifest.module is not None:
            module_samples(opened, model.manifest.module)
    except ValueError as error:
        raise UnusableError(str(error)) from error
    return opened


def coalitions_job(
    specification: TaskSpecification,
    rounds: Sequence[SettledRound],
    wanted: Sequence[Coalition],
    paths: Mapping[BlobId, str],
    data: Path,
    *,
    time_s: float,
    sums: SumTask | None = None,
    terms: Terms | None = None,
) -> CoalitionsJob:
    """The job that finds losses of coalitions.

    Args:
        specification: of the task.
        rounds: the valued learning rounds.
        wanted: coalitions of one and the same of them.
        paths: where the files of `round_files` are.
        data: the opened validation set.
        time_s: after which no further loss is begun.
        sums: the task, if its clients sent vectors.
        terms: the task's terms in force, which decide whether large sites have a size allowance.
    """
    index = wanted[0].round
    number = rounds[index].slot.number
    share = share_of_last_round(specification.momentum_permille / PERMILLE, number)
    samples = [rounds[index].clients[position].samples for position in rounds[index].included]
    allowances = (permille / PERMILLE for permille in size_allowances(terms, samples))
    clients = tuple(
        ValuedClient(paths[model], paths[base], None if before is None else LookAhead(paths[before], share), allowance)
        for (model, base, before), allowance in zip(_round_clients(rounds, index), allowances, strict=True)
    )
    size = (len(clients) + 7) // 8
    masks = tuple(one.members.to_bytes(size, "little") for one in wanted)
    current = sum_round(sums, number, clients[0].base_path, paths.get(rounds[index].state, ""))
    accepted = [update for update in verdicts_of(rounds[index]).values() if update.is_accepted]
    clips = tuple(
        Clip(at, Start(clients[at].base_path, clients[at].ahead), update.factor)
        for at, update in enumerate(accepted)
        if update.is_clipped
    )
    return CoalitionsJob(specification.architecture, clients, str(data), masks, time_s, sums=current, clips=clips)


def round_files(rounds: Sequence[SettledRound], index: int) -> tuple[BlobId, ...]:
    """What valuing one of the rounds takes: what clients sent and had received, also for the round before."""
    blobs = [blob for client in _round_clients(rounds, index) for blob in client if blob is not None]
    return tuple(dict.fromkeys(blobs if rounds[index].state == NO_BLOB else [*blobs, rounds[index].state]))


def all_files(rounds: Sequence[SettledRound]) -> dict[BlobId, None]:
    """What valuing all rounds takes, each file once."""
    return dict.fromkeys(blob for index in range(len(rounds)) for blob in round_files(rounds, index))


def _round_clients(rounds: Sequence[SettledRound], index: int) -> Iterator[tuple[BlobId, BlobId, BlobId | None]]:
    """For each included client what it sent, what it had received for that, and for the round before."""
    earlier = rounds[index - 1].clients if index else ()
    before = {client.account: client.base for client in earlier}
    for position in rounds[index].included:
        client = rounds[index].clients[position]
        assert client.revealed is not None, "an included client has revealed its model"
        yield client.revealed.model, client.base, before.get(client.account)
