"""A node in a namespace, as a process of the fork server."""

import sys
from collections.abc import Sequence

from bflnode.node import daemon
from tests.program_server import join


def main(arguments: Sequence[str]) -> int:
    """Run a node at a home, in the network namespace of a process, a machine's keeper."""
    keeper, *home = arguments
    join(int(keeper), "net")
    return daemon.main(home)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
