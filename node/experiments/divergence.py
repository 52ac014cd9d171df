"""Tells a run that has diverged, which is a result, from a mistake, which stops the experiment."""

from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.runner.channel import Fault
from bflnode.fl.tensors.weights import InvalidWeights, WeightsFault

from .chain import VoidRoundError


def divergence(error: Exception) -> str:
    """The reason for which a round's error ends only its own run; empty for any other error."""
    from bflnode.fl.train.fitting import DivergenceError

    if isinstance(error, InvalidWeights):
        return error.detail if error.reason is WeightsFault.NOT_FINITE else ""
    is_not_finite = isinstance(error, RecipeError) and error.fault is Fault.NOT_FINITE
    return str(error) if is_not_finite or isinstance(error, DivergenceError | VoidRoundError) else ""
