"""Independent verification of blocks, aggregations and payouts, and the history of an account's balance."""
