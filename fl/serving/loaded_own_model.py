"""A user's own model with the interface of `LoadedModel`. Importing this imports torch."""

import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, cast

import numpy as np
import torch
from numpy.typing import NDArray

from bflnode.fl.data.class_rates import EQUAL, ClassRates
from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.frozen import frozen_tensors, require_same_frozen
from bflnode.fl.models.own_batches import Arguments, call_model
from bflnode.fl.models.own_head import logits_of
from bflnode.fl.models.own_hooks import with_needed_gradients
from bflnode.fl.models.own_network import OwnNetwork, own_network, seeded, without_added_axes
from bflnode.fl.models.own_scores import as_logits, scores_in
from bflnode.fl.recipes._pickling import picklable
from bflnode.fl.recipes.in_process import imported_recipe, running
from bflnode.fl.recipes.settings import resolve_settings
from bflnode.fl.tables.readers.formats import is_table

from .blocks import in_blocks
from .given_inputs import OWN_MODEL_ADVICE, is_path, shared_tensor
from .loaded_model import LoadedModel
from .own_inputs import prepare_own
from .own_model import read_model_inputs
from .raw_images import with_added_axes
from .torch_modes import prediction_mode, without_inference_tensors

_log = logging.getLogger(__name__)


def imported_network(folder: Path, spec: RecipeSpec) -> OwnNetwork:
    """Build a task's model in this process, with the sites' seed; raises `RecipeError` for a folder of other code."""
    with torch.inference_mode(False), seeded(0), imported_recipe(folder, spec.digest) as code:
        settings = resolve_settings(folder, spec.settings)
        with running(code):
            return replace(own_network(code, settings, spec.architecture_id, spec.module), is_single_use=True)


def _warn_of_missing_rates(*_: object) -> None:
    _log.warning(
        "The state_dict lacks this model's class rates, because its head has no bias to hold them: add the logarithms "
        "of `model.class_rates.values` to its logits, or predict with the loaded model."
    )


