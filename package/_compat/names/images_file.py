"""Retired names of `bflnode.fl.images.file`."""

FAINT = 16
"""12-bit greys stay below this level when they are scaled as 16-bit."""
