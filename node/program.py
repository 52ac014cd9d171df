"""Where the program `bflnode` begins: its command line takes a moment to load, and Ctrl-C may come meanwhile."""

import sys


def main() -> None:
    """Run the command line."""
    try:
        from .cli import main as run
    except KeyboardInterrupt:
        print("bflnode: interrupted", file=sys.stderr)
        sys.exit(130)
    run()
