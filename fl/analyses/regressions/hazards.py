"""Likelihoods of proportional hazards models with weights and delayed entry, and the sums of their diagnostics."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.layout import Layout, Parts
from bflnode.fl.analyses.likelihoods import MIN_LOG_RISK, Likelihood, cox
from bflnode.fl.sums.linalg import upper, upper_length
from bflnode.fl.sums.ring import Vector

from .sample import Evaluation, Request, Sample, cross_products, squared_scores

MIN_RISK_SHARE = 1e-9
"""With delayed entry, a risk set's total is a difference. Below this part of the minuend it has too few digits."""


def diagnostics_layout(terms: int) -> Layout:
    """The sums of the proportional-hazards test, and the concordant and all comparable pairs."""
    return {"time_score": terms, "time_information": 2 * upper_length(terms), "events_at_zero": 1, "pairs": 2}


def partial_likelihood(sample: Sample, coefficients: Vector, request: Request) -> Evaluation:
    """Cox's partial likelihood with Efron's ties, summed over the site's strata, as in R's `survival` package.

    The diagnostics are the score and information of added terms x log(t) (Grambsch and Therneau, 1994), and Harrell's
    pairs within strata.
    """
    is_plain = sample.entry is None and sample.strata is None and not sample.offset.any()
    if is_plain and request == Request() and (sample.weights == 1).all():
        return Evaluation(cox(sample.design, sample.outcome, sample.time, coefficients))  # needs no second matrix
    size = len(coefficients)
    value, gradient, information, has_underflow = 0.0, np.zeros(size), np.zeros((size, size)), False
    scores = np.zeros_like(sample.design) if request.scores else None
    diagnostics: Parts = {}
    for rows, part in _strata(sample):
        stratum = _Stratum(part, coefficients)
        own_gradient, own_information = stratum.derivatives(np.ones(len(stratum.events)))
        value, gradient, information = value + stratum.value, gradient + own_gradient, information + own_information
        has_underflow |= stratum.has_underflow
        if scores is not None:
            stratum.write_scores(scores, rows)
        for name, sums in stratum.diagnostics().items() if request.diagnostics else ():
            diagnostics[name] = np.add(diagnostics.get(name, 0.0), sums)
    meat = None if scores is None else squared_scores(scores, sample.persons)
    return Evaluation(Likelihood(value, gradient, information, has_underflow), meat, diagnostics)


def _strata(sample: Sample) -> Iterator[tuple[NDArray[np.intp] | slice, Sample]]:
    """The rows and the sample of each stratum that has an event."""
    if sample.strata is None:
        yield slice(None), sample
        return
    order = np.argsort(sample.strata, kind="stable")
    for rows in np.split(order, np.flatnonzero(np.diff(sample.strata[order])) + 1):
        if sample.outcome[rows].any():
            arrays = {name: getattr(sample, name)[..., rows] for name in ("design", "outcome", "weights", "offset")}
            entry = None if sample.entry is None else sample.entry[rows]
            yield rows, replace(sample, **arrays, time=sample.time[rows], entry=entry)


