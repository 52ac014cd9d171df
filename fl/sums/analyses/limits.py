"""Round limits and disclosure thresholds of analyses. Validators apply them, so they are consensus rules."""

ROUNDS = {"describe": 4, "linear": 3, "logistic": 25, "cox": 25, "evaluate": 4}
"""Default round limits. They allow for a failed round; an analysis ends as soon as it has a result."""

MIN_ROUNDS = {"describe": 3, "linear": 2, "logistic": 3, "cox": 3, "evaluate": 3}
"""The counting round, and the fewest further rounds that can give a result."""

MIN_CELL = 5
"""The fewest rows, over all sites, behind a term, a mean or a reported count."""

ROWS_PER_TERM = 3
"""With fewer rows per term, a model's sums come close to determining the rows."""

ROWS_PER_BIN = 10
"""Mean rows per histogram bin, and events per survival interval, so that few cells fall below `MIN_CELL`."""

MAX_TERMS = 500
"""Terms of a regression. The vector then has 2 MB, and a validator inverts the matrix in about a second."""
