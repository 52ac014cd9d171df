"""Keeps the C allocator from returning large buffers to the kernel between two uses."""

REUSED_BYTES = 8 * 1024 * 1024
"""Buffers up to this size then come from the heap, which keeps at most twice as much free memory at its end."""


def reuse_large_buffers() -> None:
    """Raise glibc's dynamic mmap and trim thresholds, which follow the largest freed block; see mallopt(3).

    A loop over buffers of about 1 MiB otherwise has a page fault for every 4 KiB that it writes. The block is never
    touched, so it costs no memory. Other allocators, and thresholds that are set in the environment, are not affected.
    """
    bytes(REUSED_BYTES)
