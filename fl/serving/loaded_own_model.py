"""A user's own model with the interface of `LoadedModel`. Importing this imports torch."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

import torch

from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec
from bflnode.fl.models.frozen import require_same_frozen
from bflnode.fl.models.inference import finite
from bflnode.fl.models.own_batches import Arguments, call_model
from bflnode.fl.models.own_head import logits_of
from bflnode.fl.models.own_hooks import with_needed_gradients
from bflnode.fl.models.own_network import OwnNetwork, own_network, seeded, without_added_axes
from bflnode.fl.models.own_scores import as_logits, scores_in
from bflnode.fl.recipes.in_process import imported_recipe, running
from bflnode.fl.recipes.settings import resolve_settings
from bflnode.fl.scoring.decision_rule import Threshold, predicted_labels

from .loaded_model import LoadedModel
from .own_model import read_model_inputs


def imported_network(folder: Path, spec: RecipeSpec) -> OwnNetwork:
    """Build a task's model in this process, with the sites' seed; raises `RecipeError` for a folder of other code."""
    with seeded(0), imported_recipe(folder, spec.digest) as code:
        settings = resolve_settings(folder, spec.settings)
        with running(code):
            return own_network(code, settings, spec.architecture_id, spec.module)


class LoadedOwnModel(LoadedModel):
    """`classifier` is an instance of the recipe's class, with all its tensors."""

    def __init__(self, network: OwnNetwork, spec: ModuleSpec, weights: bytes, identifier: str) -> None:
        require_same_frozen(network.frozen, spec.frozen)
        super().__init__(network, weights, spec.predicted_classes, identifier)
        self.classifier = cast(Any, self.classifier).model
        self.input_shape = cast(Any, spec.input_shape)
        self._spec, self._form = spec, network.hooks.form
        self._has_loss = network.hooks.loss is not None

    def __call__(self, inputs: Any = None, *more: Any, **named: Any) -> Any:
        """Also with named arguments alone, as in `model(**batch)`."""
        return super().__call__(inputs, *more, **named)

    def forward(self, inputs: Any, *more: Any, **named: Any) -> torch.Tensor:
        """Logits, or the output of a model with its own loss, for the arguments of the user's `forward` or their dict.

        One uint8 tensor is divided by 255 where training did so.
        """
        if isinstance(inputs, str) or (isinstance(inputs, list) and all(isinstance(one, str) for one in inputs)):
            raise ValueError("this model takes a tensor: prepare the inputs as for training")
        if more or named:
            given = Arguments(() if inputs is None else (inputs, *more), named)
        elif isinstance(inputs, torch.Tensor):
            keeps_types = self._form.is_whole or self._form.collate is not None
            is_scaled = inputs.dtype == torch.uint8 and not (
                keeps_types and (self._spec.loads_data or not self.input_shape)
            )
            given = without_added_axes(inputs / 255 if is_scaled else inputs, self._spec.sample_shape)
        elif isinstance(inputs, Mapping | tuple | list):
            given = self._form.split(inputs if isinstance(inputs, Mapping) else [inputs])[0]
        else:
            raise ValueError("this model takes a tensor: prepare the inputs as for training")
        outputs: torch.Tensor = with_needed_gradients(self, lambda tree: call_model(self.classifier, tree), given)
        return self._adjusted(logits_of(outputs)) if self._spec.classes else outputs

    def predict(self, inputs: Any, *, threshold: float | None = None, positive: str = "") -> torch.Tensor:
        """`predict_classes`; but the outputs if the recipe defines `loss` or has no classes, and no rule is given."""
        if threshold is not None or positive or (self.class_names and not self._has_loss):
            return self.predict_classes(inputs, threshold=threshold, positive=positive)
        with torch.no_grad():
            return self.forward(inputs)

    def predict_classes(self, inputs: Any, *, threshold: float | None = None, positive: str = "") -> torch.Tensor:
        """Each sample's index into `class_names`, whatever the loss. Several inputs are a tuple or a dict."""
        if self._spec.classes:
            return super().predict(inputs, threshold=threshold, positive=positive)
        if not self.class_names:
            raise ValueError(
                "this model with its own loss has no classes: call `predict`, and leave out `threshold` and `positive`"
            )
        with torch.no_grad():
            scores = scores_in(self.forward(inputs))
        if scores is None or max(2, scores[0].numel()) != len(self.class_names):
            raise ValueError("the model's forward does not return its class scores: call `classifier` yourself")
        logits = as_logits(scores, are_probabilities=self._spec.has_probabilities)
        rule = Threshold.of(threshold, positive, self.class_names)
        return torch.from_numpy(predicted_labels(finite(logits.numpy(force=True)), rule)).to(scores.device)

    def read(self, file: str | Path, *, text: str = "") -> torch.Tensor:
        """Images for a model of imported images; otherwise only an .npz whose `inputs` are ready for the model."""
        if not text and (self._spec.loads_data or len(self._spec.input_shape) != 3):
            return torch.from_numpy(read_model_inputs(Path(file)).inputs)
        return super().read(file, text=text)
