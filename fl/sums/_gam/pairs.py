"""The validators' choice of the pairs. It reads only the model so far, so it costs no privacy."""

from dataclasses import replace

import numpy as np

from bflnode.fl.models._gam import PAIRS
from bflnode.fl.sums.linalg import Array, ordered_sum

from .state import POSITIVE_RANGE, Gradient, State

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
    squares = ordered_sum((state.point * state.point).T) / state.point.shape[1]
    effects = terms.term_sums(squares)
    total = float(ordered_sum(effects)) + POSITIVE_RANGE[0]
    # A nearly constant column has small priors, and too few rows in which it could interact.
    spreads = np.array([min(1.0, 2 * float(ordered_sum(basis.priors))) for basis in terms.bases])
    merits = (np.sqrt(effects / total + EVEN_EFFECT / len(effects)) * spreads).tolist()
    ranking = sorted(
        (-merits[first] * merits[second], first, second) for first in range(len(merits)) for second in range(first)
    )[:PAIRS]
    strengths = np.array([-negated for negated, _, _ in ranking])
    variances = PAIR_VARIANCE * total * strengths / ordered_sum(strengths)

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
