"""Reads the state of processes that a test has started."""

from pathlib import Path


def is_alive(pid: int | str) -> bool:
    """Whether a process runs. A zombie does not, and its parent may reap it while its state is read."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state not in "ZX"
