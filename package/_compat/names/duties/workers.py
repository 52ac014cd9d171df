"""Retired names of `bflnode.node.workers.trainer` and `coalition_jobs`."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from bflnode.consensus.codec.types import Hash
from bflnode.fl.aggregate.prototypes import SampleLimits, parse_samples
from bflnode.fl.models.architectures import Architecture
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.workers.coalition_jobs import UnusableError
from bflnode.node.workers.trainer import StartWorker, Trainer, make_trainer


@asynccontextmanager
async def open_trainer(run_directory: Path, start: StartWorker) -> AsyncIterator[Trainer]:
    """A trainer for the time of the context, made as `make_trainer` does."""
    async with AsyncExitStack() as stack:
        yield make_trainer(run_directory, start, stack)


def open_samples(sealed: bytes, key: Hash, model: Architecture) -> bytes:
    """The sample file in a sealed validation set.

    Raises:
        UnusableError: the key doesn't open it, or it holds no samples for this model.
    """
    try:
        opened = open_sealed(sealed, key)
        parse_samples(opened, SampleLimits(model.input_shape, model.classes))
    except ValueError as error:
        raise UnusableError(str(error)) from error
    return opened
