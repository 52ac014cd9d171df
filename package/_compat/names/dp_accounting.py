"""Retired names of `bflnode.fl.dp.accounting`."""

from bflnode.fl.dp.accounting import delta_of, epsilon_at


def epsilon_of(exposure: float, samples: int) -> float:
    """Epsilon of differential privacy, for a client with so many samples.

    Args:
        exposure: 0 or more.
        samples: 1 or more.
    """
    return epsilon_at(exposure, delta_of(samples))
