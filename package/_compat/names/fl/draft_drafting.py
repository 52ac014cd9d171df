"""Retired names of `bflnode.fl.tables.draft.drafting`."""

LIMIT_SCALES = 10
"""A generous distance from the centre for programs that set `low` and `high`; drafts set neither."""
