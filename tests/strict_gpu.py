"""A simulated GPU that knows where each tensor is: torch computes on the CPU, and a mark on the storage is the device.

As on CUDA, operands on two devices, `.numpy()` and a CPU generator are errors. It says nothing about kernels, drivers
or speed. It imports only torch, so a recipe can have a copy.
"""

import os
import weakref
from collections import Counter
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import torch
from torch.overrides import TorchFunctionMode

NAME = "Simulated GPU"

_PROPERTIES = {"device": torch.device("cuda", 0), "is_cuda": True, "is_cpu": False}
_DOWNLOADS = {"numpy", "item", "tolist", "equal", "__bool__", "__float__", "__int__"}
_MAY_MIX = {"copy_", "__set__", "_has_compatible_shallow_copy_type", "view_as", "expand_as"}
_TAKE_NO_CPU_SCALAR = {"stack", "hstack", "vstack"}
_MAY_HAVE_CPU_INDICES = {"__getitem__", "__setitem__", "_pack_padded_sequence"}


class StrictGpu(TorchFunctionMode):
    """Calls `on_use` before a tensor is created on the GPU or moved there.

    Attributes:
        counts: of `backward` passes, `uploads`, `pinned uploads`, `downloads` and `empty_cache`.
        free_bytes: what it reports as its free memory.
        peak_bytes: the most memory that uploaded tensors have held at once.
    """

    def __init__(self, on_use=lambda **_: None):
        super().__init__()
        self.counts, self.peak_bytes, self.free_bytes = Counter(), 0, 2**33
        self._on_use, self._uploaded = on_use, weakref.WeakSet()

    @property
    def held_bytes(self):
        return sum(storage.nbytes() for storage in self._uploaded)

    @contextmanager
    def installed(self):
        """Give this thread the GPU, unless `CUDA_VISIBLE_DEVICES` hides it."""
        autocast = torch.autocast.__init__
        replacements = {
            "cuda.is_available": _is_visible,
            "cuda.device_count": lambda: int(_is_visible()),
            "cuda.is_initialized": lambda: self.counts["uses"] > 0,
            "cuda.get_device_name": lambda *_: NAME,
            "cuda.empty_cache": lambda: self.counts.update(["empty_cache"]),
            "cuda.mem_get_info": lambda *_: (self.free_bytes, self.free_bytes),
            "cuda.manual_seed_all": lambda _: None,
            "cuda.is_current_stream_capturing": lambda: False,
            "backends.cudnn.is_acceptable": lambda _: False,  # these three lead to the real driver
            "accelerator.is_available": lambda: False,
            "accelerator.current_accelerator": lambda *_, **__: None,
            "autocast.__init__": lambda own, device_type, *more, **options: autocast(own, "cpu", *more, **options),
        }
        with ExitStack() as patches, self:
            for name, replacement in replacements.items():
                patches.enter_context(patch(f"torch.{name}", replacement))
            yield self

    def __torch_function__(self, function, types, args=(), kwargs=None):
        options, name = dict(kwargs or {}), getattr(function, "__name__", "")
        if name in ("device", "_parse_to") or any(isinstance(one, torch.fx.Proxy) for one in args):
            return function(*args, **options)
        if name == "__get__" and (field := getattr(function.__self__, "__name__", "")) in _PROPERTIES:
            return _PROPERTIES[field] if _on_gpu(args[0]) else function(*args)
        if name in ("to", "cuda", "cpu", "type_as"):
            return self._move(name, args[0], list(args[1:]), options)
        if name == "pin_memory":
            return _marked(args[0].clone(), "is_page_locked")
        return self._compute(name, function, args, options)

    def _compute(self, name, function, args, options):
        operands = list(_tensors([args, list(options.values())]))
        uses_gpu, device = any(map(_on_gpu, operands)), options.get("device")
        self.counts["downloads"] += uses_gpu and name in _DOWNLOADS
        if uses_gpu and name in ("numpy", "__array__"):
            if not options.get("force"):
                raise TypeError("can't convert cuda:0 device type tensor to numpy")
            return function(*args, **options).copy()
        may_mix = name in _MAY_MIX or (name in _MAY_HAVE_CPU_INDICES and _on_gpu(args[0]))
        on_cpu = [one for one in operands if not _on_gpu(one) and (one.dim() or name in _TAKE_NO_CPU_SCALAR)]
        if uses_gpu and not may_mix and on_cpu:
            raise RuntimeError(f"Expected all tensors to be on the same device, but {name} got cuda:0 and cpu")
        self.counts["backward"] += uses_gpu and name == "backward"
        makes_gpu = uses_gpu if device is None else _is_gpu(device)
        if makes_gpu and options.get("generator") is not None:
            raise RuntimeError("Expected a 'cuda' device type for generator but found 'cpu'")
        if _is_gpu(device):
            self._use(is_test=True)
            options["device"] = "cpu"
        result = function(*args, **options)
        if operands and makes_gpu != uses_gpu:
            result = result.clone()
        return _marked(result, "on_gpu") if makes_gpu and name != "copy_" else result

    def _move(self, name, tensor, targets, options):
        if name in ("cuda", "cpu"):
            targets, options = [name], {}
        if (device := options.pop("device", None)) is not None:
            targets.insert(0, device)
        was_on_gpu = goes_to_gpu = _on_gpu(tensor)
        if targets and isinstance(targets[0], torch.Tensor):
            goes_to_gpu = _on_gpu(targets[0])
        elif targets and isinstance(targets[0], str | torch.device) and (goes_to_gpu := _is_gpu(targets[0])):
            targets[0] = "cpu"
        result = tensor.to(*targets, **options)
        if goes_to_gpu != was_on_gpu:
            result = result.clone()
        self.counts["downloads"] += was_on_gpu and not goes_to_gpu
        if goes_to_gpu and not was_on_gpu:
            self._use(is_test=False)
            is_pinned = hasattr(tensor.untyped_storage(), "is_page_locked") and options.get("non_blocking")
            self.counts["pinned uploads" if is_pinned else "uploads"] += 1
            self._uploaded.add(result.untyped_storage())
            self.peak_bytes = max(self.peak_bytes, self.held_bytes)
        return _marked(result, "on_gpu") if goes_to_gpu else result

    def _use(self, *, is_test):
        if not _is_visible():
            raise RuntimeError("No CUDA GPUs are available")
        self.counts["uses"] += 1
        self._on_use(is_test=is_test)


def _is_visible():
    return os.environ.get("CUDA_VISIBLE_DEVICES") != ""


def _is_gpu(device):
    return isinstance(device, str | torch.device) and str(device).startswith("cuda")


def _on_gpu(tensor):
    has_storage = not torch.nn.parameter.is_lazy(tensor) and tensor.layout == torch.strided
    return has_storage and hasattr(tensor.untyped_storage(), "on_gpu")


def _tensors(value):
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, list | tuple):
        for one in value:
            yield from _tensors(one)


def _marked(value, mark):
    for tensor in _tensors(value):
        setattr(tensor.untyped_storage(), mark, True)
    return value
