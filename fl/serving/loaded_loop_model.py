"""A module that a recipe has trained in its own loop, with the interface of `LoadedModel`. This imports torch."""

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.manifest import NO_PREPROCESSING, ModuleSpec, RecipeSpec
from bflnode.fl.models.frozen import FrozenMismatchError
from bflnode.fl.models.model_file import without_description
from bflnode.fl.models.own_network import seeded
from bflnode.fl.models.own_scores import as_logits, ends_in_probabilities, scores_in
from bflnode.fl.recipes.in_process import imported_recipe, running
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Failure, Fault, OwnedArrays
from bflnode.fl.recipes.runner.local_tensors import LOCAL_FILE, omitted_parameters
from bflnode.fl.recipes.runner.native import NativeRecipe
from bflnode.fl.recipes.settings import resolve_settings
from bflnode.fl.tensors.weights import parse

from .blocks import in_blocks
from .given_inputs import OWN_MODEL_ADVICE, is_path, shared_tensor
from .loaded_model import LoadedModel
from .loop_model import read_loop_inputs
from .own_inputs import prepare_own
from .preparation import takes_arrays
from .torch_modes import prediction_mode, recorded_graph, without_inference_tensors

_NO_PERSONAL_LAYERS = (
    "the recipe does not exchange all trainable parameters, so any personal layers are untrained in this file: for the "
    "predictions that a site scored, export a site's own model"
)


