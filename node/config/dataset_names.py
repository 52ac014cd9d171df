"""The names of a home's datasets. Commands import this module at start-up, so it imports nothing."""

FIRST = "shard"
"""The name of the dataset that `init` stores."""

NAME_PATTERN = r"[A-Za-z0-9][A-Za-z0-9._-]{0,59}"
"""Names of datasets and of privacy budgets, which both become file names."""
