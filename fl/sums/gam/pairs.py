"""The validators' choice of the pairs. It reads only the model so far, so it costs no privacy."""

from dataclasses import replace

import numpy as np

from bflnode.fl.models.gam import PAIRS
from bflnode.fl.sums.linalg import Array, ordered_sum

from .state import POSITIVE_RANGE, Gradient, State
from .terms import mean_squares

PAIRING_STEP = 3
"""The successful gradient rounds before the choice. By then the curves show which columns matter."""

EVEN_EFFECT = 0.1
"""This fraction of all effects is added evenly to the columns: one without an effect of its own may still interact."""

PAIR_VARIANCE = 0.3
"""The first prior variance of all pairs together, as a fraction of the variance of the curves."""


def with_pairs(state: State) -> State:
    """Add the pairs of the columns with the largest effects. Their coefficients and earlier slopes start at 0."""
    terms = state.terms
    if len(terms.columns) < 2 or terms.pairs:
        return state
    effects = terms.term_sums(mean_squares(state.point))
    total = float(ordered_sum(effects)) + POSITIVE_RANGE[0]
    merits = np.sqrt(effects / total + EVEN_EFFECT / len(effects)).tolist()
    ranking = sorted(
        (-merits[first] * merits[second], first, second) for first in range(len(merits)) for second in range(first)
    )[:PAIRS]
    variances = np.full(len(ranking), PAIR_VARIANCE * total / len(ranking))

    paired = replace(terms, pairs=tuple((first, second) for _, first, second in ranking))
    history = (
        Gradient(*(_padded(array, paired.features) for array in (one.point, one.slope, one.error)))
        for one in state.history
    )
    return replace(
        state,
        terms=paired,
        variances=np.concatenate([state.variances, variances]),
        first_variances=np.concatenate([state.first_variances, variances]),
        point=_padded(state.point, paired.features),
        history=tuple(history),
    )


def _padded(values: Array, features: int) -> Array:
    return np.concatenate([values, np.zeros((features - len(values), *values.shape[1:]))])
