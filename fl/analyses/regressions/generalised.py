"""Likelihoods of generalised linear models with canonical links, with fixed or random site intercepts."""

import math
from abc import ABC, abstractmethod
from functools import cache

import numpy as np
from numpy.polynomial.hermite_e import hermegauss

from bflnode.fl.analyses.likelihoods import INTERCEPT_STEPS, Likelihood
from bflnode.fl.sums.ring import Vector

from .sample import Evaluation, Request, Sample, cross_products, squared_scores

QUADRATURE_POINTS, SKEWED_POINTS = 25, 121
"""The second is for a site with few events, whose intercept has a skewed posterior distribution. With 25 points, the
most that lme4 allows, such sites can move a standard error by 0.2 %."""

MIN_SYMMETRIC_CURVATURE = 10
"""A site's information about its intercept, roughly its number of events, from which `QUADRATURE_POINTS` suffice."""

MAX_INTERCEPT_STEP = 2.0
"""On the scale of the link. It keeps the search for a site's intercept from overshooting into a flat tail."""


class Distribution(ABC):
    """An exponential family with its canonical link."""

    @abstractmethod
    def evaluate(self, predictor: Vector, outcome: Vector) -> tuple[Vector, Vector, Vector]:
        """Each row's log-likelihood without `constant`, its mean, and its variance."""

    @abstractmethod
    def rough_intercept(self, predictor: Vector, sample: Sample) -> float:
        """An intercept near the one at which expected and observed outcomes agree."""

    def constant(self, sample: Sample) -> float:
        """The part of the log-likelihood that does not depend on the coefficients."""
        del sample
        return 0.0


class Normal(Distribution):
    """With unit variance, so that the log-likelihood is minus half the residual sum of squares."""

    def evaluate(self, predictor: Vector, outcome: Vector) -> tuple[Vector, Vector, Vector]:
        """The identity link."""
        return -np.square(outcome - predictor) / 2, predictor, np.ones(len(outcome))

    def rough_intercept(self, predictor: Vector, sample: Sample) -> float:
        """The exact intercept."""
        return float(np.average(sample.outcome - predictor, weights=sample.weights))


class Bernoulli(Distribution):
    """An outcome of 0 or 1."""

    def evaluate(self, predictor: Vector, outcome: Vector) -> tuple[Vector, Vector, Vector]:
        """The logit link."""
        normaliser = np.logaddexp(0, predictor)
        return outcome * predictor - normaliser, np.exp(predictor - normaliser), np.exp(predictor - 2 * normaliser)

    def rough_intercept(self, predictor: Vector, sample: Sample) -> float:
        """The log odds minus the median predictor, which extreme values do not move."""
        odds = (sample.weights @ sample.outcome) / (sample.weights @ (1 - sample.outcome))
        return float(np.log(odds) - np.median(predictor))


class Poisson(Distribution):
    """A count."""

    def evaluate(self, predictor: Vector, outcome: Vector) -> tuple[Vector, Vector, Vector]:
        """The log link."""
        mean = np.exp(predictor)
        return outcome * predictor - mean, mean, mean

    def rough_intercept(self, predictor: Vector, sample: Sample) -> float:
        """The exact intercept."""
        largest = predictor.max()
        ratio = (sample.weights @ sample.outcome) / (sample.weights @ np.exp(predictor - largest))
        return float(np.log(ratio) - largest)

    def constant(self, sample: Sample) -> float:
        """Minus the logarithms of the counts' factorials."""
        counts, positions = np.unique(sample.outcome, return_inverse=True)
        return -float(np.bincount(positions, sample.weights) @ [math.lgamma(count + 1) for count in counts])


def linear_predictor(distribution: Distribution, sample: Sample, coefficients: Vector, start: float | None) -> Vector:
    """Each row's linear predictor: with `start` added, or without one, with the site's own best intercept."""
    predictor: Vector = coefficients @ sample.design + sample.offset
    if start is None:
        start = _mode(distribution, sample, predictor, distribution.rough_intercept(predictor, sample))
    return predictor + start


