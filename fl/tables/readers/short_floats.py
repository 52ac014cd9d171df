"""Recover the decimal numbers that a file stores with less than double precision.

As a float32, 99.9 is 99.90000153, which matches no missing value code, level or threshold. Each number becomes the one
with the fewest decimals that the file would store in the same way. Whole numbers, which may be identifiers, stay.
"""

import numpy as np
from numpy.typing import NDArray

MAX_DECIMALS = 22
"""Higher powers of ten are not exact in double precision; the few numbers that would need them stay as stored."""


def widened(numbers: NDArray[np.float64], precision: str, size_bytes: int) -> NDArray[np.float64]:
    """Return the shortest decimal form of each number.

    Args:
        numbers: the exact stored values.
        precision: `rounded` for IEEE floats of 2 or 4 bytes; `sas7bdat` and `xport` for IEEE and IBM doubles that SAS
            has truncated to a LENGTH below 8.
        size_bytes: the stored size of a number.
    """
    result = numbers.copy()
    places = np.flatnonzero(np.isfinite(numbers) & (numbers != np.floor(numbers)))
    low, high = _interval(np.abs(numbers[places]), precision, size_bytes)
    for decimals in range(1, MAX_DECIMALS + 1):
        scale = float(10**decimals)
        nearest = np.round((low + high) / 2 * scale) / scale
        fits = (low <= nearest) & (nearest < high)
        result[places[fits]] = np.copysign(nearest[fits], numbers[places[fits]])
        places, low, high = places[~fits], low[~fits], high[~fits]
    return result


def _interval(
    sizes: NDArray[np.float64], precision: str, size_bytes: int
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """The ends of the range of positive numbers that are stored as each of `sizes`."""
    if precision == "rounded":
        short = sizes.astype(f"f{size_bytes}")
        below, above = (np.nextafter(short, np.array(end, short.dtype)).astype(np.float64) for end in (0, np.inf))
        return (sizes + below) / 2, (sizes + above) / 2
    exponents = np.frexp(sizes)[1]
    if precision == "xport":  # one byte for the sign and a power of 16
        return sizes, sizes + np.ldexp(1.0, -(-exponents // 4) * 4 - 8 * (size_bytes - 1))
    return sizes, sizes + np.ldexp(1.0, exponents - (8 * size_bytes - 11))  # 12 bits of sign and exponent, 1 implied
