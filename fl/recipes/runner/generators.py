"""Seeds the global random generators of Python, NumPy and PyTorch in a recipe's process."""

import hashlib
import random
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch

import numpy as np
from numpy.typing import NDArray

from .channel import Failure, Fault, warn
from .library import AfterImport

MT_WORDS = 624
"""The state of a Mersenne Twister, which all three libraries use on the CPU, in 32-bit words."""

TORCH_STATE_OFFSET = 24
"""Bytes before these words in `torch.get_rng_state()`, which stores each as 64 bits."""

_torch = AfterImport("torch")
"""Seeds PyTorch, also if the recipe imports it only inside a function: its own seed has 32 bits."""

_SEEDING = re.compile("seed|determinism")
"""In the names of the functions with which libraries seed all generators, such as `set_seed`."""


def seed_fixed(seed: int) -> None:
    """Seed the generators reproducibly."""
    random.seed(seed)
    np.random.seed(seed % 2**32)
    _torch.set(lambda torch: torch.manual_seed(seed % 2**64))


def seed_secretly(entropy: str) -> None:
    """Fill each generator's whole state from a secret. An integer seed of NumPy or PyTorch keeps only 32 bits."""
    random.seed(_words(entropy, "python").tobytes())
    np.random.seed(_words(entropy, "numpy"))
    _torch.set(lambda torch: _fill_torch(torch, entropy))


@contextmanager
def warn_of_reseeding() -> Iterator[None]:
    """Warn if the enclosed training code gives a global generator its own seed, which discards the secret one.

    The user cannot remove a call that a library makes by itself, as a `Trainer` does. That is only logged.
    """
    functions = {"random.seed": (random, "seed"), "numpy.random.seed": (np.random, "seed")}
    if "torch" in sys.modules:
        functions["torch.manual_seed"] = (sys.modules["torch"], "manual_seed")
    reported: set[str] = set()
    with ExitStack() as stack:
        for label, (module, name) in functions.items():
            stack.enter_context(patch.object(module, name, _reporting(label, getattr(module, name), reported)))
        yield


def _reporting(label: str, function: Callable[..., Any], reported: set[str]) -> Callable[..., Any]:
    def seed(*arguments: Any, **options: Any) -> Any:
        if any(value is not None for value in (*arguments, *options.values())):
            _report(label, sys._getframe(1), reported)
        return function(*arguments, **options)

    return seed


def _report(label: str, caller: FrameType, reported: set[str]) -> None:
    # A DataLoader seeds its workers from the main process's generator, and leaves that one as it is.
    if caller.f_globals.get("__name__", "").startswith("torch.utils.data."):
        return
    while _is_library(caller) and _SEEDING.search(caller.f_code.co_name) and caller.f_back is not None:
        label, caller = f"{caller.f_code.co_name} of {_package(caller)}", caller.f_back
    source = _package(caller) if _is_library(caller) else label
    if source in reported:
        return
    reported.add(source)
    if _is_library(caller):
        print(f"bflnode: {source} replaces the node's secret seed, so later draws are not secret", file=sys.stderr)
    else:
        warn(
            f"training calls {label}, which replaces the node's secret seed: if the recipe adds noise for "
            "privacy, remove that call, or other members can subtract the noise"
        )


def _is_library(frame: FrameType) -> bool:
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(frame.f_code.co_filename).parts)


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "a library")).partition(".")[0]


def _words(entropy: str, purpose: str) -> NDArray[np.uint32]:
    return np.frombuffer(hashlib.shake_256(f"{purpose} {entropy}".encode()).digest(4 * MT_WORDS), np.uint32)


def _fill_torch(torch: Any, entropy: str) -> None:
    seed = int.from_bytes(_words(entropy, "gpu")[:2].tobytes())
    torch.random.manual_seed(seed)  # GPU generators keep all 64 bits
    state = bytearray(torch.get_rng_state().tolist())
    words = np.frombuffer(state, np.uint64, MT_WORDS, TORCH_STATE_OFFSET)
    if words[0] != seed % 2**32:
        raise Failure(Fault.IMPORT, f"PyTorch {torch.__version__} cannot be seeded secretly: use another version.")
    words[:] = _words(entropy, "torch")
    torch.set_rng_state(torch.frombuffer(state, dtype=torch.uint8))
