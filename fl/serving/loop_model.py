"""Applies and exports a module that a recipe trains in its own loop, in the recipe's process. This needs no torch."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import SEVERAL_INPUTS, ModuleSpec
from bflnode.fl.data.samples import read_npz
from bflnode.fl.loaders.datasets import PREDICTION_INPUTS
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.own_loop import assess_loop
from bflnode.fl.recipes.own_model import run_on_module
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.site_scores import Assessment
from bflnode.fl.tensors.weights import Tensors

from .own_model import OwnModel, read_model_inputs
from .unlabelled import Unlabelled


@dataclass(frozen=True, slots=True)
class LoopModel(OwnModel):
    """Weights without a label prior. Methods raise `RecipeError`."""

    is_personal: bool = False
    """Whether an export may contain the tensors that the site keeps for itself."""

    @property
    def _spec(self) -> ModuleSpec:
        spec = self.run.learner.spec.loop
        assert spec is not None, "the task describes the module"
        return spec

    def assess(self) -> Assessment:
        """The metrics of the recipe's `evaluate`."""
        run = self.run
        assert run.path is not None, "callers check the dataset"
        return assess_loop(run.learner, self.tensors, run.path, run.config, is_compared=False)

    def outputs(self, inputs: NDArray[Any], *, as_classes: bool = False) -> NDArray[Any]:
        """As for any own model, but uint8 inputs are not scaled."""
        if inputs.dtype != np.uint8:
            return OwnModel.outputs(self, inputs, as_classes=as_classes)
        return OwnModel.outputs(_WithBytes(self.run, self.tensors), inputs.astype(np.int64), as_classes=as_classes)

    def logits(self, inputs: NDArray[Any]) -> Outputs:
        """The outputs of a model whose recipe names its classes, made finite."""
        found = self.outputs(inputs, as_classes=True)
        if found.shape[1:] != (self._spec.scores,):
            raise RecipeError("the model does not return a score for each of its CLASSES: give -o FILE.npz")
        return np.asarray(np.nan_to_num(found, nan=0.0), dtype=np.float64)

    def require_one_input(self) -> None:
        """Refuse a model whose input is not one tensor."""
        if self._spec.has_several_inputs:
            raise RecipeError(SEVERAL_INPUTS)

    def _call(self, name: str, tensors: Tensors, **arguments: object) -> tuple[dict[str, Any], Tensors]:
        run, function = self.run, f"{__package__}.loop_calls:{name}"
        installation, config = run.learner.installation, run.config
        if name == "predict":
            arguments.setdefault("has_bytes", False)
            arguments["has_probabilities"] = self._spec.has_probabilities
        else:
            config = replace(config, device="cpu")
            if not self.is_personal:
                installation = replace(installation, state=str(Path(installation.state, "empty")))
        return run_on_module(installation, function, config, run.path, tensors, **arguments)


class _WithBytes(LoopModel):
    """Its inputs were uint8, which a request cannot hold."""

    __slots__ = ()

    def _call(self, name: str, tensors: Tensors, **arguments: object) -> tuple[dict[str, Any], Tensors]:
        return LoopModel._call(self, name, tensors, has_bytes=True, **arguments)


def read_loop_inputs(path: Path) -> Unlabelled:
    """`read_model_inputs`, but uint8 stays uint8, as it does for an own loop's training; raises `DatasetError`."""
    samples, stored = read_model_inputs(path), read_npz(path, (PREDICTION_INPUTS,))[PREDICTION_INPUTS]
    return replace(samples, inputs=stored) if stored.dtype == np.uint8 else samples
