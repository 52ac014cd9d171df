"""Stake, jailing and leader election. Start at `staking`."""