def fixed_intercept(
    distribution: Distribution, sample: Sample, coefficients: Vector, start: float | None, request: Request
) -> Evaluation:
    """The likelihood. Without `start`, the site's intercept is profiled out.

    Centring the columns at their weighted means then projects the intercept out of the information and the scores.
    """
    predictor, design = linear_predictor(distribution, sample, coefficients, start), sample.design
    values, means, variances = distribution.evaluate(predictor, sample.outcome)
    residuals, curvatures = sample.weights * (sample.outcome - means), sample.weights * variances
    if start is None and curvatures.any():
        design -= (design @ curvatures / curvatures.sum())[:, None]
    value = float(sample.weights @ values) + distribution.constant(sample)
    likelihood = Likelihood(value, design @ residuals, cross_products(design, curvatures))
    if not request.scores:
        return Evaluation(likelihood)
    design *= residuals
    return Evaluation(likelihood, squared_scores(design, sample.persons))


def random_intercept(distribution: Distribution, sample: Sample, parameters: Vector, start: float) -> Evaluation:
    """The marginal likelihood of a site whose intercept is SD * z, with a standard normal z.

    `parameters` are the coefficients, then SD. The integral over z uses adaptive Gauss-Hermite quadrature, and the
    information matrix is the expected one given z minus the variance of the score (Louis, 1982). The diagnostic
    `variance_information` is Fisher's information for SD² in the Laplace approximation.
    """
    design, outcome, deviation = sample.design, sample.outcome, float(parameters[-1])
    predictor = linear_predictor(distribution, sample, parameters[:-1], start)
    mode = _mode(distribution, sample, predictor, 0.0, deviation * deviation) / deviation if deviation else 0.0
    curvature = float(distribution.evaluate(predictor + deviation * mode, outcome)[2].sum())
    precision = 1 + deviation * deviation * curvature
    nodes, node_weights = _quadrature(SKEWED_POINTS if curvature < MIN_SYMMETRIC_CURVATURE else QUADRATURE_POINTS)
    points = mode + nodes / np.sqrt(precision)
    logs = np.log(node_weights / np.sqrt(2 * np.pi * precision)) + (nodes * nodes - points * points) / 2
    logs += [distribution.evaluate(predictor + deviation * point, outcome)[0].sum() for point in points]
    value = float(np.logaddexp.reduce(logs))
    posterior = np.exp(logs - value)
    scores, moments = np.zeros((len(points), len(parameters))), np.zeros((3, len(outcome)))
    for index in np.flatnonzero(posterior > 1e-18):
        point = points[index]
        _, means, variances = distribution.evaluate(predictor + deviation * point, outcome)
        scores[index] = np.append(design @ (outcome - means), point * (outcome - means).sum())
        moments += np.outer(posterior[index] * point ** np.arange(3), variances)
    gradient, mixed = posterior @ scores, (design @ moments[1])[:, None]
    information = np.block([[cross_products(design, moments[0]), mixed], [mixed.T, moments[2].sum()]])
    information -= cross_products((scores - gradient).T, posterior)
    likelihood = Likelihood(value + distribution.constant(sample), gradient, information)
    return Evaluation(likelihood, diagnostics={"variance_information": np.square(curvature / precision) / 2})


@cache
def _quadrature(points: int) -> tuple[Vector, Vector]:
    return hermegauss(points)


def _mode(
    distribution: Distribution, sample: Sample, predictor: Vector, intercept: float, variance: float = math.inf
) -> float:
    """The most probable intercept under a normal prior: Newton's method, with growing steps and then bisection."""
    low, high, limit = -math.inf, math.inf, MAX_INTERCEPT_STEP
    for _ in range(INTERCEPT_STEPS):
        _, means, variances = distribution.evaluate(predictor + intercept, sample.outcome)
        slope = float(sample.weights @ (sample.outcome - means)) - intercept / variance
        curvature = float(sample.weights @ variances) + 1 / variance
        step = slope / curvature if 0 < curvature < math.inf else math.copysign(limit, slope)
        if not abs(step) > 1e-9 or high - low <= 1e-13 * abs(intercept):
            return intercept + min(step, high - low)
        low, high = (intercept, high) if slope > 0 else (low, intercept)
        proposed, limit = intercept + max(-limit, min(limit, step)), 2 * limit
        intercept = proposed if low < proposed < high else (low + high) / 2
    return intercept
