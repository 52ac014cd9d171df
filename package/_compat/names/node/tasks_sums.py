"""Retired names of `bflnode.node.tasks.sums`."""

from bflnode.fl.sums.analysis_registry import analyses_with

REGRESSIONS = analyses_with("site_effects")
