"""The counting round of a regression, and its disclosure checks. Where rows repeat, the thresholds count persons."""

from collections.abc import Iterator
from hashlib import blake2b

import numpy as np

from bflnode.fl.analyses.design import Design, Term
from bflnode.fl.analyses.layout import Layout, Parts
from bflnode.fl.analyses.limits import MIN_CELL, MIN_RANDOM_SITES, ROWS_PER_TERM
from bflnode.fl.analyses.rows import Rows
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.checks.changes import REPEATED

from .families import Family
from .hazards import interval_of
from .persons import WEIGHT_BINS, effective_persons, varying_persons, weight_histogram

ROLES = ("weights", "offset", "entry")
"""If few persons differ in one of these, the same model without it would show those persons by subtraction."""

FINGERPRINT_BITS = 16
"""Of the value of a term that is constant at a site. Each bit's count splits the sites into groups that differ."""


class Disclosure:
    """The one-way counts of a regression.

    Attributes:
        allows_repeats: a person may have several rows.
        allows_site_terms: a term may be constant within every site, if enough sites differ in it.
    """

    def __init__(self, design: Design, family: Family) -> None:
        self._design, self._family, self._task, planned = design, family, family.task, family.planned
        self.allows_repeats = planned is not None and (planned.errors == "clustered" or bool(planned.entry))
        self.allows_site_terms = family.is_random or bool(family.cuts)
        self._has_strata = planned is not None and bool(planned.strata)
        self._has_weights = planned is not None and bool(planned.weights)
        self._roles = [index for index, role in enumerate(ROLES) if planned is not None and getattr(planned, role)]
        singles = ["rows", "dropped", "events", "varying_outcome", "sites_with_rows", "informative_sites"]
        optional = {
            "invalid_outcomes": family.has_count_outcome,
            "varying_roles": bool(self._roles) * len(ROLES),
            "persons": self.allows_repeats,
            "sites_without_unit": self.allows_repeats,
            "unnamed_repeats": self.allows_repeats,
            "term_persons": self.allows_repeats * len(design.terms),
            "weight_histogram": self._has_weights * WEIGHT_BINS,
            "interval_events": family.intervals,
            "fingerprints": self.allows_site_terms * FINGERPRINT_BITS * len(design.terms),
        }
        present = {name: int(size) for name, size in optional.items() if size}
        self.layout: Layout = {**dict.fromkeys(singles, 1), **design.layout, **present}

    def counts(self, rows: Rows, is_informative: bool) -> Parts:
        """A site's counts. Variation counts only among rows that will enter the cross-products."""
        family, terms, persons = self._family, self._design.terms, rows.persons
        parts: Parts = {
            "rows": len(rows),
            "dropped": rows.dropped,
            "events": family.events(rows),
            "varying_outcome": family.varying_outcomes(rows),
            "sites_with_rows": len(rows) > 0,
            "informative_sites": is_informative,
            **self._design.counts(rows, is_informative),
        }
        if family.has_count_outcome:  # with robust errors the model only describes a mean, so fractions are valid
            parts["invalid_outcomes"] = (rows.target < 0).any() or (not family.is_robust and (rows.target % 1).any())
        if self._roles and is_informative:
            roles = (getattr(rows, role) for role in ROLES)
            parts["varying_roles"] = [0 if values is None else varying_persons(values, persons) for values in roles]
        if self.allows_repeats:
            parts["persons"] = rows.count(np.ones(len(rows), np.bool_))
            parts["term_persons"] = [rows.count(term.support(rows)) for term in terms]
        if is_informative and (persons is not None or self._has_strata):
            parts["varying"] = [_varying_within_strata(term, rows) for term in terms]
        if self._has_weights and is_informative and rows.weights is not None:
            parts["weight_histogram"] = weight_histogram(rows.weights, persons)
        if family.cuts:
            last = np.where(rows.target > 0, interval_of(rows.time, family.cuts), -1)
            parts["interval_events"] = [rows.count(last == index) for index in range(family.intervals)]
        if self.allows_site_terms and len(rows):
            parts["fingerprints"] = np.array([_fingerprint(term.uncentred(rows)) for term in terms])
        return parts

    def unit_counts(self, shard: Shard, rows: Rows) -> Parts:
        """Whether the site names no person column, and whether its import then found a repeated identifier."""
        if not self.allows_repeats or shard.train.units is not None:
            return {}
        records = [part.changes for part in (shard.train, held_out(shard)) if part.changes is not None]
        has_repeats = any((changes[:, -1] == REPEATED).any() for changes in records)
        return {"sites_without_unit": 1, "unnamed_repeats": has_repeats and len(rows) > 0}

    def check(self, state: State) -> None:
        """Apply the checks to the pooled counts; raises `AnalysisError`."""
        family = self._family
        parameters = len(self._design.fitted(state["counts"])) + family.site_parameters(state) + family.intervals
        if self.allows_repeats and state.number("unnamed_repeats"):
            raise AnalysisError(Status.UNNAMED_PERSONS)
        least = max(MIN_CELL, ROWS_PER_TERM * parameters)
        if state.number("persons" if self.allows_repeats else "rows") < least:
            raise AnalysisError(Status.FEW_PERSONS if state.number("rows") >= least else Status.FEW_ROWS)
        if family.has_count_outcome and state.number("invalid_outcomes"):
            raise AnalysisError(Status.NOT_A_COUNT)
        if state.number("varying_outcome") < MIN_CELL:
            raise AnalysisError(Status.RARE_OUTCOME)
        if state.number("informative_sites") < self._task.min_sites:
            raise AnalysisError(Status.FEW_SITES)
        if family.is_random and state.number("sites_with_rows") < MIN_RANDOM_SITES:
            raise AnalysisError(Status.FEW_RANDOM_SITES)
        if family.cuts and (sparse := np.flatnonzero(state["interval_events"] < MIN_CELL)).size:
            raise AnalysisError(Status.SPARSE_HAZARD, sparse)
        self._design.check(state.updated({"counts": self._supports(state), "varying": self._varying(state)}))
        for index in self._roles:  # weights that differ only between sites could single out a site
            if (0 if ROLES[index] == "weights" else 1) <= state["varying_roles"][index] < MIN_CELL:
                raise AnalysisError(Status.RARE_ROLE, [index])
        if self._has_weights and effective_persons(state["weight_histogram"]) < least:
            raise AnalysisError(Status.UNEVEN_WEIGHTS)

    def checked_counts(self, state: State) -> Iterator[tuple[str, float]]:
        """The counts that must reach the minimum cell size, each with a name, for a site with a higher minimum."""
        yield "the outcome", state.number("varying_outcome")
        yield from (("an interval of hazard_cuts", count) for count in state.arrays.get("interval_events", ()))
        yield from ((f"`{ROLES[index]}`", state["varying_roles"][index]) for index in self._roles)
        if self._has_weights:
            yield "the weights", effective_persons(state["weight_histogram"])
        for term, count, varying in zip(self._design.terms, self._supports(state), self._varying(state), strict=True):
            if count and term.position is not None:
                yield term.name, min(count, varying)

    def _supports(self, state: State) -> Vector:
        return state["term_persons" if self.allows_repeats else "counts"]

    def _varying(self, state: State) -> Vector:
        """The persons who vary in each term. All count for a site-level term that enough sites differ in."""
        if not self.allows_site_terms:
            return state["varying"]
        ones = state["fingerprints"].reshape(-1, FINGERPRINT_BITS)
        differing = np.minimum(ones, state.number("sites_with_rows") - ones).max(axis=1)
        is_hidden = (state["varying"] == 0) & (differing >= self._task.min_sites)
        return np.where(is_hidden, self._supports(state), state["varying"])


def _varying_within_strata(term: Term, rows: Rows) -> int:
    """The persons who differ from the most common value of their stratum, in the strata that have events."""
    values = term.uncentred(rows)
    if rows.strata is not None:
        order, deviations = np.argsort(rows.strata, kind="stable"), np.zeros(len(rows))
        for members in np.split(order, np.flatnonzero(np.diff(rows.strata[order])) + 1):
            if rows.target[members].any():
                distinct, counts = np.unique(values[members], return_counts=True)
                deviations[members] = values[members] - distinct[counts.argmax()]
        values = deviations
    return varying_persons(values, rows.persons)


def _fingerprint(values: Vector) -> Vector:
    """The bits of a hash of the value that all rows have; zeros if they differ."""
    if values.min() != values.max():
        return np.zeros(FINGERPRINT_BITS)
    digest = blake2b(float(values[0] + 0.0).hex().encode(), digest_size=FINGERPRINT_BITS // 8).digest()
    return np.unpackbits(np.frombuffer(digest, np.uint8)).astype(np.float64)
