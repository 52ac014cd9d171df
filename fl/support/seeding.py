"""Seeds the global random generators for a block of code, and restores them afterwards. Does not import torch."""

import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import numpy as np


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seed the global generators, and afterwards restore their state, which may be secret.

    These are Python's, NumPy's and, if it has been imported, torch's for the CPU and for CUDA.
    """
    with ExitStack() as restore:
        restore.callback(random.setstate, random.getstate())
        restore.callback(np.random.set_state, np.random.get_state())
        random.seed(seed)
        np.random.seed(seed % 2**32)
        if torch := sys.modules.get("torch"):
            for generator in (torch.default_generator, *torch.cuda.default_generators):
                restore.callback(generator.set_state, generator.get_state())
                generator.manual_seed(seed % 2**64)
            if not torch.cuda.default_generators:
                restore.enter_context(_queued_gpu_seed(torch.cuda, seed % 2**64))
        yield


@contextmanager
def _queued_gpu_seed(cuda: Any, seed: int) -> Iterator[None]:
    """Until CUDA is initialised, it has no generators, and torch keeps only the latest seed for them.

    The queue is private to torch. Its public functions would initialise CUDA, after which the process cannot fork.
    """
    queued = cuda._lazy_seed_tracker
    cuda._lazy_seed_tracker = type(queued)()
    try:
        cuda.manual_seed_all(seed)
        yield
    finally:
        cuda._lazy_seed_tracker = queued
        if cuda.default_generators:  # the block has initialised CUDA: start the generators as they would have started
            for generator in cuda.default_generators:
                generator.seed()
            for set_seed, _ in filter(None, queued.get_calls()):
                set_seed()
