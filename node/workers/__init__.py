"""The worker processes, their jobs, and the fork server of a testnet. Start at `pool`."""
