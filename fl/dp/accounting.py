"""Privacy accounting for full-batch DP-SGD with the Gaussian mechanism, and the noise itself.

Neighbouring datasets differ by adding or removing one unit (a row, or a person). A unit changes the sum of clipped
gradients by at most `CLIP` and the unit count by at most 1, and both get Gaussian noise. Privacy loss is then mu² of
Gaussian differential privacy (Dong, Roth and Su 2022), called *exposure* in older names here. It is `steps / noise²`,
and adds up over releases. Epsilon at a given delta follows exactly (Balle and Wang 2018, "Improving the Gaussian
mechanism for differential privacy", theorem 8).

Training is in `dp_sgd`. This module avoids torch, and hence Opacus, because a node prices tasks without it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from hashlib import shake_256
from math import erfc, exp, pi, sqrt

import numpy as np
from numpy.typing import NDArray

CLIP = 3.0
"""Length to which each sample's gradient is cut. That of a row is about as long as the row; cut shorter, rows that are
learnt slowly count too little, and longer needs more noise."""

LEAST_COUNTED = 100
"""A client with fewer samples has the delta of so many: that of thirty would allow for one being published now and
then."""

DELTA = 1e-5
"""The largest delta of a task on edition 4."""

FIXED_DELTA_EDITION = 4
"""The first edition in which delta is at most `DELTA`, and epsilon also pays for the published count."""

COUNT_COST = 0.01
"""mu² of a published unit count: noise with standard deviation 10, and 4 % of a task with epsilon 2."""

MAX_COUNT_SHARE = 0.1
"""Largest share of a task's privacy loss that the count may take; with a small epsilon the count gets more noise."""

MIN_COUNT = 10
"""Smallest published count. It divides the gradient sum, so noise must not take it to zero."""

MAX_EXPOSURE = 500.0
"""More counts as so much: whoever guesses is always right by then."""

MAX_EPSILON = 700.0
"""With more, delta is nothing at any exposure that counts; and floats end soon after."""

BISECTIONS = 100
"""Halvings after which the bounds of a search are neighbours as floats."""


def delta_of(samples: int) -> float:
    """The probability with which epsilon may fail: n^-1.1, below that of publishing one sample."""
    return float(max(samples, LEAST_COUNTED) ** -1.1)


@lru_cache(maxsize=1024)
def epsilon_at(cost: float, delta: float) -> float:
    """Epsilon of a privacy loss mu² at this delta."""
    known = min(cost, MAX_EXPOSURE)
    return _largest(lambda epsilon: _delta(epsilon, known) > delta, known / 2 + 10 * sqrt(known))


@lru_cache(maxsize=1024)
def cost_at(epsilon: float, delta: float) -> float:
    """The largest privacy loss mu² that satisfies (epsilon, delta)."""
    return _largest(lambda exposure: _delta(epsilon, exposure) <= delta, MAX_EXPOSURE)


def delta_for(count: int, *, is_fixed: bool) -> float:
    """Delta for a site with this published count: n^-1.1, and on edition 4 (`is_fixed`) at most `DELTA`."""
    return min(DELTA, delta_of(count)) if is_fixed else delta_of(count)


@dataclass(frozen=True, slots=True)
class TaskCost:
    """The privacy loss of a task at one site.

    Attributes:
        count: mu² of the published unit count.
        models: mu² of the models of all rounds together.
        delta: at which the task's epsilon holds.
    """

    count: float
    models: float
    delta: float


def task_cost(epsilon: float, count: int, *, is_fixed: bool) -> TaskCost:
    """Divide a task's epsilon between count and models.

    Before edition 4 (not `is_fixed`) the models alone take all of it, and the count comes on top.
    """
    delta = delta_for(count, is_fixed=is_fixed)
    whole = cost_at(epsilon, delta)
    # The noise of the count must not depend on the count.
    counting = min(COUNT_COST, MAX_COUNT_SHARE * cost_at(epsilon, DELTA))
    return TaskCost(counting, max(0.0, whole - counting) if is_fixed else whole, delta)


def noisy_count(units: int, cost: float, secret: bytes) -> int:
    """A unit count by the Gaussian mechanism, with privacy loss mu² = `cost`."""
    return max(MIN_COUNT, units + round(float(noise_from(secret, 1)[0]) / sqrt(cost)))


def right_picks(exposure: float) -> float:
    """How often the best pick is right, of two samples of which a client has one; a coin's would be half the time.

    Nobody does better, whatever is known of both and of all others. One sample in the place of another moves a sum by
    twice `CLIP`, so two clients that differ in that are `2 sqrt(exposure)` standard deviations of the noise apart.
    """
    return _below(sqrt(exposure))


def noise_from(secret: bytes, count: int) -> NDArray[np.float64]:
    """Standard normal numbers: the same for a secret, and for whoever lacks it no different from chance.

    Box and Muller's (1958), of SHAKE-256. Usual generators are not for secrets: torch's has four billion beginnings,
    and whoever tries them all takes the noise off a published model.
    """
    pairs = (count + 1) // 2
    words = np.frombuffer(shake_256(secret).digest(16 * pairs), dtype="<u8")
    uniform = ((words >> np.uint64(11)) + 0.5) * 2.0**-53
    radius, angle = np.sqrt(-2.0 * np.log(uniform[:pairs])), 2.0 * pi * uniform[pairs:]
    return np.concatenate([radius * np.cos(angle), radius * np.sin(angle)])[:count]


def _delta(epsilon: float, exposure: float) -> float:
    """The least delta that goes with this epsilon: falls with epsilon, grows with exposure."""
    if exposure == 0 or epsilon > MAX_EPSILON:
        return 0.0
    distance = sqrt(exposure)
    return _below(distance / 2 - epsilon / distance) - exp(epsilon) * _below(-distance / 2 - epsilon / distance)


def _below(value: float) -> float:
    """The standard normal distribution function; exact for small results too."""
    return erfc(-value / sqrt(2)) / 2


def _largest(holds: Callable[[float], bool], most: float) -> float:
    """The largest value up to `most` at which something holds that holds for all values below it; 0 if for none."""
    low, high = 0.0, most
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        low, high = (middle, high) if holds(middle) else (low, middle)
    return low