class _Stratum:
    """The risk sets of one baseline hazard, in O(n log n + n d).

    Rows are sorted by descending time, with events last among ties. A risk set is then a prefix of the rows, minus a
    prefix of the rows sorted by descending entry. The k-th of d tied events has k / d of their risk removed.
    """

    def __init__(self, sample: Sample, coefficients: Vector) -> None:
        self.sample, self.events = sample, np.flatnonzero(sample.outcome)
        self.times, weights = sample.time[self.events], sample.weights
        _, self._first, self._ties = np.unique(-self.times, return_index=True, return_counts=True)
        self._starts, sizes = np.repeat(self.events[self._first], self._ties), np.repeat(self._ties, self._ties)
        self._ends, self._fractions = self._starts + sizes, (self.events - self._starts) / sizes
        self._passed = np.searchsorted(-self.times, -sample.time)
        if sample.entry is not None:
            self._by_entry = np.argsort(-sample.entry, kind="stable")
            self._waiting = np.searchsorted(-sample.entry[self._by_entry], -self.times, side="right")
            self._missed = np.searchsorted(-self.times, -sample.entry)
        self.predictor, self.design = sample.offset.copy(), sample.design
        for coefficient, column in zip(coefficients, self.design, strict=True):
            self.predictor += coefficient * column  # unlike BLAS, this keeps equal rows exactly tied
        self.design -= self.design.mean(axis=1, keepdims=True)
        log_risks = self.predictor - self.predictor.max()
        self._risks = weights * np.exp(np.maximum(log_risks, MIN_LOG_RISK))
        totals = self._over_risk_sets(self._risks)
        smallest = np.maximum(MIN_RISK_SHARE * np.cumsum(self._risks)[self._ends - 1], np.exp(0.9 * MIN_LOG_RISK))
        self.has_underflow = bool((totals < smallest).any())
        self._event_weights = self._over_ties(weights[self.events]) / sizes
        self._hazards, self._sizes = self._event_weights / totals, sizes
        self._means = np.empty((len(self.design), len(self.events)))
        for index, column in enumerate(self.design):
            self._means[index] = self._over_risk_sets(self._risks * column) / totals
        self.value = float(weights[self.events] @ log_risks[self.events] - self._event_weights @ np.log(totals))

    def derivatives(self, factors: Vector) -> tuple[Vector, Vector]:
        """The gradient and the information matrix, with each event's contribution multiplied by its factor."""
        expected = self._expected(factors)
        residuals = -expected
        residuals[self.events] += factors * self.sample.weights[self.events]
        information = cross_products(self.design, expected) - cross_products(self._means, factors * self._event_weights)
        return self.design @ residuals, information

    def write_scores(self, scores: Vector, rows: NDArray[np.intp] | slice) -> None:
        """Write the weighted score residuals into the stratum's rows of a (terms, rows) matrix."""
        expected = self._expected(np.ones(len(self.events)))
        for index, (column, means) in enumerate(zip(self.design, self._means, strict=True)):
            score = self._expected(means) - column * expected
            distances = column[self.events] - self._over_ties(means) / self._sizes
            score[self.events] += self.sample.weights[self.events] * distances
            scores[index, rows] = score

    def diagnostics(self) -> Parts:
        """The parts of `diagnostics_layout`."""
        if self.times[-1] <= 0:
            return {"events_at_zero": 1, "pairs": self._pairs()}
        logs = np.log(self.times)
        (score, first), (_, second) = self.derivatives(logs), self.derivatives(logs * logs)
        matrices = np.stack([upper(first), upper(second)], axis=1)
        return {"time_score": score, "time_information": matrices, "pairs": self._pairs()}

    def _pairs(self) -> Vector:
        """The weights of concordant and of all pairs of an event and a row at risk without an event at that time."""
        ranks, weights = np.unique(self.predictor, return_inverse=True)[1], self.sample.weights
        pairs = _lower_ranks(ranks, weights, self._starts, ranks[self.events])
        if self.sample.entry is not None:
            pairs -= _lower_ranks(ranks[self._by_entry], weights[self._by_entry], self._waiting, ranks[self.events])
        totals: Vector = pairs @ weights[self.events]
        return totals

    def _over_ties(self, values: Vector) -> Vector:
        """For each event, the sum of one value per event over the events at its time."""
        return np.repeat(np.add.reduceat(values, self._first), self._ties)

    def _over_risk_sets(self, values: Vector) -> Vector:
        """For each event, the sum of one value per row over its risk set."""
        sums: Vector = np.cumsum(values)[self._ends - 1] - self._fractions * self._over_ties(values[self.events])
        if self.sample.entry is not None:
            sums -= _prefix_sums(values[self._by_entry])[self._waiting]
        return sums

    def _expected(self, factors: Vector) -> Vector:
        """Each row's expected events, with each event's part of the baseline hazard multiplied by its factor."""
        hazards = factors * self._hazards
        cumulative = _prefix_sums(hazards[::-1])[::-1]
        exposed = cumulative[self._passed]
        if self.sample.entry is not None:
            exposed -= cumulative[self._missed]
        exposed[self.events] -= self._over_ties(self._fractions * hazards)
        return np.asarray(self._risks * exposed, np.float64)


