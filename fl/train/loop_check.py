"""The check before publication for a recipe with its own `train` and `evaluate`. This runs in the recipe's process."""

import dataclasses
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tensors.weights import Tensors

CHECK_SAMPLES = 64
"""The least number of samples. A trial also takes at least two of the task's batches."""


class LoopSite(Protocol):
    """A recipe with its own `train` and a torch module, and one site's data, during one call.

    Attributes:
        path: the dataset's file or folder.
        config: the argument of the recipe's functions.
    """

    path: Path | None
    config: Any

    @property
    def code(self) -> Any:
        """The imported recipe.py."""

    def model(self, tensors: Tensors) -> Any:
        """The recipe's module in evaluation mode on the device, with these and the site's local tensors."""

    def samples(self, split: str) -> Any:
        """The "train" or "test" samples, as the recipe's functions get them."""

    def train(self, tensors: Tensors, config: Any, limit: int) -> tuple[Mapping[str, NDArray[Any]], dict[str, float]]:
        """The tensors and metrics after `train` on at most `limit` samples; 0 for all."""

    def evaluate(self, tensors: Tensors, config: Any, limit: int) -> dict[str, float]:
        """The metrics of `evaluate`, likewise."""


def try_round(site: LoopSite, tensors: Tensors) -> tuple[dict[str, Any], Tensors]:
    """One round on a few samples. Code that fails or takes no step with so few gets all of them."""
    try:
        site.samples("train")
    except Exception:  # a requester's dataset need not be one that the recipe reads
        if not hasattr(site.code, "load_data"):
            raise
        return {}, {}
    used_fields: set[str] = set()
    config = _watched(site.config, used_fields)
    report: dict[str, Any] = {}
    with suppress(Exception):  # a loop may need all of its samples; the next call then reports any real failure
        report = _round(site, tensors, config, max(CHECK_SAMPLES, 2 * site.config.batch_size))
    if not report.get("has_changed"):
        try:
            report = _round(site, tensors, config, 0)
        except RuntimeError:
            _refuse_other_channels(site, tensors)
            raise
    return report | {"used_fields": sorted(used_fields)}, {}


def _refuse_other_channels(site: LoopSite, tensors: Tensors) -> None:
    """Name the remedy if the model itself fails on grey images and takes RGB ones, or the reverse."""
    import torch

    from bflnode.fl.models.own_failures import refuse_other_channels

    samples, model = site.samples("train"), site.model(tensors)
    try:
        images = getattr(samples, "dataset", samples)[0][0][None].to(site.config.device)
    except (TypeError, LookupError, AttributeError, NotImplementedError):  # the samples are no pairs of tensors
        return
    with torch.no_grad():
        try:
            model(images)
        except (RuntimeError, TypeError, ValueError):
            refuse_other_channels(model, images, has_head=False)


def _round(site: LoopSite, tensors: Tensors, config: Any, limit: int) -> dict[str, Any]:
    if hasattr(site.code, "evaluate"):  # a site evaluates the received model before it has ever trained
        site.evaluate(tensors, config, limit)
    result, training = site.train(tensors, config, limit)
    trained = {name: one.copy() for name, one in result.items()}  # they share the module's memory
    if diverged := [name for name, one in trained.items() if not np.isfinite(one).all()]:
        raise ValueError(f"after training, {diverged[0]} has a NaN or an infinity: try a lower learning rate")
    has_changed = any(not np.array_equal(one, tensors[name]) for name, one in trained.items() if one.dtype.kind == "f")
    report: dict[str, Any] = {"training": training, "has_changed": has_changed}
    if hasattr(site.code, "evaluate"):
        report["metrics"] = site.evaluate(trained, config, limit)
    return report


def _watched(config: Any, used_fields: set[str]) -> Any:
    """An equal dataclass that notes which of its fields are read."""
    values = {field.name: getattr(config, field.name) for field in dataclasses.fields(config)}

    def read(self: object, name: str) -> Any:
        used_fields.update(values.keys() if name == "__dict__" else values.keys() & {name})
        return object.__getattribute__(self, name)

    return type(type(config).__name__, (type(config),), {"__getattribute__": read})(**values)
