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
from typing import Any, NamedTuple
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

_NUMPY_NOISE = ("normal", "standard_normal", "randn", "multivariate_normal", "laplace", "exponential", "gamma")
"""The distributions of the Gaussian and Laplace mechanisms. Uniform draws are not among them: they also split data."""

_NOISE_IS_SECRET = (
    "training sets a seed, but a node draws Gaussian and Laplace noise from its secret seed: for such draws that must "
    "be equal in all rounds or at all sites, use a generator of your own"
)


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


class _Generator(NamedTuple):
    """A global generator's functions. `key` replaces its state with a hash of that state and a secret."""

    get_state: Callable[[], Any]
    set_state: Callable[[Any], object]
    key: Callable[[str], None]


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
        self._noise_draws = 0
        self._torch, self._scipy = AfterImport("torch"), AfterImport("scipy.stats")

    @contextmanager
    def guarding(self, entropy: str, *, may_split: bool = False) -> Iterator[None]:
        """Guard the enclosed training code. Without `entropy`, seeds apply as they are, and are only reported.

        With `may_split`, the code may draw its train/test split from its seed, as a Flower client does in every call.
        Seeds then hold until the first backward pass, except for Gaussian and Laplace draws, which are always secret.
        """
        self._entropy, self._reported, self._is_waiting, self._public_seeds = entropy, set(), may_split, []
        self._noise_draws = 0
        with ExitStack() as stack:
            stack.callback(setattr, self, "_entropy", None)
            stack.callback(self._torch.set, lambda _: None)
            self._wrap(stack, random.seed, partial(self._seed, "random.seed", _key_python))
            self._wrap(stack, np.random.seed, partial(self._seed, "numpy.random.seed", _key_numpy))
            self._torch.set(partial(self._wrap_torch, stack))
            if may_split:
                self._wrap_noise(stack)
            yield
        if self._public_seeds:
            warn(
                f"training calls {self._public_seeds[0]}, so other members can repeat its uniform draws: if the app "
                "makes privacy noise from those, as in randomised response, remove that call"
            )

    def _wrap_noise(self, stack: ExitStack) -> None:
        from_numpy = partial(self._draw_noise, _Generator(np.random.get_state, np.random.set_state, _key_numpy))
        for name in _NUMPY_NOISE:
            self._wrap(stack, getattr(np.random, name), from_numpy)
        from_python = partial(self._draw_noise, _Generator(random.getstate, random.setstate, _key_python))
        for function in (random.gauss, random.normalvariate, random.expovariate):
            self._wrap(stack, function, from_python)
        stack.callback(self._scipy.set, lambda _: None)
        self._scipy.set(lambda stats: self._wrap_method(stack, stats.rv_continuous, "rvs", from_numpy))

    def _wrap_torch(self, stack: ExitStack, torch: Any) -> None:
        key = partial(_key_torch, torch, torch.manual_seed)
        for function in dict.fromkeys((torch.manual_seed, torch.random.manual_seed)):  # torch._dynamo parts them
            self._wrap(stack, function, partial(self._seed, "torch.manual_seed", key))
        for function in (torch.cuda.manual_seed, torch.cuda.manual_seed_all):
            self._wrap(stack, function, self._seed_gpu)
        if self._is_waiting:
            self._wrap(stack, torch.autograd.backward, self._backward)
            draw = partial(self._draw_noise, _Generator(torch.get_rng_state, torch.set_rng_state, key))
            for function in (torch.randn, torch.randn_like, torch.normal):
                self._wrap(stack, function, draw)
                if hasattr(torch.jit, "script"):  # up to PyTorch 2.15; TorchScript cannot compile a wrapper
                    torch.jit._builtins._register_builtin(self._wrappers[function], f"aten::{function.__name__}")
            self._wrap_method(stack, torch.Tensor, "normal_", draw)
            self._wrap_method(stack, torch.distributions.Laplace, "rsample", draw)

    def _wrapper(self, function: Callable[..., Any], handler: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def guarded(*arguments: Any, **options: Any) -> Any:
            return (function if self._entropy is None else partial(handler, function))(*arguments, **options)

        return self._wrappers.setdefault(function, guarded)

    def _wrap_method(self, stack: ExitStack, owner: type, name: str, handler: Callable[..., Any]) -> None:
        stack.enter_context(patch.object(owner, name, self._wrapper(getattr(owner, name), handler)))

    def _wrap(self, stack: ExitStack, function: Callable[..., Any], handler: Callable[..., Any]) -> None:
        """Send a function's calls to a handler, in each module that has it, also by `from torch import manual_seed`."""
        wrapper, name = self._wrapper(function, handler), function.__name__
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
        if self._is_waiting and _package(sys._getframe(2)) != "torch":  # torch.manual_seed calls this too
            self._public_seeds.append("torch.cuda.manual_seed")
        is_keyed = self._entropy and not self._is_waiting
        function(_gpu_seed(f"{self._entropy} {int(seed)}") if is_keyed else seed)

    def _backward(self, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        self._end_waiting()
        return function(*arguments, **options)

    def _draw_noise(
        self, generator: _Generator, function: Callable[..., Any], /, *arguments: Any, **options: Any
    ) -> Any:
        """Under a public seed, repeat the draw secretly. A later split continues from the public draw."""
        if not self._public_seeds or any(options.get(name) is not None for name in ("generator", "random_state")):
            return function(*arguments, **options)
        if _NOISE_IS_SECRET not in self._reported and not _is_library(sys._getframe(2)):
            self._reported.add(_NOISE_IS_SECRET)
            warn(_NOISE_IS_SECRET)
        result = function(*arguments, **options)
        if not self._entropy:
            return result
        self._noise_draws += 1
        public, entropy, self._entropy = generator.get_state(), self._entropy, None
        try:
            generator.key(f"{entropy} noise {self._noise_draws}")
            return function(*arguments, **options)
        finally:
            generator.set_state(public)
            self._entropy = entropy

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
    np.random.set_state(("MT19937", words, MT_WORDS, 0, 0.0))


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
