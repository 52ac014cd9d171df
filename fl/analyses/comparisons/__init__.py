"""Comparisons of groups: Table 1, the log-rank test, subgroups and sites. Start at `table_one`."""
