"""Retired names of `bflnode.fl.dp.accounting`."""

from math import sqrt

from bflnode.fl.dp.accounting import cost_at, delta_of, epsilon_at


def epsilon_of(exposure: float, samples: int) -> float:
    """Epsilon of differential privacy, for a client with so many samples.

    Args:
        exposure: 0 or more.
        samples: 1 or more.
    """
    return epsilon_at(exposure, delta_of(samples))


def exposure_of(epsilon: float, samples: int) -> float:
    """What may be told with this epsilon, by all steps together."""
    return cost_at(epsilon, delta_of(samples))


def noise_of(epsilon: float, samples: int, steps: int) -> float:
    """Standard deviation of the noise, as a multiple of `CLIP`, with which so many steps have this epsilon together."""
    return sqrt(steps / exposure_of(epsilon, samples))
