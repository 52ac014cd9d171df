"""Seeds the global random generators of Python, NumPy and PyTorch in a recipe's process."""

import hashlib
import importlib.util
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib.machinery import ModuleSpec
from typing import Any
from unittest.mock import patch

import numpy as np
from numpy.typing import NDArray

from .channel import Failure, Fault, warn

MT_WORDS = 624
"""The state of a Mersenne Twister, which all three libraries use on the CPU, in 32-bit words."""

TORCH_STATE_OFFSET = 24
"""Bytes before these words in `torch.get_rng_state()`, which stores each as 64 bits."""


class _TorchSeeder:
    """Seeds PyTorch, also if the recipe imports it only inside a function: its own seed has 32 bits."""

    def __init__(self) -> None:
        self._seed: Callable[[Any], object] = lambda _: None

    def set(self, seed: Callable[[Any], object]) -> None:
        self._seed = seed
        if "torch" in sys.modules:
            seed(sys.modules["torch"])
        elif self not in sys.meta_path:
            sys.meta_path.insert(0, self)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name != "torch":
            return None
        with patch.object(sys, "meta_path", [finder for finder in sys.meta_path if finder is not self]):
            spec = importlib.util.find_spec(name)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_seed(module: Any) -> None:
                execute(module)
                if module.__name__ == name:
                    self._seed(module)

            vars(spec.loader)["exec_module"] = execute_and_seed
        return spec


_torch = _TorchSeeder()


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
    """Warn if the enclosed training code gives a global generator its own seed, which discards the secret one."""
    functions = {"random.seed": (random, "seed"), "numpy.random.seed": (np.random, "seed")}
    if "torch" in sys.modules:
        functions["torch.manual_seed"] = (sys.modules["torch"], "manual_seed")
    with ExitStack() as stack:
        for label, (module, name) in functions.items():
            stack.enter_context(patch.object(module, name, _warning_of(label, getattr(module, name))))
        yield


def _warning_of(label: str, function: Callable[..., Any]) -> Callable[..., Any]:
    def seed(*arguments: Any, **options: Any) -> Any:
        # A DataLoader seeds its workers from the main process's generator, and leaves that one as it is.
        caller = sys._getframe(1).f_globals.get("__name__", "")
        if not caller.startswith("torch.utils.data.") and any(
            value is not None for value in (*arguments, *options.values())
        ):
            warn(
                f"training calls {label}, which replaces the node's secret seed: if the recipe adds noise for "
                "privacy, remove that call, or other members can subtract the noise"
            )
        return function(*arguments, **options)

    return seed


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
