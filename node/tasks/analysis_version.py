"""Assembling gives an analysis its version."""

from .publish import Draft


def with_analysis_version(draft: Draft) -> Draft:
    """The same draft."""
    return draft
