"""Retired names of `bflnode.fl.aggregate.robust`."""

from collections.abc import Sequence

from bflnode.fl.aggregate.robust import _clipping, _krum_choice, _multi_krum_choice
from bflnode.fl.tensors.weights import Tensor, Tensors


def multi_krum(models: Sequence[Tensors], hostile: int) -> dict[str, Tensor]:
    """Multi-Krum (Blanchard et al. 2017, section 5): the mean of the n - f models with the best scores of Krum.

    Raises:
        RobustRuleError: there are fewer than 2f + 3 models.
    """
    return _multi_krum_choice(models, hostile)(models, ())


def clipped_mean(models: Sequence[Tensors], received: Sequence[Tensors], clip: float) -> dict[str, Tensor]:
    """The mean of steps of bounded norm (Sun et al. 2019, section 3): none is longer than `clip` median steps."""
    return _clipping(models, received, clip)(models, received)


def krum(models: Sequence[Tensors], hostile: int) -> dict[str, Tensor]:
    """Krum (Blanchard et al. 2017, section 4): the model nearest to its n - f - 2 nearest others; needs n >= 2f + 3.

    Raises:
        RobustRuleError: there are fewer than 2f + 3 models.
    """
    return _krum_choice(models, hostile)(models, ())
