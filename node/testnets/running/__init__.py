"""Parts of `testnet run` beside its nodes: disk use, the wait for the last scores, and advice on resuming."""
