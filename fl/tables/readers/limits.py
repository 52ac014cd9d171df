"""Size limits for tables. Readers check them before they allocate memory for the cells."""

from bflnode.fl.tables.values.table import UnreadableTable

MAX_ROWS = 50_000_000
"""Rows of a table, or lines of a text file: more than a node can train on in a round."""

MAX_CELLS = 500_000_000
"""Rows times columns; so many numbers take about 12 GB while they are read."""

MAX_DRAFT_COLUMNS = 16_384
"""Columns without a schema that selects some: as in Excel, and four times the features that a model can have."""

MAX_LINE_BYTES = 2**24
"""Bytes in a line of text, and characters in a cell: enough for a book."""

MAX_BYTES = 2**33
"""Uncompressed bytes: `MAX_CELLS` numbers with 16 digits each."""

MAX_EXPANSION = 200
"""Ratio of uncompressed to compressed size; ordinary tables have 3 to 30."""

FREE_EXPANSION_BYTES = 2**27
"""Up to this uncompressed size any ratio is accepted."""

MAX_PARTS = 10_000
"""Files in a folder of parts: 27 years of daily partitions."""


def check_shape(rows: int, columns: int, max_columns: int, verb: str = "export") -> None:
    """Raise `UnreadableTable` if there are too many rows, columns or cells. Its advice starts with `verb`."""
    if columns > max_columns:
        raise UnreadableTable(f"has {columns:,} columns, over the limit of {max_columns:,}: {verb} fewer columns")
    if rows > MAX_ROWS:
        raise UnreadableTable(f"has more than {MAX_ROWS:,} rows, the limit: {verb} fewer rows")
    if rows * columns > MAX_CELLS:
        raise UnreadableTable(f"has more than {MAX_CELLS:,} cells, the limit: {verb} fewer rows or columns")


def check_size(expanded_bytes: int, stored_bytes: int) -> None:
    """Raise `UnreadableTable` if the uncompressed data is too large, or looks like a decompression bomb."""
    if expanded_bytes > MAX_BYTES:
        raise UnreadableTable(f"holds more than {MAX_BYTES >> 30} GiB, the limit: export fewer rows or columns")
    if expanded_bytes > max(FREE_EXPANSION_BYTES, MAX_EXPANSION * stored_bytes):
        raise UnreadableTable(
            f"expands to more than {MAX_EXPANSION} times its size, the limit: if you trust it, save it uncompressed"
        )
