"""Retired names of `bflnode.fl.recipes.runner.native`, which imports this module when it is loaded."""

from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Arrays, warn
from bflnode.fl.recipes.runner.subsets import subset

if TYPE_CHECKING:
    from bflnode.fl.recipes.runner.native import NativeRecipe

PARTS_S, PARTS_FACTOR = 60.0, 3
"""The time limit that `part_losses` had on a node: seconds, or a multiple of the whole evaluation."""


def part_losses(self: "NativeRecipe", data: Path, config: Config, parts: int) -> Arrays:
    """After `evaluate`: the same model's `losses`, or else error rates, on disjoint parts of the test split."""
    from bflnode.fl.recipes.runner.native import metric_numbers

    if self.test_samples < parts:
        return {}
    losses = []
    try:
        with self._test_split(data, config) as samples:
            for first in range(parts):
                part = subset(samples, range(first, self.test_samples, parts))
                metrics = metric_numbers(self._code.evaluate(self._model.eval(), part, config))
                losses.append(metrics["loss"] if "loss" in metrics else 1 - metrics["accuracy"])
    except Exception as error:  # noqa: BLE001 - the recipe may raise anything
        warn(f"evaluate gives no loss or accuracy on parts of the test split ({error!r}): no models are compared")
        return {}
    return {"losses": np.array(losses, "<f4")}
