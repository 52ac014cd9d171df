"""The entry point of `bflnode`. It handles Ctrl-C while the commands are still being imported."""

import atexit
import gc
import sys

STARTUP_OBJECTS = 500_000
"""Allocations before the first garbage collection. Imports make up to that many, and almost none is garbage."""


def main() -> None:
    """Run the command line."""
    if sys.platform != "linux":  # before any import of a module that only Linux has
        sys.exit("bflnode: only Linux is supported: use a Linux container or virtual machine, or WSL 2 on Windows")
    _skip_idle_collections()
    try:
        from .root import main as run
    except KeyboardInterrupt:
        print("bflnode: interrupted", file=sys.stderr)
        sys.exit(130)
    run()


def _skip_idle_collections() -> None:
    """Collect no garbage during the imports or at exit, which took a fifth of a short command's CPU time."""
    thresholds = gc.get_threshold()

    def restore(_phase: str, _details: dict[str, int]) -> None:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(restore)

    gc.callbacks.append(restore)
    gc.set_threshold(STARTUP_OBJECTS)
    # Triton, which an export with a CUDA build of torch loads, reports its uncollected objects as leaks.
    atexit.register(lambda: gc.unfreeze() if "triton" in sys.modules else gc.freeze())


if __name__ == "__main__":
    main()