def _prefix_sums(values: Vector) -> Vector:
    return np.concatenate([[0.0], np.cumsum(values)])


def _lower_ranks(ranks: NDArray[np.intp], weights: Vector, ends: NDArray[np.intp], limits: NDArray[np.intp]) -> Vector:
    """(2, queries): the weight of the first `ends` rows with a rank below `limits`, ties by half, and of all of them.

    A wavelet matrix answers all queries in O(n log n): for each bit, the rows are partitioned stably, and each query
    follows the range of rows that agree with its limit so far.
    """
    everything, below = _prefix_sums(weights)[ends], np.zeros(len(ends))
    ranges = np.array([np.zeros_like(ends), ends])
    for bit in reversed(range(int(ranks.max()).bit_length())):
        is_zero, is_one = ((ranks >> bit) & 1) == 0, ((limits >> bit) & 1) == 1
        zeros, masses = np.concatenate([[0], np.cumsum(is_zero)]), _prefix_sums(weights * is_zero)[ranges]
        below += is_one * (masses[1] - masses[0])
        ranges = np.where(is_one, zeros[-1] + ranges - zeros[ranges], zeros[ranges])
        order = np.argsort(~is_zero, kind="stable")
        ranks, weights = ranks[order], weights[order]
    tied = _prefix_sums(weights)[ranges]
    return np.array([below + (tied[1] - tied[0]) / 2, everything])


def interval_of(time: Vector, cuts: Sequence[float]) -> NDArray[np.intp]:
    """The index of the interval in which follow-up ends. A cut belongs to the interval before it."""
    return np.searchsorted(np.array(cuts), time)


def intervals(sample: Sample, cuts: Sequence[float]) -> Iterator[tuple[Vector, Vector]]:
    """For each interval, the rows' weighted events and weighted time at risk."""
    last, entry = interval_of(sample.time, cuts), 0.0 if sample.entry is None else sample.entry
    for index, (low, high) in enumerate(pairwise([0.0, *cuts, np.inf])):
        exposure = np.maximum(np.minimum(sample.time, high) - np.maximum(entry, low), 0)
        yield sample.weights * sample.outcome * (last == index), sample.weights * exposure


def piecewise_likelihood(
    sample: Sample, parameters: Vector, cuts: Sequence[float], starts: Vector, request: Request
) -> Evaluation:
    """The likelihood with a baseline hazard that is constant between `cuts`, and common to all sites.

    `parameters` are each interval's log hazard minus `starts`, then the coefficients.
    """
    count, design = len(starts), sample.design
    log_hazards, predictor = starts + parameters[:count], parameters[count:] @ design + sample.offset
    risks, observed, expected = np.exp(predictor), sample.weights * sample.outcome, np.zeros(len(predictor))
    events, totals, mixed, scores = np.zeros(count), np.zeros(count), np.zeros((count, len(design))), []
    for index, (own_events, exposure) in enumerate(intervals(sample, cuts)):
        means = exposure * risks * np.exp(log_hazards[index])
        events[index], totals[index], mixed[index] = own_events.sum(), means.sum(), design @ means
        expected += means
        if request.scores:
            scores.append(own_events - means)
    value = float(events @ log_hazards + observed @ predictor - totals.sum())
    gradient = np.concatenate([events - totals, design @ (observed - expected)])
    information = np.block([[np.diag(totals), mixed], [mixed.T, cross_products(design, expected)]])
    meat = squared_scores(np.vstack([*scores, design * (observed - expected)]), sample.persons) if scores else None
    return Evaluation(Likelihood(value, gradient, information), meat)
