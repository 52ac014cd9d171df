"""Retired names of `bflnode.node.testnets.demo`."""

TEST_SHARE = 0.86
ALPHA = 1.0
LEARNING_RATE_MICRO = 10_000

LIVE_DISK_MB_PER_HOUR = 150
