"""A loaded model of a table in an installation without torch. It predicts with the functions that a node uses."""

from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import as_float
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.gam import GAM
from bflnode.fl.models.model_file import without_description
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.decision_rule import Threshold
from bflnode.fl.sums.table_outputs import OUTPUTS
from bflnode.fl.support.dependencies import is_installed, missing_package
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse

from .given_inputs import array_samples, require_finite
from .model_base import ModelBase


def runs_without_torch(network: Architecture, preprocessing: Preprocessing, record: InputRecord | None) -> bool:
    """Whether a built-in model can be a `TableModel`. A linear model may also take images, or an encoder's output."""
    has_steps = preprocessing.encoder or preprocessing.intensity or (record and record.transform)
    return network.name in OUTPUTS and network.input_shape[:2] == (1, 1) and not has_steps


class TableModel(ModelBase):
    """A linear, `gam` or trees model of a table, which `load_model` returns if torch is missing or fails to import.

    It has the metadata and the prediction methods of `LoadedModel`, and takes and returns NumPy arrays in place of
    tensors. It computes in float64, so its outputs differ from the module's by the rounding of float32.
    """

    def __init__(
        self,
        chosen: Architecture,
        weights: bytes,
        class_names: tuple[str, ...],
        identifier: str,
        schema: Schema | None = None,
        preprocessing: Preprocessing = NO_PREPROCESSING,
    ) -> None:
        """Raises `InvalidWeights` if the weights are not this architecture's."""
        self.input_shape, self.class_names, self.id = chosen.input_shape, class_names, identifier
        self.schema, self.preprocessing, self._encoder = schema, preprocessing, None
        self._function, self._tensors = OUTPUTS[chosen.name], parse(without_description(weights), chosen.table)
        self._trees = self._tensors if chosen.trees else None
        self._gam = self._tensors if chosen.name == GAM else None
        self._logit_offsets = np.zeros(chosen.classes, np.float32)

    def __call__(self, inputs: Any) -> Outputs:
        """The outputs in the order of `class_names`, as from `LoadedModel.forward`."""
        return self._task_outputs(inputs, False)

    def _missing_attribute(self, name: str) -> Any:
        if hasattr(type(self), name):  # a property has raised an `AttributeError`, which has its own reason
            return object.__getattribute__(self, name)
        needed = "a torch that can be imported" if is_installed("torch") else missing_package("torch")
        raise AttributeError(
            f"a TableModel has no attribute {name!r}. To load the model as a torch module, with `classifier`, `to` and "
            f"`state_dict`, bflnode needs {needed}"
        )

    if not TYPE_CHECKING:  # a type checker would accept any attribute
        __getattr__ = _missing_attribute

    def apply_class_rates(self, rates: ClassRates, assumed: ClassRates) -> None:
        """Give logits for `rates`, with weights that assume other rates. `load_model` calls this."""
        self.class_rates, self._logit_offsets = rates, rates.logit_offsets(assumed)

    def predict(
        self, inputs: Any, *, threshold: float | None = None, positive: object = "", prepared: bool = False
    ) -> NDArray[Any]:
        """Each row's label from `classes_`, or its value of a numeric target. See `LoadedModel.predict`."""
        if len(self.class_names) > 1:
            return self.predict_labels(inputs, threshold=threshold, positive=positive, prepared=prepared)
        Threshold.of(threshold, str(positive or ""), self.class_names)  # refuses both
        return self.outputs(inputs, prepared=prepared)[:, 0]

    def _task_outputs(self, inputs: Any, prepared: bool) -> Outputs:
        return self.prepared_outputs(self._encoded(self._prepared(inputs, prepared)))

    def prepared_outputs(self, inputs: NDArray[Any]) -> Outputs:
        """The outputs in the order of `class_names`, for an array that the reader has converted already."""
        self._check_shape(inputs)
        return self._function(self._tensors, inputs) + self._logit_offsets

    def read(self, file: Any, *, text: str = "", mapping: str = "") -> NDArray[np.float32]:
        """A table's encoded rows (rows, 1, 1, inputs). See `LoadedModel.read`."""
        found = file if text or mapping else self._prepared(file, False)
        is_converted = found is not file and isinstance(found, np.ndarray)
        return as_float(self._encoded(found) if is_converted else self._read(found, text, mapping))

    def _encoded(self, inputs: Any) -> NDArray[Any]:
        """With a schema, an array counts as encoded only if it has the four axes that `read` gives it."""
        is_numbers = isinstance(inputs, np.ndarray) and inputs.dtype.kind in "biuf"
        if not is_numbers or (self.schema is not None and inputs.ndim != 4):
            return self._read(inputs)
        samples = array_samples(inputs, self.input_shape, self.preprocessing)
        require_finite(samples)
        self._warn_if_unscaled(samples, "array")
        return samples
