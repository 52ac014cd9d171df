"""Tunes glibc's allocator for a long-running node. With another C library, these functions do nothing."""

import ctypes

REUSED_BYTES = 8 * 1024 * 1024
"""Buffers up to this size then come from the heap, which keeps at most twice as much free memory at its end."""

_M_ARENA_MAX = -8
_libc = ctypes.CDLL(None)


def reuse_large_buffers() -> None:
    """Raise glibc's dynamic mmap and trim thresholds, which follow the largest freed block; see mallopt(3).

    A loop over buffers of about 1 MiB otherwise has a page fault for every 4 KiB that it writes. The block is never
    touched, so it costs no memory. Other allocators, and thresholds that are set in the environment, are not affected.
    """
    bytes(REUSED_BYTES)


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
