"""Finds the tensors that training changes but a recipe does not exchange, and keeps them in the site's state folder.

They are part of the site's model: personal layers, or the batch statistics of a frozen backbone. Without them, a
restarted node, `model eval` and an experiment would each score another model than the one that was trained.

Frozen parameters that are not exchanged are the base model, which must start equal at all sites.
"""

import gc
import io
import sys
import zipfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import numpy as np
from numpy.typing import NDArray

from .adapter import exchanged
from .apps import name_list, replace_file
from .channel import Arrays, Failure, Fault, alert, warn

if TYPE_CHECKING or __name__.startswith("bflnode."):
    from bflnode.fl.tensors import sketch
else:
    from . import sketch  # the copy in a recipe's process

LOCAL_FILE = "bflnode-local.npz"

MAX_WATCHED_OPTIMISERS = 8
"""In one round. Meta-learning makes one for each of many copies of the model, which must not all stay in memory."""


class LocalTensors:
    """The local tensors of one site's model, which is a `torch.nn.Module` or a dict of arrays."""

    def __init__(self, model: Any, weights: Mapping[str, Any], state: Path) -> None:
        """Note a newly built model's values; `weights` are its exchanged tensors."""
        self._model, self._file = model, state / LOCAL_FILE
        tensors = _tensors(model)
        shared = {id(tensors[name]) for name in weights if name in tensors}  # includes tied tensors
        self._exchanged = {name for name, one in tensors.items() if id(one) in shared}
        self._built = {name: checksum(one) for name, one in self._others().items()}

    def restore(self) -> None:
        """Give the model the values that `keep` has saved, if any."""
        if not self._file.exists():
            return
        tensors = _tensors(self._model)
        try:
            with self._file.open("rb") as file, np.load(file) as saved:
                for name in saved:
                    if hasattr(like := tensors.get(name), "detach"):
                        values = sys.modules["torch"].from_numpy(saved[name]).to(like)
                        if not values.equal(tensors[name]):  # otherwise it keeps any memory that it shares
                            tensors[name].data = values
                    elif isinstance(self._model, dict):
                        self._model[name] = saved[name]
        except (ValueError, EOFError, zipfile.BadZipFile) as error:
            remedy = "delete it, and the site's local tensors start anew"
            raise Failure(Fault.MODEL, f"{self._file} is damaged: {remedy}.") from error

    def keep(self, trained: Arrays) -> None:
        """Save and report the changed tensors that are not among the trained, exchanged ones."""
        changed = {name: _array(one) for name, one in self._others().items() if checksum(one) != self._built.get(name)}
        if not changed:
            self._file.unlink(missing_ok=True)
            return
        renamed = [one for name, one in trained.items() if name not in self._exchanged]
        if names := self._unexchanged(changed, renamed):
            if not renamed:  # only the first are shown; trainable ones may otherwise be packed into a sent tensor
                tensors = _tensors(self._model)
                names.sort(key=lambda name: not getattr(tensors[name], "requires_grad", False))
            alert(
                f"training changes tensors that are not exchanged: {name_list(names)}. Each site keeps its own, and "
                "its metrics use them, but the task's model file lacks them, and may score far worse: "
                "unless they are personal, return them "
                "from get_weights, or call eval() on frozen layers in train"
            )
        is_finite = all(np.isfinite(one).all() for one in trained.values())
        if is_finite and not any(np.isnan(one).any() for one in changed.values()):  # divergence costs only one round
            replace_file(self._file, _npz(changed))

    def _others(self) -> dict[str, Any]:
        return {name: one for name, one in _tensors(self._model).items() if name not in self._exchanged}

    def _unexchanged(self, changed: Arrays, renamed: list[NDArray[Any]]) -> list[str]:
        """The changed tensors that `get_weights` does not return under another name, or packed into another shape."""
        if not renamed:
            return list(changed)
        sent = [(checksum(one), one.size) for one in renamed]
        own = {name: checksum(one) for name, one in exchanged(changed).items()}
        sent_values, known = dict(sent), {*own.values(), *self._built.values()}
        names = [name for name in changed if own[name] not in sent_values]
        packed_size = sum(size for value, size in sent if value not in known)
        return names if sum(changed[name].size for name in names) > packed_size else []


