"""The home that front ends use if none is named. Unlike `home`, this module is quick to import."""

DEFAULT_HOME = "~/.bflnode"

DEFAULT_TESTNET = "testnet"
"""The folder of the `testnet` commands."""
