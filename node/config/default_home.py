"""The home that front ends use if none is named. Unlike `home`, this module is quick to import."""

DEFAULT_HOME = "~/.bflnode"

DEFAULT_TESTNET = "testnet"
"""The folder of the `testnet` commands."""

DEFAULT_GUEST = "default-guest"
"""In a testnet's folder: the home of a guest that joined without `--home`. The default home links to it."""

LAST_TESTNET = "~/.bflnode-testnet"
"""A link to the default testnet that was started last, for advice in other folders."""
