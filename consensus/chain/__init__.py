"""The records on the chain: genesis, blocks, transactions, tasks and editions. Start at `block.Block`."""
