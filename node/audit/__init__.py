"""Independent verification of blocks, aggregations and payouts, pay statements, and accounts' histories."""
