"""The node's health checks, and its log of rounds. Start at `monitor`."""
