"""Independent verification of blocks, aggregations and payouts."""
