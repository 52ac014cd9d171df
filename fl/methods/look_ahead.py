"""Look-ahead momentum (`fl.train.momentum`) for the clients of a method, and the state that it needs between rounds."""

import numpy as np

from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round

from .method import NOTHING, ClientContext, merged

ROUND = "round"
"""The key of the round number in a client's state."""


def was_in_previous_round(local: ClientContext) -> bool:
    """Whether the client's state is from the previous learning round."""
    return ROUND in local.kept and bool(local.kept[ROUND] == local.round - 1)


def starting_weights(local: ClientContext, momentum: float) -> Tensors:
    """The weights that local training starts from."""
    if local.restarts_momentum or not (momentum and was_in_previous_round(local)):
        return local.received
    share = share_of_last_round(momentum, local.round)
    return looked_ahead(local.received, local.kept, share, local.architecture.roles.statistics)


def client_state(local: ClientContext, momentum: float, extra: Tensors = NOTHING) -> Tensors:
    """The state that `starting_weights` needs in the next round, together with `extra`."""
    state = merged(local.received if momentum else NOTHING, extra)
    return merged(state, {ROUND: np.array(local.round)}) if state else NOTHING
