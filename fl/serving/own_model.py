"""Applies and exports an own model in its recipe's process, and so in its sandbox. This process needs no torch."""

import io
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.class_rates import EQUAL, ClassRates
from bflnode.fl.data.manifest import SEVERAL_INPUTS
from bflnode.fl.data.samples import DatasetError, as_float
from bflnode.fl.recipes.installation import RecipeConfig, RecipeError
from bflnode.fl.recipes.learner import RecipeLearner, defined_metrics
from bflnode.fl.recipes.own_model import class_counts, run_on_module
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.served_model_choice import Errors
from bflnode.fl.scoring.site_scores import Assessment
from bflnode.fl.tensors.bundles import bundled
from bflnode.fl.tensors.weights import Tensors, parse, serialize

from .preparation import SAVE_ADVICE, read_samples_as_given
from .unlabelled import ARRAY_SUFFIX, Unlabelled

STATE_DICT = "state-dict"
"""The export format with all tensors of the user's class."""

MAX_INPUT_VALUES = 2**22
"""Per request. This leaves room in the response for a segmentation with 64 classes."""


@dataclass(frozen=True, slots=True)
class RecipeRun:
    """An installed recipe, with the site's dataset if it has one."""

    learner: RecipeLearner
    config: RecipeConfig
    dataset: str
    path: Path | None

    def class_counts(self) -> tuple[int, ...]:
        """The training samples of each class; empty without a dataset, or for a model without classes."""
        module = self.learner.spec.module
        if self.path is None or module is None or not module.classes:
            return ()
        return class_counts(self.learner.installation, self.path, self.config)


@dataclass(frozen=True, slots=True)
class OwnModel:
    """Weights of an own model, with a label prior of `counts`, or else any `rates`. Methods raise `RecipeError`."""

    run: RecipeRun
    tensors: Tensors
    counts: tuple[int, ...] = ()
    rates: ClassRates | None = None
    smooths_rates: bool = False
    """Whether `counts` are smoothed, so that classes without samples stay possible."""

    @property
    def _prior(self) -> tuple[float, ...]:
        if self.counts and self.smooths_rates:
            return ClassRates.of_counts(self.counts).values
        return self.counts or (self.rates.values if self.rates and self.rates.source != EQUAL else ())

    def assess(self) -> Assessment:
        """Test the model on the dataset's test split."""
        counts = self.counts or self.run.class_counts()
        response, arrays = self._call("assess", self.tensors)
        try:
            metrics, units = defined_metrics(response), arrays.get("units")
            if not counts:
                losses = arrays["losses"].astype(np.float64)
                errors = Errors(losses) if len(losses) and np.isfinite(losses).all() else None
                is_uninformative = response.get("is_uninformative") is True
                samples = int(response["samples"])
                labels = arrays["binary_labels"].astype(np.int64) if "binary_labels" in arrays else None
                return Assessment(metrics, samples, errors, units, is_uninformative, binary_labels=labels)
            logits = np.nan_to_num(arrays["logits"], nan=0.0).astype(np.float64)
            found = Assessment.of_logits(logits, arrays["labels"].astype(np.int64), ClassRates.of_counts(counts), units)
        except (Failure, LookupError, TypeError, ValueError) as error:
            raise RecipeError("the model's test results are malformed: try it with `bflnode recipe check`") from error
        return replace(found, metrics=metrics | found.metrics)

    def outputs(self, inputs: NDArray[Any], *, as_classes: bool = False) -> NDArray[Any]:
        """The module's output for each sample; with `as_classes`, as one logit per class."""
        self.require_one_input()
        step, parts = max(1, MAX_INPUT_VALUES // inputs[0].size), []
        for start in range(0, len(inputs), step):
            batch = inputs[start : start + step]
            samples = {"inputs": batch if batch.dtype == np.int64 else as_float(batch)}
            sent = bundled({"model": self.tensors, "samples": samples})
            found = self._call("predict", sent, as_classes=as_classes)[1].get("outputs")
            if found is None or found.shape[:1] != batch.shape[:1]:
                raise RecipeError("the model does not return one output for each sample: use `bflnode.load_model`")
            parts.append(found)
        return np.concatenate(parts)

    def logits(self, inputs: NDArray[Any]) -> Outputs:
        """A classifier's outputs, made finite as for a built-in one."""
        found, module = self.outputs(inputs, as_classes=True), self.run.learner.spec.module
        if module is None or found.shape[1:] != (module.classes or module.scores,):
            raise RecipeError("the model does not return a logit for each class: try it with `bflnode recipe check`")
        return np.asarray(np.nan_to_num(found, nan=0.0), dtype=np.float64)

    def outputs_file(self, samples: Unlabelled, model: str, outputs: NDArray[Any] | None = None) -> bytes:
        """An .npz with the `outputs`, the names of their `samples`, and the `model`. Computes outputs not given."""
        file, outputs = io.BytesIO(), self.outputs(samples.inputs) if outputs is None else outputs
        np.savez(file, outputs=outputs, samples=list(map(str, samples.names)), model=model)
        return file.getvalue()

    def personalised_weights(self) -> bytes:
        """Canonical weights that include the label prior."""
        weights = serialize(self._call("personalise", self.tensors)[1] if self._prior else self.tensors)
        parse(weights, self.run.learner.spec.table)
        return weights

    def export(self, form: str, about: dict[str, Any]) -> bytes:
        """The file in the format `state-dict`, `torch` or `onnx`."""
        if form == STATE_DICT:
            from safetensors.numpy import save

            return save(dict(self._call("state_dict", self.tensors)[1]))
        self.require_one_input()
        if self.run.path is None and not about["input_shape"]:
            raise RecipeError("the recipe states no INPUT_SHAPE: export at a site with data, or as a state-dict")
        response, arrays = self._call("export", self.tensors, form=form, about=about)
        if "file" not in arrays or not isinstance(response.get("size_bytes"), int):
            raise RecipeError(f"the recipe returned no file: see {self.run.learner.installation.log}")
        return arrays["file"].tobytes()[: response["size_bytes"]]

    def require_one_input(self) -> None:
        """Refuse a model whose input is not one tensor."""
        if (module := self.run.learner.spec.module) is not None and module.has_several_inputs:
            raise RecipeError(SEVERAL_INPUTS)

    def _call(self, name: str, tensors: Tensors, **arguments: object) -> tuple[dict[str, Any], Tensors]:
        run, function = self.run, f"{__package__}.own_calls:{name}"
        installation = run.learner.installation
        # An export runs on the CPU, so a model's global `device` must not find a GPU.
        config = replace(run.config, device="cpu") if name == "export" else run.config
        return run_on_module(installation, function, config, run.path, tensors, counts=self._prior, **arguments)


def read_model_inputs(path: Path) -> Unlabelled:
    """The array `inputs` of an .npz, unscaled, for a model whose preprocessing only its recipe knows.

    Raises:
        DatasetError: the file has no such array.
    """
    if path.suffix.lower() != ARRAY_SUFFIX:
        raise DatasetError(f"bflnode does not know how to prepare {path} for this recipe's model: {SAVE_ADVICE}")
    inputs = read_samples_as_given(path)
    converted: NDArray[Any] = inputs if inputs.dtype == np.int64 else as_float(inputs)
    return Unlabelled("sample", range(len(inputs)), converted)
