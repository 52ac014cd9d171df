"""The released `bflnode.node._moved`, which covered the modules of `bflnode.node` only."""

from bflnode._compat import moved

PREFIX = "bflnode.node."

MOVED = {
    old.removeprefix("node."): new.removeprefix("node.")
    for old, new in moved.MOVED.items()
    if old.startswith("node.") and new.startswith("node.")
}
"""Released path to present path, both below `bflnode.node`."""


def install() -> None:
    """Do nothing: importing `bflnode` has installed the finder."""
