"""Limits of the text output up to version 0.4."""

FULL_WIDTH = 10_000
"""Columns in which every table fits."""

SHOWN_BODY = 160
"""Characters shown of a field of a transaction's body."""
