"""Finds the site whose first gradient points against the other sites', as it does after a reversed outcome.

At the constant model, a gradient is the covariance of the inputs with the outcome, on whose sign honest sites agree.
Later gradients are residuals of a joint fit, and cancel between honest sites, so they are first moved back to the
constant model. The test reads only published noisy vectors, so it costs no privacy. No consensus rule depends on it, so
it may use any floating-point operation.
"""

from collections.abc import Sequence
from typing import Protocol

import numpy as np

from .engine import Engine, RoundStart
from .linalg import Array
from .ring import GRID, Total


class ComparedEngine(Engine, Protocol):
    """A method whose private vectors members compare, if the outcome has two classes."""

    def first_gradients(self, start: RoundStart, vectors: Sequence[Total], shares: Array) -> tuple[Array, float]:
        """Each site's gradient at the constant model, from any round that has gradients. Raises as `advance`.

        After the first such round, this is a first-order estimate: a site's gradient, plus its share of the pooled
        Hessian times the coefficients. `shares` (sites,) add up to 1. A site's own Hessian would be too noisy.

        Returns:
            (sites, inputs) without the intercept, and the factor from a site's `noise_variance` to that of an entry.
        """


def agreements(engine: ComparedEngine, start: RoundStart, vectors: Sequence[Total], counts: Sequence[int]) -> Array:
    """`gradient_agreements` for each site's vector and registered count; raises `SpoiltSumError` as `advance`."""
    persons = np.maximum(np.array(counts, float), 1.0)
    gradients, variance_factor = engine.first_gradients(start, vectors, persons / persons.sum())
    variances = np.array([max(one.noise_variance, 1 / GRID) for one in vectors])  # a site may report no noise
    return gradient_agreements(gradients, variance_factor * variances, persons)


def gradient_agreements(gradients: Array, variances: Array, counts: Array) -> Array:
    """(sites,): each gradient's component along the other sites' mean, in standard deviations of its own noise.

    The mean is per person. Its weights are the counts, capped at their median, so that a dominant site is outvoted.
    The result is 0 where the mean is no longer than its noise.

    Args:
        gradients: (sites, inputs), each summed over a site's persons.
        variances: (sites,), of the noise in one entry of a gradient.
        counts: (sites,), the numbers of persons.
    """
    found = np.zeros(len(counts))
    for site, gradient in enumerate(gradients):
        weights = np.minimum(counts, np.median(counts)) / counts
        weights[site] = 0.0
        direction = weights @ gradients
        squared_norm = direction @ direction
        if squared_norm > len(direction) * (np.square(weights) @ variances):
            found[site] = gradient @ direction / np.sqrt(variances[site] * squared_norm)
    return found
