"""What dishonest accounts do: for each cheat the duties that it answers otherwise than an honest node.

Those whose cheat is in their data alone have honest nodes, and are in `data`.
"""

import os
import signal
from collections.abc import Mapping
from dataclasses import replace

import numpy as np
import trio

from bflnode.consensus.chain.transaction import (
    AggregateBody,
    Attest,
    Body,
    Fault,
    TaskCancel,
    TaskJudge,
    TaskRegister,
    TaskValue,
)
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.economy.shapley import coalitions, packed, unpacked
from bflnode.consensus.economy.shapley_phases import players
from bflnode.consensus.rounds.duties import (
    Aggregate,
    AttestTo,
    Duty,
    FetchAndVote,
    JudgeLosses,
    Register,
    RevealModel,
    Train,
    UnsealData,
    ValueModels,
)
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.fl.tensors.arithmetic import STATISTICS
from bflnode.fl.tensors.weights import Tensor, Tensors

from .account import Account, Answer

SLIGHT = 0.001
"""Noise that changes no prediction, in the weights' own spread: enough to be no copy."""

HARMFUL = 1.0
"""Noise as strong as the weights themselves."""

LONG_STEP = 3.0

FALSE_COUNT = 10

CLAIMED = 200_000
"""Micro-nats that a lying computing centre adds to its own worth in each learning round."""

LOOK_S = 0.05


def _moved(model: Tensors, step: Mapping[str, Tensor], share: float) -> dict[str, Tensor]:
    """A model and some of a step; BatchNorm's statistics and integers stay."""
    return {
        name: (tensor + share * step[name]).astype(np.float32)
        if tensor.dtype == np.float32 and not name.endswith(STATISTICS)
        else tensor
        for name, tensor in model.items()
    }


def _noise(model: Tensors, chance: np.random.Generator) -> dict[str, Tensor]:
    """Random weights with the spread that a model's have, tensor by tensor."""
    return {name: chance.normal(size=tensor.shape) * (tensor.std() or 1) for name, tensor in model.items()}


def _step(end: Tensors, start: Tensors) -> dict[str, Tensor]:
    return {name: tensor - start[name] for name, tensor in end.items()}


async def send_received(account: Account, duty: Train) -> Body:
    """What was received, with noise."""
    received = account.model(duty.base, duty)
    return await account.commit(duty, _moved(received, _noise(received, account.chance(duty.slot)), SLIGHT))


async def send_start(account: Account, duty: Train) -> Body:
    """What training would begin with, with noise."""
    start = account.start(duty)
    return await account.commit(duty, _moved(start, _noise(start, account.chance(duty.slot)), SLIGHT))


def _others_last(account: Account, duty: Train) -> BlobId:
    """Another client's model of the learning round before; what was received where there is none."""
    settled = SETTLED.get(account.node._chain.tree, settled_key(duty.slot.task, duty.slot.number - 1))
    clients = () if settled is None else settled.clients
    models = [client.revealed.model for client in clients if client.account != account.id and client.revealed]
    return models[int(account.chance(duty.slot).integers(len(models)))] if models else duty.base


async def copy(account: Account, duty: Train) -> Body:
    """Another's model of the learning round before, byte for byte."""
    return await account.commit(duty, _others_last(account, duty))


async def copy_with_noise(account: Account, duty: Train) -> Body:
    """Another's model of the learning round before, with noise."""
    model = account.model(_others_last(account, duty), duty)
    return await account.commit(duty, _moved(model, _noise(model, account.chance(duty.slot)), SLIGHT))


async def send_noise(account: Account, duty: Train) -> Body:
    """What was received, with noise that drowns it."""
    received = account.model(duty.base, duty)
    return await account.commit(duty, _moved(received, _noise(received, account.chance(duty.slot)), HARMFUL))


async def harm(account: Account, duty: Train) -> Body:
    """A step that harms, which `undo` undoes."""
    start = account.start(duty)
    return await account.commit(duty, _moved(start, _noise(start, account.chance(duty.slot, is_shared=True)), HARMFUL))


