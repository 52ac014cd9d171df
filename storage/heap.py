"""Limits heap fragmentation in a long-running node. Without glibc, these functions do nothing."""

import ctypes

_M_ARENA_MAX = -8
_libc = ctypes.CDLL(None)


def share_heap_between_threads() -> None:
    """Let threads that start from now on use the existing malloc arenas.

    Otherwise each gets its own, which keeps the free memory of its largest job. Python's threads mostly allocate while
    they hold the interpreter lock, so separate arenas would not be faster.
    """
    if hasattr(_libc, "mallopt"):
        _libc.mallopt(_M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Return the heap's free pages to the kernel, also those between live allocations."""
    if hasattr(_libc, "malloc_trim"):
        _libc.malloc_trim(ctypes.c_size_t(0))
