"""Each site's own estimates of a regression, which it writes into its own place of the summed vector.

    stage of the task-wide check   per site: its rows, if its own fit passes the disclosure checks, and its terms
    first round with the outcome   per site: its estimates and standard errors

The pooled fit minus the sites' own fits describes the sites that are left out. So if one is left out, the smallest site
that passed is left out too.
"""

import numpy as np

from bflnode.fl.analyses.layout import Layout, Parts, Sums, as_counts
from bflnode.fl.analyses.state import State, Status
from bflnode.fl.sums.ring import Vector

MAX_SITES = 64
"""The largest cohort of a masked sum."""

OFFERS, ESTIMATES, ROWS = "site_offers", "site_estimates", "site_rows"


def layout(terms: int, *, is_offer: bool) -> Layout:
    """The places of all sites, for a regression with at most so many coefficients."""
    return {OFFERS: 2 * MAX_SITES} if is_offer else {ESTIMATES: 2 * terms * MAX_SITES}


def offer(own: State, position: int) -> Parts:
    """A site's rows and number of terms with rows, given the final state of its own fit; nothing if that failed."""
    table = np.zeros((MAX_SITES, 2))
    if own.status is Status.FINISHED:
        table[position] = own.number("rows"), np.count_nonzero(own["counts"])
    return {OFFERS: table}


def shown_rows(state: State) -> Vector:
    """(MAX_SITES,): the rows of each site whose estimates are published, else 0.

    A site that lacks a level has other coefficients, or another reference level, so it is left out.
    """
    rows, terms = as_counts(state[OFFERS]).reshape(MAX_SITES, 2).T
    rows = np.where(terms == np.count_nonzero(state["counts"]), rows, 0.0)
    if rows.any() and rows.sum() < state.number("rows"):
        rows[np.where(rows > 0, rows, np.inf).argmin()] = 0
    return rows


def estimates(own: State, position: int) -> Parts:
    """A site's estimates and standard errors in original units, given the final state of its own fit."""
    table = np.zeros((MAX_SITES, 2, len(own["estimates"])))
    table[position] = own["estimates"], own["errors"]
    return {ESTIMATES: table}


def published(state: State, sums: Sums, terms: int) -> Parts:
    """The rows of every site of the cohort, and (shown sites, 2, terms) estimates and standard errors."""
    rows = shown_rows(state)[: state.sites]
    table = sums[ESTIMATES][: 2 * terms * MAX_SITES].reshape(MAX_SITES, 2, terms)
    return {ROWS: rows, ESTIMATES: table[np.flatnonzero(rows)]}
