"""Retired names of `bflnode.node.duties.client`."""

from bflnode._compat.names.fl.dp_accounting import noise_of
from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.codec.types import Hash
from bflnode.node.workers.worker_protocol import Noise


def private_noise(specification: TaskSpecification, epsilon: float, samples: int, secret: Hash) -> Noise:
    """What hides so many samples in a learning round, so that all rounds together have this epsilon."""
    return Noise(noise_of(epsilon, samples, specification.epochs * specification.rounds), secret)
