"""Screening of private sums: the largest vector that a site's rows and its noise can produce.

Differential privacy already limits each person's share of a vector to an L2 norm of 1, in units of the sensitivity. The
bound therefore needs no comparison with other sites, and holds for any data. An honest vector fails it with a
probability below 2e-8. The measurements come from `fl.sums.screening`; all arithmetic here is exact.
"""

from collections.abc import Sequence
from fractions import Fraction
from math import ceil, isqrt

from bflnode.consensus.chain.screen_records import (
    MAX_NORM,
    NOISE_DEVIATIONS,
    SUM_SCALE,
    ScreenContext,
    ScreenedUpdate,
    SumMeasurement,
)

MIN_COUNT_VARIANCE, COUNT_VARIANCE_MULTIPLE = 100, 10
"""A registered count has noise of variance 100, or more if that would take over a tenth of the task's privacy loss."""

MAX_VARIANCE_MULTIPLE = 280
"""How far the privacy gate may raise a round's noise variance. After crashes a round may have a hundredth of its
budget, and the owner's limit may halve that. A metric report takes a fifth, and the count a tenth: 200 / 0.72 < 280."""

MIN_COUNT_BITS = 15
"""Below 2^15 persons, delta is 1e-5."""


def judge_sums(context: ScreenContext, measurements: Sequence[SumMeasurement]) -> tuple[ScreenedUpdate, ...]:
    """A verdict on the vector of each of `context.sites`; under masks, a single one on their total."""
    epsilon = context.sums_epsilon_milli
    if context.is_masked:
        (total,) = measurements
        return (vector_verdict(total, [site.samples for site in context.sites], epsilon),)
    measured = zip(context.sites, measurements, strict=True)
    return tuple(vector_verdict(own, [site.samples], epsilon, site.position) for site, own in measured)


def vector_verdict(
    measured: SumMeasurement, counts: Sequence[int], epsilon_milli: int, position: int = 0
) -> ScreenedUpdate:
    """The verdict on the sum of the vectors of sites that registered these counts.

    With n persons and noise of standard deviation s in d values, the expected norm is at most sqrt(n² + d s²). The norm
    is 1-Lipschitz in the noise, so it exceeds that by 6 s with a probability below exp(-18) (Gaussian concentration).
    """
    persons = sum(max_persons(count, epsilon_milli) for count in counts)
    task_variance = sum(_task_variance(count, epsilon_milli) for count in counts)
    max_variance = MAX_VARIANCE_MULTIPLE * task_variance * Fraction(measured.noise_factor, SUM_SCALE)
    max_noise = min(_ceil_sqrt(max_variance * SUM_SCALE**2), MAX_NORM - 1)
    noise = min(measured.noise, max_noise)
    expected = _ceil_sqrt(Fraction((SUM_SCALE * persons) ** 2 + measured.dimensions * noise**2))
    maximum = min(expected + NOISE_DEVIATIONS * noise, MAX_NORM - 1)
    return ScreenedUpdate(
        position=position,
        norm=measured.norm,
        agreement=0,
        limit=maximum,
        maximum=maximum,
        agreement_sum=0,
        expected_sum=0,
        sums=measured,
        max_noise=max_noise,
    )


def max_persons(count: int, epsilon_milli: int) -> int:
    """The most persons that a site with this registered count can have, given the noise in that count."""
    variance = max(Fraction(MIN_COUNT_VARIANCE), COUNT_VARIANCE_MULTIPLE * _task_variance(count, epsilon_milli))
    return count + NOISE_DEVIATIONS * _ceil_sqrt(variance)


def _task_variance(count: int, epsilon_milli: int) -> Fraction:
    """An upper bound on 1 / mu², the noise variance of one release that spends a site's whole epsilon.

    The Gaussian mechanism satisfies (epsilon, delta) if mu² / 2 + z mu <= epsilon, where z² = 2 ln(1 / delta) (Bun and
    Steinke 2016, proposition 1.3). Hence 1 / mu² <= (z² + epsilon) / epsilon². Delta is min(1e-5, count^-1.1), so z² is
    below 1.6 for each bit of the count.
    """
    epsilon, z_squared = Fraction(epsilon_milli, 1000), Fraction(8, 5) * max(MIN_COUNT_BITS, count.bit_length())
    return (z_squared + epsilon) / epsilon**2


def _ceil_sqrt(value: Fraction) -> int:
    return isqrt(ceil(value) - 1) + 1 if value > 0 else 0
