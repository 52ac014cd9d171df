"""Retired names of `bflnode.fl.images.folder`."""

from bflnode.fl.images.formats import REMEDIES

UNREAD_SUFFIXES = frozenset(REMEDIES)
"""Suffixes of images that other programs must convert first."""