def warn_of_omitted_parameters(module: Any, weights: Mapping[str, Any]) -> None:
    """Name the trainable parameters that are not among `weights`, unless other names there may stand for them."""
    if names := omitted_parameters(module, weights):
        warn(
            f"get_weights omits trainable parameters: {name_list(names)}. Each site keeps its own, and the task's "
            "model file lacks them: unless they are personal, return them too, or freeze them"
        )


def omitted_parameters(module: Any, weights: Mapping[str, Any]) -> list[str]:
    """The trainable parameters that the weights lack; none if the weights are not of this module."""
    state = module.state_dict(keep_vars=True)
    if not weights.keys() <= state.keys():
        return []
    sent = {id(state[name]) for name in weights}
    return [name for name, one in module.named_parameters() if one.requires_grad and id(one) not in sent]


@contextmanager
def warn_of_outside_parameters(module: Any) -> Iterator[None]:
    """Name the parameters that the enclosed code optimises besides the module's, such as a loss's class centres."""
    from torch.optim.optimizer import register_optimizer_step_post_hook

    torch, outside = sys.modules["torch"], dict[int, Any]()
    optimisers: WeakSet[Any] = WeakSet()
    watched = 0

    def note(optimiser: Any, *_: object) -> None:
        nonlocal watched
        if watched < MAX_WATCHED_OPTIMISERS and optimiser not in optimisers:
            optimisers.add(optimiser)
            watched, own = watched + 1, set(map(id, module.parameters()))
            for one in (one for group in optimiser.param_groups for one in group["params"]):
                if isinstance(one, torch.nn.Parameter) and one.requires_grad and id(one) not in own:
                    outside[id(one)] = one

    with register_optimizer_step_post_hook(note):
        yield
    # A loop may train a copy, or float32 master weights, and write the result back.
    unsent = [one for one in outside.values() if not any(_is_copy(own, one) for own in module.parameters())]
    if unsent:
        alert(
            f"training changes parameters outside the model: {name_list(_parameter_names(unsent))}. They stay at each "
            "site, and are neither averaged nor saved: to share them, make them part of the module that build_model "
            "returns"
        )


def _is_copy(own: Any, other: Any) -> bool:
    is_comparable = is_dense(own) and is_dense(other) and own.shape == other.shape
    return is_comparable and bool(own.detach().equal(other.detach().to(own)))


def _parameter_names(parameters: Sequence[Any]) -> list[str]:
    """A parameter does not know its module, so all live ones are searched."""
    base = sys.modules["torch"].nn.Module
    gc.unfreeze()  # or the search would miss a module that the recipe made when it was imported
    names = {
        id(one): f"{type(module).__name__}.{name}"
        for module in gc.get_objects()
        if issubclass(type(module), base)
        for name, one in vars(module).get("_parameters", {}).items()
    }
    return [names.get(id(one), f"one of shape {tuple(one.shape)}") for one in parameters]


def base_fingerprint(model: Any, weights: Mapping[str, Any]) -> tuple[int, ...]:
    """The fingerprint of `base_parameters`; empty if there are none."""
    return sketch.fingerprint(base_parameters(model, weights).items())


def base_parameters(model: Any, weights: Mapping[str, Any]) -> dict[str, Any]:
    """A module's frozen parameters that are not among `weights`.

    Buffers and trainable parameters may differ between sites. Quantised parameters are left out, because devices round
    them differently: the embeddings and norms beside them identify a base model too.
    """
    state = model.state_dict(keep_vars=True)
    sent = [*weights.values(), *(state[name] for name in weights if name in state)]
    places = {(one.data_ptr(), one.numel()) for one in sent if hasattr(one, "data_ptr") and is_dense(one)}
    frozen = ((name, one) for name, one in model.named_parameters() if not one.requires_grad and is_dense(one))
    return {name: one for name, one in frozen if (one.data_ptr(), one.numel()) not in places}


