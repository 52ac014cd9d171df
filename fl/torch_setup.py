"""Process setup for torch: preloading before a fork, thread counts, and GPU and out-of-memory detection.

Importing torch costs seconds and 280 MiB, so this module defers it until a process first trains, or until a fork
server preloads it once for all of its children.
"""

import gc
import importlib
import os
import sys
from contextlib import suppress
from typing import Any

from .support.dependencies import is_installed

PRELOADED_MODULES = (
    "torch",
    "bflnode.fl.models.architectures",
    "bflnode.fl.models.networks",
    "bflnode.fl.loaders.datasets",
    "bflnode.fl.train.site_round",
    "bflnode.fl.aggregate.paa_prototypes",
    "bflnode.fl.tensors.arithmetic",
)
"""Everything a training process ends up importing; but for ResNet-18 torchvision, which takes 2 s once."""

_THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")


def preload() -> None:
    """Import what a training process needs, on one thread, so that its copies can be forked.

    What is imported stays, so nobody looks for garbage in it: that takes a tenth of the import, as long again when the
    process ends, and a part of each learning round in between.

    Without torch, nothing is imported: such an installation still aggregates, and sums statistics.

    Raises:
        ImportError: torch or one of its relatives is damaged.
    """
    set_threads(1)
    if is_installed("torch") and any(name not in sys.modules for name in PRELOADED_MODULES):
        _import_and_freeze(*PRELOADED_MODULES)
    set_threads(1)


def preload_boosting() -> None:
    """Import scikit-learn's gradient boosting ahead of a fork. If that fails, the worker that needs it says so.

    Its optional imports of pandas and pyarrow are blocked meanwhile, because pyarrow starts a thread.
    """
    blocked: dict[str, Any] = {name: None for name in ("pandas", "pyarrow") if name not in sys.modules}
    sys.modules.update(blocked)
    with suppress(Exception):
        _import_and_freeze("sklearn.ensemble")
    for name in blocked:
        del sys.modules[name]


def _import_and_freeze(*names: str) -> None:
    gc.disable()
    try:
        for name in names:
            importlib.import_module(name)
    finally:
        gc.freeze()
        gc.enable()


def set_threads(threads: int) -> None:
    """Let numeric libraries use so many threads, whether they are imported already or later.

    Args:
        threads: 1 or more. Several busy processes with two threads each on two cores starve one another.
    """
    for variable in _THREAD_VARIABLES:
        os.environ[variable] = str(threads)
    if "torch" in sys.modules:
        import torch

        torch.set_num_threads(threads)


def has_gpu() -> bool:
    """Whether torch finds a GPU; this imports torch, and creates no CUDA context."""
    import torch

    return torch.cuda.is_available()


def has_used_gpu() -> bool:
    """Whether this process has initialised CUDA, after which its forks cannot."""
    torch = sys.modules.get("torch")
    return torch is not None and bool(torch.cuda.is_initialized())


def start_autograd() -> None:
    """Compute a gradient. A fork raises `RuntimeError` if its parent did so beside a GPU, even on the CPU."""
    if torch := sys.modules.get("torch"):
        torch.zeros((), requires_grad=True).backward()


def is_out_of_memory(error: Exception) -> bool:
    """Whether the machine's memory or its GPU's ran out: torch raises a RuntimeError then, which only says so.

    Where processes share a GPU, the libraries that find none left say `ALLOC_FAILED`.
    """
    signs = ("can't allocate memory", "out of memory", "ALLOC_FAILED")
    is_torchs = isinstance(error, RuntimeError) and any(sign in str(error) for sign in signs)
    return is_torchs or isinstance(error, MemoryError)
