"""The interface of all kinds of recipe, and the conversion of their values to those that bflnode exchanges."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

import numpy as np

from .channel import MAX_ARRAY_BYTES, Arrays, Failure, Fault, OwnedArrays, warn
from .generators import seed_fixed, seed_secretly

_TRAINABLE = "{n: p for n, p in model.named_parameters() if p.requires_grad}"

_TRAINABLE_AND_BUFFERS = (
    "{n: t for n, t in model.state_dict(keep_vars=True).items() "
    'if getattr(t, "requires_grad", 0) or n in dict(model.named_buffers()) and t.isfinite().all()}'
)


@dataclass(frozen=True)
class Config:
    """The `config` argument of a recipe's `train` and `evaluate`; docs/reference/recipes.md has its fields."""

    round: int
    epochs: int
    batch_size: int
    learning_rate: float
    seed: int
    device: str
    state: Path
    node_config: dict[str, Any]
    entropy: str = field(default="", repr=False)
    rounds: int = 0
    is_published: bool = False
    settings: dict[str, Any] = field(default_factory=dict)
    is_pooled: bool = False


class Adapter(Protocol):
    """A loaded recipe."""

    test_samples: int
    """The number of samples in the last call of `evaluate`; 0 if it is not known."""

    def describe(self, data: Path | None, config: Config) -> tuple[Arrays, list[str]]:
        """The initial tensors, and the names of those that are not learned."""

    def declare(self, data: Path | None, config: Config) -> dict[str, Any]:
        """The fields of `fl.recipes.declaration.Declaration`, except the notes, which go to `warn`."""

    def evaluates(self, data: Path, config: Config) -> bool:
        """Whether the recipe evaluates in this round."""

    def count(self, data: Path, config: Config) -> int:
        """The number of training samples."""

    def train(self, tensors: OwnedArrays, data: Path, config: Config) -> tuple[Arrays, dict[str, float]]:
        """The trained tensors and the metrics of training."""

    def evaluate(self, tensors: OwnedArrays, data: Path, config: Config) -> dict[str, float]:
        """The metrics on the test split."""


def seed_all(seed: int) -> None:
    """Seed the global generators of Python, NumPy and PyTorch reproducibly."""
    seed_fixed(seed)


def seed_call(config: Config) -> None:
    """Seed the global generators for training or evaluation: from the call's secret, or else from its seed."""
    if config.entropy:
        seed_secretly(config.entropy)
    else:
        seed_fixed(config.seed)


def exchanged(weights: Mapping[str, Any]) -> Arrays:
    """Tensors or arrays of any real type and device, as float32 and int64 arrays that may share their memory."""
    arrays = {}
    for name, value in weights.items():
        if hasattr(value, "detach"):
            tensor = value.detach().cpu()
            array = (tensor.float() if tensor.is_floating_point() else tensor).numpy()
        else:
            array = np.asarray(value)
        if array.dtype.kind not in "biuf":
            raise Failure(Fault.TENSORS, f"Tensor {name} is {array.dtype}: only real numbers can be exchanged.")
        arrays[name] = array.astype("<f4" if array.dtype.kind == "f" else "<i8", copy=False)
    return arrays


def placeholders(weights: Mapping[str, Any]) -> Arrays:
    """Arrays with the types and shapes that `exchanged` would return, without converting or copying the weights."""
    arrays = {}
    for name, value in weights.items():
        like: Any = value if hasattr(value, "detach") else np.asarray(value)
        zero = like.new_zeros(()) if hasattr(like, "detach") else np.zeros((), like.dtype)
        arrays[name] = np.broadcast_to(exchanged({name: zero})[name], like.shape)
    return arrays


def check_exchange(module: Any, weights: Mapping[str, Any]) -> None:
    """Warn of a torch module's exchanged tensors that are frozen or get rounded; raises `Failure` above the size limit.

    It copies no tensor, since a base model may not fit into memory twice.
    """
    arrays = placeholders(weights)
    advice = _frozen_advice(module, arrays)
    if (size_bytes := sum(one.nbytes for one in arrays.values())) > MAX_ARRAY_BYTES:
        advice = advice or "define get_weights(model), which returns fewer tensors by name"
        size = f"{size_bytes / 2**20:,.0f} MiB in float32, and the limit is {MAX_ARRAY_BYTES >> 20:,} MiB"
        raise Failure(Fault.TOO_LARGE, f"The exchanged tensors have {size}: {advice}.")
    if advice:
        warn(advice)
    if any(str(getattr(one, "dtype", "")).endswith("float64") for one in weights.values()):
        warn(
            "the model has float64 tensors. Your loop computes in float64, but they are rounded to float32 (about 7 "
            "digits) after each round, and model files have float32"
        )


def _frozen_advice(module: Any, arrays: Arrays) -> str:
    """The share of frozen parameters, and code that omits them; empty if none or all of the parameters are frozen."""
    parameters = dict(module.named_parameters())
    frozen = sum(arrays[name].size for name, one in parameters.items() if name in arrays and not one.requires_grad)
    if not frozen or not any(one.requires_grad for one in parameters.values()):
        return ""
    total = sum(one.size for one in arrays.values())
    selection = _TRAINABLE if arrays.keys() <= parameters.keys() else _TRAINABLE_AND_BUFFERS
    return (
        f"frozen parameters are {frozen:,} of the {total:,} values ({100 * frozen / total:.1f} %) that each site sends "
        f"per round. If training never changes them, add `get_weights=lambda model: {selection}` to recipe.py or to "
        "net.train(...)"
    )