class LoadedLoopModel(LoadedModel):
    """Calls the recipe's module, which is `classifier`, with the given arguments, and returns its output.

    Attributes:
        may_have_local_tensors: whether the recipe exchanges only some tensors.
    """

    _is_own = True
    _has_probabilities = False

    def __init__(
        self,
        folder: Path,
        spec: RecipeSpec,
        weights: bytes,
        identifier: str,
        local_tensors: Mapping[str, NDArray[Any]] | None = None,
    ) -> None:
        """Build the module as the sites do, with any `local_tensors` of a site, such as personal layers.

        Raises:
            RecipeError: the folder has other code, or that fails.
            FrozenMismatchError: it builds another base model than the task's.
            InvalidWeights: the weights are not the task's tensors.
        """
        assert spec.loop is not None, "the task describes the module"
        nn.Module.__init__(self)
        tensors = {name: one.copy() for name, one in parse(without_description(weights), spec.table).items()}
        with seeded(0), imported_recipe(folder, spec.digest) as code, TemporaryDirectory(prefix="bflnode-") as state:
            config = Config(1, 1, 1, 0, 0, "cpu", Path(state), {}, settings=resolve_settings(folder, spec.settings))
            if local_tensors:
                np.savez(Path(state, LOCAL_FILE), **cast(Any, local_tensors))
            with torch.inference_mode(False), running(code, FrozenMismatchError):
                self.classifier = _loaded(NativeRecipe(code), spec.loop, tensors, config)
            self.may_have_local_tensors = hasattr(code, "get_weights")
        if not local_tensors and omitted_parameters(self.classifier, {one.name: one for one in spec.tensors}):
            self._file_warning = _NO_PERSONAL_LAYERS
        self.input_shape, self.class_names = cast(Any, spec.loop.input_shape), spec.loop.predicted_classes
        self.id, self.schema, self.preprocessing = identifier, None, NO_PREPROCESSING
        self._encoder = self._trees = None
        self._has_probabilities = spec.loop.has_probabilities
        self.eval()

    def forward(self, *inputs: Any, **named: Any) -> Any:
        """The output of the user's `forward`. Nothing is converted or scaled."""
        if self._file_warning:
            self._warn_once(self._file_warning)
        return self.classifier(*inputs, **named)

    def predict(
        self, inputs: Any, *, threshold: float | None = None, positive: object = "", prepared: bool = False
    ) -> Any:
        """`predict_labels` if the recipe names its classes, and otherwise the outputs."""
        if self.class_names or threshold is not None or positive:
            return self.predict_labels(inputs, threshold=threshold, positive=positive, prepared=prepared)
        with prediction_mode():
            return self._run(lambda samples: self._output(self._from_file(samples)), inputs, prepared)

    def predict_classes(
        self, inputs: Any, *, threshold: float | None = None, positive: str = "", prepared: bool = False
    ) -> torch.Tensor:
        """Each sample's index into `class_names`. Several inputs are a tuple or a dict."""
        self._require_classes()
        return self._indices(inputs, threshold, positive, prepared)

    def _prepared(self, inputs: Any, prepared: bool) -> Any:
        """An array becomes a tensor, unless the user's `forward` may itself take arrays."""
        found = prepare_own(self, inputs, prepared)
        is_numbers = isinstance(found, np.ndarray) and found.dtype.kind in "biuf"
        is_converted = is_numbers and (found is not inputs or takes_arrays(self._input_record))
        return self._placed(shared_tensor(found)) if is_converted else found

    def _as_read(self, samples: Any) -> torch.Tensor:
        return cast(torch.Tensor, samples).cpu()

    def _read_tensor(self, file: Any, text: str, mapping: str) -> torch.Tensor:
        """The array `inputs` of an .npz, which must be ready for the model."""
        if mapping and self.schema is not None:
            return super()._read_tensor(file, text, mapping)
        if text or mapping:
            raise ValueError("this model takes prepared arrays: leave out `text` and `mapping`")
        if not is_path(file):
            raise ValueError(OWN_MODEL_ADVICE)
        return torch.from_numpy(read_loop_inputs(Path(file)).inputs)

    def _require_classes(self) -> None:
        if not self.class_names:
            raise ValueError("the recipe names no CLASSES (`classes=` in a notebook): `predict` returns the outputs")

    def _from_file(self, inputs: Any) -> Any:
        """Only an .npz is read: the user's `forward` may itself take texts or paths."""
        is_file = is_path(inputs) and str(inputs).endswith(".npz")
        return self._placed(self._read_tensor(inputs, "", "")) if is_file else inputs

    def _logits(self, inputs: Any) -> torch.Tensor:
        """Only images are split into blocks: the first axis of other tensors may be time, or the nodes of a graph."""
        inputs = self._from_file(inputs)
        are_images = isinstance(inputs, torch.Tensor) and inputs.ndim == 4
        with prediction_mode():
            logits: torch.Tensor = in_blocks(self._score_logits, inputs) if are_images else self._score_logits(inputs)
        return logits

    def _score_logits(self, inputs: Any) -> torch.Tensor:
        with recorded_graph(self):  # the graph shows whether the scores are probabilities
            scores = scores_in(self._output(inputs))
        if scores is None or max(2, scores[0].numel()) != len(self.class_names):
            raise ValueError("the model's forward does not return a score for each class: call the model yourself")
        if self._has_probabilities:
            return as_logits(scores, are_probabilities=True)
        if scores.grad_fn is None and ((scores >= 0) & (scores <= 1)).all():
            self._warn_once(
                "the model's scores have no autograd graph, so they count as logits although they lie between 0 and 1: "
                "if they are probabilities, call the model yourself, or remove `no_grad` and `detach` from `forward`"
            )
        return as_logits(scores, are_probabilities=ends_in_probabilities(scores))

    def _output(self, inputs: Any) -> Any:
        inputs = self._on_device(without_inference_tensors(inputs))
        try:
            if isinstance(inputs, Mapping):
                return self(**inputs)
            return self(*inputs) if isinstance(inputs, tuple) else self(inputs)
        except (TypeError, AttributeError) as error:
            if not isinstance(inputs, torch.Tensor):
                error.add_note(
                    f"Your `forward` got this {type(inputs).__name__} unchanged: prepare it as for training."
                )
            raise


def _loaded(recipe: NativeRecipe, spec: ModuleSpec, tensors: OwnedArrays, config: Config) -> Any:
    recipe.task_module = asdict(spec)
    try:
        return recipe.loaded_model(tensors, config)
    except Failure as failure:
        if failure.fault is Fault.FROZEN:
            raise FrozenMismatchError(str(failure)) from None
        raise