class LoadedOwnModel(LoadedModel):
    """`classifier` is an instance of the recipe's class, with all its tensors."""

    _is_own = True

    def __init__(self, network: OwnNetwork, spec: ModuleSpec, weights: bytes, identifier: str) -> None:
        require_same_frozen(network.frozen, spec.frozen, len(frozen_tensors(network.template, network.names)))
        with torch.inference_mode(False):  # the user's `forward` may call autograd
            super().__init__(network, weights, spec.predicted_classes, identifier)
        self.classifier = cast(Any, self.classifier).model
        self.input_shape = cast(Any, spec.input_shape)
        self._spec, self._form = spec, replace(network.hooks.form, collate=picklable(network.hooks.form.collate))
        self._has_loss = network.hooks.loss is not None

    def apply_class_rates(self, rates: ClassRates, assumed: ClassRates) -> None:
        """Also makes `classifier.state_dict()` warn if the head cannot hold the rates."""
        super().apply_class_rates(rates, assumed)
        if len(self._spec.head) == 1 and assumed.source == EQUAL and rates.values != assumed.values:
            self.classifier.register_state_dict_pre_hook(_warn_of_missing_rates)  # type: ignore[no-untyped-call]

    def __call__(self, inputs: Any = None, *more: Any, **named: Any) -> Any:
        """Also with named arguments alone, as in `model(**batch)`."""
        return super().__call__(inputs, *more, **named)

    def forward(self, inputs: Any, *more: Any, **named: Any) -> torch.Tensor:
        """Logits, or the output of a model with its own loss, for the arguments of the user's `forward` or their dict.

        One uint8 tensor passes through a recorded transform, or is divided by 255 where training did so.
        """
        if isinstance(inputs, torch.Tensor) and self._scales_bytes and not (more or named):
            inputs = self._for_forward(inputs)
            inputs = self._placed(shared_tensor(inputs)) if isinstance(inputs, np.ndarray) else inputs
        if isinstance(inputs, str) or (isinstance(inputs, list) and all(isinstance(one, str) for one in inputs)):
            raise ValueError(OWN_MODEL_ADVICE)
        if more or named:
            given = Arguments(() if inputs is None else (inputs, *more), named)
        elif isinstance(inputs, torch.Tensor):
            is_scaled = inputs.dtype == torch.uint8 and self._scales_bytes
            given = without_added_axes(self._as_stored(inputs / 255 if is_scaled else inputs), self._spec.sample_shape)
        elif isinstance(inputs, Mapping | tuple | list):
            given = self._form.split(inputs if isinstance(inputs, Mapping) else [inputs])[0]
        else:
            raise ValueError(OWN_MODEL_ADVICE)
        outputs: torch.Tensor = with_needed_gradients(self, lambda tree: call_model(self.classifier, tree), given)
        return self._adjusted(logits_of(outputs)) if self._spec.classes else outputs

    def predict(
        self, inputs: Any, *, threshold: float | None = None, positive: object = "", prepared: bool = False
    ) -> Any:
        """`predict_labels`; but the outputs if the recipe defines `loss` or has no classes, and no rule is given."""
        if threshold is not None or positive or (self.class_names and not self._has_loss):
            return self.predict_labels(inputs, threshold=threshold, positive=positive, prepared=prepared)
        return self._run(partial(self._apply_to, self.forward), inputs, prepared)

    def predict_classes(
        self, inputs: Any, *, threshold: float | None = None, positive: str = "", prepared: bool = False
    ) -> torch.Tensor:
        """Each sample's index into `class_names`, whatever the loss. Several inputs are a tuple or a dict."""
        self._require_classes()
        return self._indices(inputs, threshold, positive, prepared)

    def _require_classes(self) -> None:
        if not self.class_names:
            raise ValueError(
                "this model with its own loss has no classes: call `predict`, and leave out `threshold` and `positive`"
            )
        super()._require_classes()

    def _read_tensor(self, file: Any, text: str, mapping: str) -> torch.Tensor:
        if self._takes_images or text or mapping:
            return super()._read_tensor(file, text, mapping)
        return torch.from_numpy(self._read(file))

    def _as_read(self, samples: Any) -> torch.Tensor:
        found = shared_tensor(samples) if isinstance(samples, np.ndarray) else samples.cpu()
        return found / 255 if found.dtype == torch.uint8 and self._scales_bytes else found

    def _prepared(self, inputs: Any, prepared: bool) -> Any:
        return prepare_own(self, inputs, prepared)

    @property
    def _scales_bytes(self) -> bool:
        keeps_types = self._form.is_whole or self._form.collate is not None
        return not (keeps_types and (self._spec.loads_data or not self.input_shape))

    @property
    def _takes_images(self) -> bool:
        return not self._spec.loads_data and len(self._spec.input_shape) == 3

    def _read(self, source: Any, text: str = "", mapping: str = "") -> NDArray[Any]:
        if is_path(source) and not (self._takes_images or text or mapping):
            return read_model_inputs(Path(source)).inputs
        if is_path(source) and is_table(Path(source)) and self.schema is None:
            raise DatasetError(f"{source} is a table, but {OWN_MODEL_ADVICE}")
        return super()._read(source, text, mapping)

    def _images(self, inputs: Any) -> NDArray[Any] | None:
        """A batch with the model's channels first is not resized: the user's `forward` may take any size."""
        if not self._takes_images:
            return None
        if isinstance(inputs, np.ndarray) and inputs.ndim == 4 and inputs.shape[1] == self.input_shape[0]:
            return inputs
        return super()._images(inputs)

    def _as_stored(self, inputs: Any) -> Any:
        """A batch with the axes that training has added for the model, such as the channel of grey images."""
        takes_stored = self._spec.input_shape and not (self._spec.sample_shape or self._form.collate)
        is_batch = isinstance(inputs, np.ndarray | torch.Tensor) and inputs.ndim > 1
        return with_added_axes(inputs, self._spec.input_shape) if takes_stored and is_batch else inputs

    def _stacked(self, inputs: Any) -> Any:
        """A list of single samples as one batch. Any other list holds the arguments of the user's `forward`."""
        shape = self._spec.input_shape
        if not isinstance(inputs, list) or not shape or self._form.collate or self._spec.has_several_inputs:
            return inputs
        are_alike = all(isinstance(one, np.ndarray) and one.shape == inputs[0].shape for one in inputs)
        fits = are_alike and with_added_axes(inputs[0][None], shape).shape[1:] == shape
        return np.stack(inputs) if fits else inputs

    def _advice(self) -> str:
        return OWN_MODEL_ADVICE

    def _logits(self, inputs: Any) -> torch.Tensor:
        return self._apply_to(self if self._spec.classes else self._score_logits, inputs)

    def _score_logits(self, inputs: Any) -> torch.Tensor:
        scores = scores_in(self.forward(inputs))
        if scores is None or max(2, scores[0].numel()) != len(self.class_names):
            raise ValueError("the model's forward does not return its class scores: call `classifier` yourself")
        return as_logits(scores, are_probabilities=self._spec.has_probabilities)

    def _apply_to(self, function: Callable[[Any], torch.Tensor], inputs: Any) -> torch.Tensor:
        """Read files and convert arrays. Only a tensor of samples in their known shape is split into blocks."""
        is_list = isinstance(inputs, list) and bool(inputs)
        if is_path(inputs) or (is_list and self._takes_images and all(map(is_path, inputs))):
            inputs = self._read(inputs)
        elif is_list and self._spec.input_shape and not self._form.collate and isinstance(inputs[0], Mapping):
            raise ValueError(OWN_MODEL_ADVICE)
        elif (images := self._images(inputs)) is not None:
            inputs = images
        inputs = self._as_stored(self._stacked(inputs) if is_list else inputs)
        if isinstance(inputs, np.ndarray) and inputs.dtype.kind in "biuf":
            is_float = self._takes_images and bool(self._spec.sample_shape) and inputs.dtype != np.uint8
            inputs = self._placed(shared_tensor(inputs.astype(np.float32, copy=False) if is_float else inputs))
        shapes = filter(None, (self._spec.input_shape, self._spec.sample_shape))
        has_samples = isinstance(inputs, torch.Tensor) and (inputs.ndim == 4 or inputs.shape[1:] in shapes)

        def apply(block: Any) -> torch.Tensor:
            return function(self._on_device(without_inference_tensors(block)))

        with prediction_mode():
            outputs: torch.Tensor = in_blocks(apply, inputs) if has_samples else apply(inputs)
        return outputs
