"""Torch's process-wide settings for TF32. Imports torch."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import torch


@contextmanager
def default_precision() -> Iterator[None]:
    """Use torch's default float32 precision, as a new process does, and then restore the caller's.

    Torch has two interfaces for TF32. The older one also sets the newer one, and cannot be read once they differ.
    """
    backends: Any = torch.backends
    with ExitStack() as restore:
        for operation in (backends.cuda.matmul, backends.mkldnn.matmul, backends.cudnn.conv, backends.cudnn.rnn):
            restore.callback(setattr, operation, "fp32_precision", operation.fp32_precision)
        with suppress(RuntimeError):
            restore.callback(torch.set_float32_matmul_precision, torch.get_float32_matmul_precision())
        torch.set_float32_matmul_precision("highest")
        backends.cudnn.conv.fp32_precision = "tf32"
        backends.cudnn.rnn.fp32_precision = "tf32"
        yield
