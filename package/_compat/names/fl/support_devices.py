"""Retired names of `bflnode.fl.support.devices`."""

import re

_MIXED_DEVICES = re.compile(
    r"Expected all tensors to be on the same device|can't convert cuda:\d+ device type tensor to numpy"
    r"|Input type \(torch\.(cuda\.\w+\) and weight type \(torch\.\w+|\w+\) and weight type \(torch\.cuda\.\w+)\)"
    r"|Expected a 'cuda' device type for generator|indices should be either on cpu|CPU int64 tensor, but got 1D cuda"
)


def mixes_devices(message: str) -> bool:
    """Whether an error message or traceback comes from code that works only while all its tensors are on the CPU."""
    return _MIXED_DEVICES.search(message) is not None