def is_same_base(built: Sequence[int], expected: Sequence[int]) -> bool:
    """Whether two results of `base_fingerprint` agree up to float32's rounding."""
    return sketch.is_same_fingerprint(built, expected)


def require_same_base(built: Sequence[int], expected: Sequence[int], rounded_tensors: int = 0) -> None:
    """Raise `Failure` unless `sketch.is_same_fingerprint`."""
    if not sketch.is_same_fingerprint(built, expected, rounded_tensors):
        raise Failure(Fault.FROZEN, sketch.OTHER_FROZEN_WEIGHTS)


def require_same_precision(built: Sequence[int], expected: Sequence[int]) -> None:
    """Raise `Failure` unless `is_same_base`. A node with a rounded base would dispute other nodes' correct results."""
    if not is_same_base(built, expected):
        raise Failure(
            Fault.FROZEN,
            "The frozen weights differ slightly from the requester's, as in another dtype. That suits training, but "
            "all nodes must get the same prototypes and validation losses: load the base model in the requester's "
            "dtype.",
        )


def is_dense(value: Any) -> bool:
    """Whether a value is an ordinary array or tensor of real numbers, as opposed to a sparse or quantised one."""
    if isinstance(value, np.ndarray | np.generic):
        return value.dtype.kind in "biuf"
    torch = sys.modules.get("torch")
    if torch is None or type(value) not in (torch.Tensor, torch.nn.Parameter):
        return False
    is_special = value.is_quantized or value.is_meta or value.is_nested or value.is_complex()
    return value.layout == torch.strided and not is_special


def size_in_memory(model: Any) -> int:
    """The bytes of all tensors of a module or a dict, whether they are exchanged or not; 0 for another model."""
    values = list(model.values()) if isinstance(model, dict) else []
    if "torch" in sys.modules and isinstance(model, sys.modules["torch"].nn.Module):
        values = [*model.state_dict(keep_vars=True).values(), *model.buffers()]
    # A quantised layer has its weights in a tuple. Tied tensors count once.
    tensors = {id(one): one for value in values for one in (value if isinstance(value, tuple) else (value,))}
    return sum(map(_tensor_bytes, tensors.values()))


def _tensor_bytes(value: Any) -> int:
    if hasattr(value, "element_size"):
        with suppress(RuntimeError, ValueError):  # a lazy layer that has never run has no size
            return int(value.numel() * value.element_size())
    return value.nbytes if isinstance(value, np.ndarray) else 0


def checksum(value: Any) -> int:
    """The CRC-32 of a dense array or tensor, which shows a change without keeping a copy."""
    crc = 0
    for part in value.detach().flatten().split(sketch.CHUNK_VALUES) if hasattr(value, "detach") else [value]:
        crc = zlib.crc32(np.ascontiguousarray(_array(part)).reshape(-1).view(np.uint8).data, crc)
    return crc


def _array(value: Any) -> NDArray[Any]:
    if not hasattr(value, "detach"):
        return np.asarray(value)
    tensor = value.detach().cpu()
    is_short = tensor.is_floating_point() and tensor.element_size() < 4  # NumPy has no bfloat16
    return np.asarray((tensor.float() if is_short else tensor).numpy())


def _tensors(model: Any) -> dict[str, Any]:
    if "torch" in sys.modules and isinstance(model, sys.modules["torch"].nn.Module):
        model = model.state_dict(keep_vars=True)
    if not isinstance(model, dict):
        return {}
    return {name: one for name, one in model.items() if isinstance(name, str) and is_dense(one)}


def _npz(arrays: Mapping[str, Any]) -> bytes:
    content = io.BytesIO()
    np.savez(content, **arrays)
    return content.getvalue()
