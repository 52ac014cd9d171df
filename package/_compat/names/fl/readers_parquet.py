"""Retired names of `bflnode.fl.tables.readers.parquet`."""

START = b"PAR1"
"""First bytes of such files."""
