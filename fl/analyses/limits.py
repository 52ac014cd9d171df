"""Disclosure thresholds and size limits of analyses. Validators apply them, so they are consensus rules."""

MIN_CELL = 5
"""The fewest rows, over all sites, behind a term, a mean or a reported count."""

ROWS_PER_TERM = 3
"""With fewer rows per term, a model's sums come close to determining the rows."""

ROWS_PER_BIN = 10
"""Mean rows per histogram bin, and events per survival interval, so that few cells fall below `MIN_CELL`."""

MAX_TERMS = 500
"""Terms of a regression. The vector then has 2 MB, and a validator inverts the matrix in about a second."""

MAX_LEVERAGE = 0.9
"""At leverage 1 the sums determine a row's values. The largest leverage in an ordinary table that we tried is 0.69."""

MIN_RANDOM_SITES = 10
"""Sites of a model with random intercepts. With fewer, its nonlinear sums could be solved for single sites."""
