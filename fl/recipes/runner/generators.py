"""Seeds the global random generators of Python, NumPy and PyTorch in a recipe's process."""

import hashlib
import random
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from pathlib import Path
from types import FrameType, ModuleType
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
    _torch.set(lambda torch: _fill_torch(torch, torch.manual_seed, entropy))


class _SeedGuard:
    """Keeps the global generators secret when training code seeds them.

    Each seed is hashed with the call's secret. So equal seeds still give equal draws within one call, as when an image
    and its mask get the same augmentation. Code can keep a wrapper after the call, so one guard serves the process.
    """

    def __init__(self) -> None:
        self._entropy: str | None = None
        self._reported: set[str] = set()
        self._is_waiting = False
        self._public_seeds: list[str] = []
        self._wrappers: dict[Callable[..., Any], Callable[..., Any]] = {}
        self._torch = AfterImport("torch")

    @contextmanager
    def guarding(self, entropy: str, *, may_split: bool = False) -> Iterator[None]:
        """Guard the enclosed training code. Without `entropy`, seeds apply as they are, and are only reported.

        With `may_split`, the code may draw its train/test split from its seed, as a Flower client does in every call.
        Seeds then hold until noise can follow: the first backward pass, or a library's Gaussian draw from NumPy.
        """
        self._entropy, self._reported, self._is_waiting, self._public_seeds = entropy, set(), may_split, []
        with ExitStack() as stack:
            stack.callback(setattr, self, "_entropy", None)
            stack.callback(self._torch.set, lambda _: None)
            self._wrap(stack, random.seed, partial(self._seed, "random.seed", _key_python))
            self._wrap(stack, np.random.seed, partial(self._seed, "numpy.random.seed", _key_numpy))
            self._torch.set(partial(self._wrap_torch, stack))
            if may_split:
                self._wrap(stack, np.random.normal, self._draw_normal)
            yield
        if self._public_seeds:
            warn(
                f"training calls {self._public_seeds[0]}, which replaces the node's secret seed: if the app adds noise "
                "for privacy, remove that call, or other members can subtract the noise"
            )

    def _wrap_torch(self, stack: ExitStack, torch: Any) -> None:
        key = partial(_key_torch, torch, torch.manual_seed)
        for function in dict.fromkeys((torch.manual_seed, torch.random.manual_seed)):  # torch._dynamo parts them
            self._wrap(stack, function, partial(self._seed, "torch.manual_seed", key))
        for function in (torch.cuda.manual_seed, torch.cuda.manual_seed_all):
            self._wrap(stack, function, self._seed_gpu)
        if self._is_waiting:
            self._wrap(stack, torch.autograd.backward, self._backward)

    def _wrap(self, stack: ExitStack, function: Callable[..., Any], handler: Callable[..., Any]) -> None:
        """Send a function's calls to a handler, in each module that has it, also by `from torch import manual_seed`."""

        @wraps(function)
        def guarded(*arguments: Any, **options: Any) -> Any:
            return (function if self._entropy is None else partial(handler, function))(*arguments, **options)

        wrapper, name = self._wrappers.setdefault(function, guarded), function.__name__
        for module in list(sys.modules.values()):
            # Any other access would load a lazy module.
            if (
                issubclass(type(module), ModuleType)
                and object.__getattribute__(module, "__dict__").get(name) is function
            ):
                stack.enter_context(patch.object(module, name, wrapper))

    def _seed(
        self, label: str, key: Callable[[str], None], function: Callable[..., Any], /, *arguments: Any, **options: Any
    ) -> Any:
        result = function(*arguments, **options)
        if self._entropy and not self._is_waiting:
            key(self._entropy)
        if any(value is not None for value in (*arguments, *options.values())):
            self._report(label, sys._getframe(2))
        return result

    def _seed_gpu(self, function: Callable[[int], None], seed: int) -> None:
        is_keyed = self._entropy and not self._is_waiting
        function(_gpu_seed(f"{self._entropy} {int(seed)}") if is_keyed else seed)

    def _backward(self, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        self._end_waiting()
        return function(*arguments, **options)

    def _draw_normal(self, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        if _is_library(sys._getframe(2)):  # the app's own draws may be synthetic data
            self._end_waiting()
        return function(*arguments, **options)

    def _end_waiting(self) -> None:
        if self._is_waiting and self._entropy:
            entropy, self._entropy = self._entropy, None
            seed_secretly(f"{entropy} resumed")
            self._entropy = entropy
        self._is_waiting, self._public_seeds = False, []

    def _report(self, label: str, caller: FrameType) -> None:
        """Warn of a seed. The user cannot remove one that a library sets by itself, as a `Trainer` does."""
        # A DataLoader seeds its workers from the main process's generator, and leaves that one as it is.
        if caller.f_globals.get("__name__", "").startswith("torch.utils.data."):
            return
        while _is_library(caller) and _SEEDING.search(caller.f_code.co_name) and caller.f_back is not None:
            label, caller = f"{caller.f_code.co_name} of {_package(caller)}", caller.f_back
        source = _package(caller) if _is_library(caller) else label
        if self._is_waiting:
            self._public_seeds.append(label)
        elif source not in self._reported:
            self._reported.add(source)
            if _is_library(caller):
                print(f"bflnode: the seed of {source} is mixed with the node's secret seed", file=sys.stderr)
            else:
                warn(
                    f"training calls {label}, but a node mixes that seed with its secret seed: for draws that must be "
                    "equal in all rounds or at all sites, use a generator of your own"
                )


guarded_seeds = _SeedGuard().guarding


def _key_python(entropy: str) -> None:
    """Replace the state that a seed has given with a hash of that state and the secret; likewise the next two."""
    words = _words(f"{entropy} {random.getrandbits(128)}", "python")
    random.setstate(random.Random(words.tobytes()).getstate())


def _key_numpy(entropy: str) -> None:
    words = _words(f"{entropy} {np.random.bytes(16).hex()}", "numpy")
    np.random.set_state(np.random.RandomState(words).get_state())


def _key_torch(torch: Any, manual_seed: Callable[[int], object], entropy: str) -> None:
    _fill_torch(torch, manual_seed, f"{entropy} {torch.initial_seed()}")


def _is_library(frame: FrameType) -> bool:
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(frame.f_code.co_filename).parts)


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "a library")).partition(".")[0]


def _words(entropy: str, purpose: str) -> NDArray[np.uint32]:
    return np.frombuffer(hashlib.shake_256(f"{purpose} {entropy}".encode()).digest(4 * MT_WORDS), np.uint32)


def _gpu_seed(entropy: str) -> int:
    return int.from_bytes(_words(entropy, "gpu")[:2].tobytes())


def _fill_torch(torch: Any, manual_seed: Callable[[int], object], entropy: str) -> None:
    seed = _gpu_seed(entropy)
    manual_seed(seed)  # GPU generators keep all 64 bits
    state = bytearray(torch.get_rng_state().tolist())
    words = np.frombuffer(state, np.uint64, MT_WORDS, TORCH_STATE_OFFSET)
    if words[0] != seed % 2**32:
        raise Failure(Fault.IMPORT, f"PyTorch {torch.__version__} cannot be seeded secretly: use another version.")
    words[:] = _words(entropy, "torch")
    torch.set_rng_state(torch.frombuffer(state, dtype=torch.uint8))
