"""Retired names of `bflnode.fl.sums.analyses.limits`."""

from bflnode.fl.sums.analysis_registry import ANALYSIS_KINDS

ROUNDS = {name: kind.rounds for name, kind in ANALYSIS_KINDS.items()}
MIN_ROUNDS = {name: kind.min_rounds for name, kind in ANALYSIS_KINDS.items()}
