"""Where the program `bflnode` begins: its command line takes a moment to load, and Ctrl-C may come meanwhile."""

import sys


def main() -> None:
    """Run the command line."""
    if sys.platform != "linux":  # before any import of a module that only Linux has
        sys.exit("bflnode: only Linux is supported: use a Linux container or virtual machine, or WSL 2 on Windows")
    try:
        from .cli import main as run
    except KeyboardInterrupt:
        print("bflnode: interrupted", file=sys.stderr)
        sys.exit(130)
    run()