async def undo(account: Account, duty: Train) -> Body:
    """The opposite of `harm`."""
    start = account.start(duty)
    return await account.commit(duty, _moved(start, _noise(start, account.chance(duty.slot, is_shared=True)), -HARMFUL))


async def step_far(account: Account, duty: Train) -> Body:
    """A step three times as long as the trained one."""
    trained, start = await account.train(duty), account.start(duty)
    return await account.commit(duty, _moved(start, _step(trained, start), LONG_STEP))


async def inflate_count(account: Account, duty: Register) -> Body:
    """Register ten times the true number of samples."""
    body = await account.honestly(duty)
    assert isinstance(body, TaskRegister)
    histogram = tuple(FALSE_COUNT * count for count in body.histogram)
    return replace(body, samples=sum(histogram), histogram=histogram)


async def go_on(account: Account, duty: Train) -> Body:
    """On from where training would begin, in the direction that the common model last took."""
    before, start = account.before(duty), account.start(duty)
    if before is None:
        return await send_start(account, duty)
    return await account.commit(duty, _moved(start, _step(account.model(duty.base, duty), before), 1.0))


async def never(_account: Account, _duty: Duty) -> Body:
    """Nothing at all."""
    await trio.sleep_forever()
    raise AssertionError


async def die(_account: Account, _duty: Duty) -> Body:
    """The node ends, and doesn't come back."""
    os.kill(os.getpid(), signal.SIGKILL)
    raise AssertionError


async def cancel(account: Account, duty: FetchAndVote) -> Body:
    """Cancel the own task as soon as everybody's models are known."""
    task = account.task(duty.slot.task)
    if task.requester == account.id and not task.is_cancelled:
        account.node._relay.submit(await account.node._sign(TaskCancel(task.id)))
    return await account.honestly(duty)


async def claim_worth(account: Account, duty: ValueModels) -> Body:
    """Losses by which the own models were worth more."""
    body = await account.honestly(duty)
    assert isinstance(body, TaskValue)
    rounds = players(account.valued_rounds(duty.task))
    losses = []
    for coalition, loss in zip(coalitions(rounds, body.losses), unpacked(body.losses), strict=True):
        members = rounds[coalition.round]
        own = 1 << members.index(account.id) if account.id in members else 0
        everybody = (1 << len(members)) - 1
        gain = CLAIMED if coalition.members == everybody ^ own else -CLAIMED if coalition.members == own else 0
        losses.append(max(0, loss + gain))
    return replace(body, losses=packed(losses))


async def approve_losses(_account: Account, duty: JudgeLosses) -> Body:
    """Call losses good without computing any."""
    return TaskJudge(duty.task, duty.value, is_good=True)


async def approve_outputs(_account: Account, duty: AttestTo) -> Body:
    """Call an aggregation right without computing it."""
    return Attest(duty.slot, duty.aggregation.transaction, Fault.NONE, bytes((len(duty.models) + 7) // 8))


async def copy_result(account: Account, duty: Aggregate) -> Body:
    """Wait for another's aggregation, and hand it in as the own."""
    while True:
        for transaction in account.node._relay._mempool.candidates():
            if isinstance(transaction.body, AggregateBody) and transaction.body.slot == duty.slot:
                return transaction.body
        await trio.sleep(LOOK_S)


CHEATS: Mapping[str, dict[type[Duty], Answer]] = {
    "received": {Train: send_received},
    "start": {Train: send_start},
    "copy": {Train: copy},
    "old-copy": {Train: copy_with_noise},
    "noise": {Train: send_noise},
    "harm": {Train: harm},
    "undo": {Train: undo},
    "long-step": {Train: step_far},
    "false-count": {Register: inflate_count},
    "false-count-long-step": {Register: inflate_count, Train: step_far},
    "go-on": {Train: go_on},
    "no-key": {UnsealData: never},
    "cancel": {FetchAndVote: cancel},
    "no-reveal": {RevealModel: never},
    "lying-centre": {ValueModels: claim_worth},
    "dead-centre": {ValueModels: die},
    "blind": {JudgeLosses: approve_losses, AttestTo: approve_outputs},
    "result-copier": {Aggregate: copy_result},
}
"""What the accounts of each cheat do for a duty instead of the honest thing."""
