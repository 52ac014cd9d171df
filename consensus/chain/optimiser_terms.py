"""The terms of a server optimiser, which turns each round's aggregate into the next model.

Its moments are the round's solver state; see `consensus.rounds.sums`. The arithmetic is in
`fl.aggregate.server_optimiser`.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated

from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import Between

NANO, PICO = 10**9, 10**12
"""Units per 1: of the learning rate and the decay rates, and of tau."""

MAX_ETA = 1000
"""As for the clients' learning rate."""

MAX_OPTIMISER_BYTES = 64
"""Five integers."""

MOMENTS_HEADER_BYTES = 1024
"""Room for the header of a moments file, which has three tensors."""


class Optimiser(IntEnum):
    """FedAvgM of Hsu et al. 2019, and the adaptive optimisers of Reddi et al. 2021."""

    MOMENTUM = 0
    ADAM = 1
    YOGI = 2
    ADAGRAD = 3


@dataclass(frozen=True, slots=True)
class OptimiserTerms(Record):
    """A server optimiser with its hyperparameters. It ignores those that its update rule lacks."""

    kind: Optimiser
    eta_nano: Annotated[int, Between(1, MAX_ETA * NANO)]
    """The server learning rate."""
    beta1_nano: Annotated[int, Between(0, NANO - 1)]
    beta2_nano: Annotated[int, Between(0, NANO - 1)]
    tau_pico: Annotated[int, Between(1, PICO)]
    """Added to the root of the second moment. It is positive, so no step divides by zero."""

    def max_state_bytes(self, model_bytes: int) -> int:
        """A bound on the file of moments."""
        return (1 if self.kind is Optimiser.MOMENTUM else 2) * model_bytes + MOMENTS_HEADER_BYTES
