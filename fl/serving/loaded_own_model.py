"""A user's own model with the interface of `LoadedModel`. Importing this imports torch."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast

import torch

from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec
from bflnode.fl.data.samples import numbered_classes
from bflnode.fl.models.frozen import require_same_frozen
from bflnode.fl.models.own_head import logits_of
from bflnode.fl.models.own_network import OwnNetwork, own_network, seeded
from bflnode.fl.recipes.in_process import imported_recipe, running
from bflnode.fl.recipes.settings import resolve_settings

from .loaded_model import LoadedModel
from .own_model import read_model_inputs


def imported_network(folder: Path, spec: RecipeSpec) -> OwnNetwork:
    """Build a task's model in this process, with the sites' seed; raises `RecipeError` for a folder of other code."""
    with seeded(0), imported_recipe(folder, spec.digest) as code:
        settings = resolve_settings(folder, spec.settings)
        with running(code):
            return own_network(code, settings, spec.architecture_id)


class LoadedOwnModel(LoadedModel):
    """`classifier` is an instance of the recipe's class, with all its tensors. With its own loss it has no classes."""

    def __init__(self, network: OwnNetwork, spec: ModuleSpec, weights: bytes, identifier: str) -> None:
        require_same_frozen(network.frozen, spec.frozen)
        super().__init__(network, weights, spec.class_names or numbered_classes(spec.classes), identifier)
        self.classifier = cast(Any, self.classifier).model
        self.input_shape = cast(Any, spec.input_shape)
        self._spec = spec

    def forward(self, inputs: torch.Tensor | str | Sequence[str]) -> torch.Tensor:
        """Logits, or the output of a model with its own loss. As in training, uint8 inputs are divided by 255."""
        if not isinstance(inputs, torch.Tensor):
            raise ValueError("this model takes a tensor: prepare the inputs as for training")
        outputs: torch.Tensor = self.classifier(inputs / 255 if inputs.dtype == torch.uint8 else inputs)
        return self._adjusted(logits_of(outputs)) if self.class_names else outputs

    def predict(
        self, inputs: torch.Tensor | str | Sequence[str], *, threshold: float | None = None, positive: str = ""
    ) -> torch.Tensor:
        """Each sample's index into `class_names`; without classes, the outputs."""
        if self.class_names:
            return super().predict(inputs, threshold=threshold, positive=positive)
        if threshold is not None or positive:
            raise ValueError("a model with its own loss has no classes: leave out `threshold` and `positive`")
        with torch.no_grad():
            return self.forward(inputs)

    def read(self, file: str | Path, *, text: str = "") -> torch.Tensor:
        """Images for a model of imported images; otherwise only an .npz whose `inputs` are ready for the model."""
        if not text and (self._spec.loads_data or len(self._spec.input_shape) != 3):
            return torch.from_numpy(read_model_inputs(Path(file)).inputs)
        return super().read(file, text=text)
