"""A node whose machine's clock is an hour ahead until it gets a signal, as a process of the fork server."""

import signal
import time
from collections.abc import Sequence

from bflnode.node import daemon
from bflnode.node.runtime.health import monitor as watch


def main(arguments: Sequence[str]) -> int:
    """Run it at a home."""
    now_ns, ahead_ns = time.time_ns, [3600 * 10**9]
    time.time_ns = lambda: now_ns() + sum(ahead_ns)
    signal.signal(signal.SIGUSR1, lambda *_: ahead_ns.clear())
    watch.LOOK_S, watch.ASK_S, watch.LONGEST_PAUSE_S = 0.1, 0.5, 0.5
    return daemon.main(arguments)
