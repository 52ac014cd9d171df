"""A model of a network for programs that use it: a torch module that knows its inputs and its classes.

Importing this imports torch. How its file is read is in `model_file`.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from itertools import chain
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import as_float
from bflnode.fl.data.text_flags import text_warnings
from bflnode.fl.encoders import load_encoder
from bflnode.fl.images.intensity import to_uint8
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import finite
from bflnode.fl.models.model_file import without_description
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.decision_rule import Threshold, predicted_labels
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key
from bflnode.fl.tensors.weights import parse

from .blocks import in_blocks, in_stream
from .given_inputs import array_tensor, is_text_table, looks_like_file
from .memory_images import as_batch, image_batch
from .model_base import ModelBase
from .preparation import is_recorded
from .raw_images import TransformedImages
from .torch_modes import as_array, prediction_mode, single_threaded_torch
from .unlabelled import takes_text
from .unlabelled_text import DEFAULT_COLUMN

_log = logging.getLogger(__name__)

_is_predicting: ContextVar[bool] = ContextVar("is_predicting", default=False)
"""Set while a prediction method calls `forward`, which must not prepare the samples again."""


@contextmanager
def _predicting() -> Iterator[None]:
    token = _is_predicting.set(True)
    try:
        yield
    finally:
        _is_predicting.reset(token)


class LoadedModel(ModelBase, nn.Module):
    """Gives logits (samples, classes) for images (samples, channels, height, width), or for rows that `read` encodes.

    For a numeric target it gives the predicted values (samples, 1), in the target's units.

    Attributes:
        classifier: the model as it was trained, for prepared inputs: imported images range from 0 to 1.
        input_shape: channels, height, width.
        class_names: in the task's order, which the logits of `forward` have; for a numeric target, only its name.
        id: what the network calls these weights, in hexadecimal.
        schema: what a table's columns mean to it; None for a model of images.
        preprocessing: the task's intensity range and frozen encoder. With an encoder, `classifier` is only the head,
            and `input_shape` is that of an embedding.
        class_rates: the class rates that the logits assume, with `values` and their `source`. `classifier` and
            `state_dict()` have them too, unless the head has no bias, or you replace those of a file without class
            counts. None if the model has learned the rates of its training data.
        origin: which of a site's models this is, with its round and task; empty for a model of the chain.
        column_mapping: the mapping of the site's dataset, which `read` applies; from a home or from `model export`.
        differential_privacy: the file's statement, which starts with "yes" or "no"; empty if it has none.
        unfinished: such as "round 2 of 8" if the task had not finished when the file was written; otherwise empty.
        text_column: the column of the training texts, which is read from tables by default; empty if unknown.
    """

    _logit_offsets: torch.Tensor | None = None

    def __init__(
        self,
        chosen: Architecture,
        weights: bytes,
        class_names: tuple[str, ...],
        identifier: str,
        schema: Schema | None = None,
        preprocessing: Preprocessing = NO_PREPROCESSING,
    ) -> None:
        """Make the module; raises `InvalidWeights` where the weights are not this architecture's."""
        super().__init__()
        self.classifier = chosen.load(weights)
        self.input_shape = chosen.input_shape
        self.class_names = class_names
        self.id = identifier
        self.schema = schema
        self.preprocessing = preprocessing
        self._encoder = None if preprocessing.encoder is None else load_encoder(preprocessing.encoder)
        tensors = parse(without_description(weights), chosen.table) if chosen._is_stepwise else None
        self._trees, self._gam = (tensors, None) if chosen.trees else (None, tensors)
        self.eval()

    def forward(self, inputs: Any) -> torch.Tensor:
        """Logits for the inputs that `predict` takes, in one batch.

        Images are uint8, or floats from 0 to 1. Wider integers are scaled by the task's intensity range. With an
        encoder, images may have any size. If the file records a transform, raw images pass through it, and floats
        count as transformed.

        Raises:
            ValueError: the model takes another kind or shape of input.
        """
        inputs = self._pixels(self._tensor(self._for_forward(inputs)))
        self._check_shape(inputs)
        logits: torch.Tensor = self.classifier(self._placed(inputs / 255 if inputs.dtype == torch.uint8 else inputs))
        return self._adjusted(logits)

    def apply_class_rates(self, rates: ClassRates, assumed: ClassRates) -> None:
        """Give logits for `rates`, with weights that assume other rates. `load_model` calls this."""
        self.class_rates = rates
        self._logit_offsets = torch.from_numpy(rates.logit_offsets(assumed))

    def predict(
        self, inputs: Any, *, threshold: float | None = None, positive: object = "", prepared: bool = False
    ) -> Any:
        """Each sample's label from `classes_` in a NumPy array, or its value of a numeric target in a tensor.

        Args:
            inputs: anything that `read` takes, or a prepared tensor such as the result of `read`.
                For a text model a string is a text, so a file needs a `Path`.
            threshold: predict the positive class from this probability on, instead of the most probable class.
            positive: the label or the name of that class; of two classes, by default `class_names[1]`.
            prepared: the inputs are ready for the model's `forward`. This silences the warning of a model whose
                training code changed its samples, and refuses raw images.

        Raises:
            ValueError: the inputs, the threshold or the class do not fit the model.
        """
        if len(self.class_names) > 1:
            return self.predict_labels(inputs, threshold=threshold, positive=positive, prepared=prepared)
        Threshold.of(threshold, str(positive or ""), self.class_names)  # refuses both
        return self._run(self._logits, inputs, prepared)[:, 0]

    def _task_outputs(self, inputs: Any, prepared: bool) -> Outputs:
        return finite(as_array(self._run(self._logits, inputs, prepared)))

    def prepared_outputs(self, inputs: NDArray[Any]) -> Outputs:
        """The outputs in the order of `class_names`, for an array that the reader has converted already."""
        with _predicting():
            return finite(as_array(self._logits(torch.from_numpy(inputs))))

    def read(self, file: Any, *, text: str = "", mapping: str = "") -> torch.Tensor:
        """Convert samples as training data is converted. Each row of a table gives one sample, in the same order.

        Open questions about a table, and values that the model does not see as written, are logged as warnings.

        Args:
            file: a DataFrame, records or a dict of columns; or the path of a table, an image, a folder of images, a
                .txt file of texts, or an .npz whose array `inputs` has samples; or a list of paths of images;
                or PIL images, the contents of image files, or arrays of images in either channel order.
            text: the column that a text model reads.
            mapping: TOML lines of a column mapping, which replace the mapping file beside a table.

        Raises:
            DatasetError: the model can't take that; the message says why.
        """
        file = list(file) if isinstance(file, Iterator) else file
        with prediction_mode():
            found = file if text or mapping else self._prepared(file, False)
            if isinstance(found, TransformedImages):
                return self._pixels(torch.from_numpy(found.stacked()))
            if found is not file and isinstance(found, np.ndarray | torch.Tensor):
                return self._as_read(found)
            return self._read_tensor(found, text, mapping)

    def _as_read(self, samples: Any) -> torch.Tensor:
        """Samples that `_prepared` has converted, as `read` returns them."""
        pixels = self._pixels(self._tensor(samples)).cpu()
        return pixels / 255 if pixels.dtype == torch.uint8 else pixels

    def _read_tensor(self, file: Any, text: str, mapping: str) -> torch.Tensor:
        """`read` by the rules for imported data."""
        with prediction_mode():
            if not (text or mapping) and (images := self._images(file)) is not None:
                pixels = self._pixels(array_tensor(images, self.input_shape, self.preprocessing)).cpu()
                return pixels / 255 if pixels.dtype == torch.uint8 else pixels.float()
            return torch.from_numpy(as_float(self._read(file, text, mapping)))

    def _run(self, function: Callable[[Any], torch.Tensor], inputs: Any, prepared: bool) -> torch.Tensor:
        """Prepare a caller's inputs, and apply a function to them, or to each block of transformed images."""
        with prediction_mode():
            inputs = self._prepared(inputs, prepared)
        with _predicting():
            if not isinstance(inputs, TransformedImages):
                return function(inputs)
            with prediction_mode():
                outputs: torch.Tensor = in_stream(lambda block: function(self._placed(block)), inputs)
            return outputs

    def _for_forward(self, inputs: Any) -> Any:
        """The inputs of a direct call, as one batch. A tensor is taken as it is, unless it holds uint8 pixels."""
        if _is_predicting.get() or (isinstance(inputs, torch.Tensor) and inputs.dtype != torch.uint8):
            return inputs
        found = self._prepared(inputs, False)
        return self._placed(torch.from_numpy(found.stacked())) if isinstance(found, TransformedImages) else found

    def _images(self, inputs: Any) -> NDArray[Any] | None:
        """Images in memory as one batch; None for other inputs, and for a model that takes no images."""
        if self.schema is not None or takes_text(self.preprocessing):
            return None
        first = inputs[0] if isinstance(inputs, list | tuple) and inputs else inputs
        if is_recorded(self._input_record) and isinstance(first, np.ndarray) and first.dtype.kind == "f":
            return as_batch(inputs, self.input_shape)
        return image_batch(inputs, self.input_shape, self.preprocessing.intensity, self._encoder)

    def _tensor(self, inputs: Any) -> torch.Tensor:
        """A tensor as it is; other inputs converted, on the model's device."""
        if isinstance(inputs, torch.Tensor):
            return inputs
        inputs = list(inputs) if isinstance(inputs, Iterator) else inputs
        if takes_text(self.preprocessing) and not (is_text_table(inputs) or self._is_text_row(inputs)):
            return self._texts(inputs)
        if (images := self._images(inputs)) is not None:
            inputs = images
        if self.schema is None and isinstance(inputs, np.ndarray) and inputs.dtype.kind in "biuf":
            found = array_tensor(inputs, self.input_shape, self.preprocessing)
        else:
            found = torch.from_numpy(self._read(inputs))
        return self._placed(found)

    def _placed(self, inputs: torch.Tensor) -> torch.Tensor:
        """Inputs on the model's device, and floats in its precision."""
        weights = (one for one in chain(self.parameters(), self.buffers()) if one.is_floating_point())
        first = next(weights, inputs)
        return inputs.to(first) if inputs.is_floating_point() else inputs.to(first.device)

    def _on_device(self, inputs: Any) -> Any:
        """A single tensor on the model's device. Of several inputs, some may belong on the CPU, as lengths do."""
        if not (isinstance(inputs, torch.Tensor) and inputs.is_cpu):
            return inputs
        return inputs.to(next(self.parameters(), inputs).device)

    def _logits(self, inputs: Any) -> torch.Tensor:
        """The logits from which all predictions are made."""
        with prediction_mode():
            tensor = self._tensor(inputs)
        if self._encoder is None or tensor.ndim != 4:
            self._check_shape(tensor)
        if tensor is inputs:
            self._warn_if_unscaled(tensor, "tensor")
        has_small_kernels = self._gam is not None or self._trees is not None
        with prediction_mode(), single_threaded_torch() if has_small_kernels else nullcontext():
            logits: torch.Tensor = in_blocks(self, tensor)
        return logits

    def _indices(self, inputs: Any, threshold: float | None, positive: object, prepared: bool) -> torch.Tensor:
        rule = self._threshold(threshold, positive)
        logits = self._run(self._logits, inputs, prepared)
        return torch.from_numpy(predicted_labels(finite(as_array(logits)), rule)).to(logits.device)

    def _adjusted(self, logits: torch.Tensor) -> torch.Tensor:
        return logits if self._logit_offsets is None else logits + self._logit_offsets.to(logits)

    def _pixels(self, inputs: torch.Tensor) -> torch.Tensor:
        if self._encoder is not None and tuple(inputs.shape[1:]) == self.input_shape:
            return inputs  # embeddings
        if takes_text(self.preprocessing):
            raise ValueError(self._advice())
        if (intensity := self.preprocessing.intensity) is not None and inputs.dtype != torch.uint8:
            if not inputs.is_floating_point():
                inputs = torch.from_numpy(to_uint8(inputs.numpy(force=True), intensity)).to(inputs.device)
            elif ((inputs < 0) | (inputs > 1)).any():
                raise ValueError(
                    "float images must range from 0 to 1: give values in the units of the task's intensity range as "
                    "an integer tensor, or `read` them from an .npz file"
                )
        if self._encoder is None or inputs.ndim != 4:
            return inputs
        embeddings = self._encoder.encode_images(inputs.numpy(force=True))
        return torch.from_numpy(embeddings).to(self.classifier.decision.weight)

    def _is_text_row(self, inputs: Any) -> bool:
        """Whether a pandas Series is a DataFrame's row, and not a column of texts. Warns if it can be either."""
        if not hasattr(inputs, "iloc"):
            return False
        columns = {name_key(name) for name in (DEFAULT_COLUMN, self.text_column) if name}
        if name_key(str(inputs.name)) in columns:
            return False
        names = {name_key(name) for name in inputs.index if isinstance(name, str)}
        if names and not names & columns:
            self._warn_once(
                "each value of this Series is classified as a text: if it is a DataFrame's row, give row[COLUMN], and "
                "otherwise list(series) avoids this warning"
            )
        return bool(names & columns)

    def _texts(self, inputs: Any) -> torch.Tensor:
        assert self._encoder is not None, "callers check that the model takes text"
        if not isinstance(inputs, Iterable):
            raise ValueError(self._advice())
        if isinstance(inputs, str) and looks_like_file(inputs):
            _log.warning("%r is classified as a text: to read that file, give pathlib.Path(%r)", inputs, inputs)
        texts = [inputs] if isinstance(inputs, str) else list(inputs)
        if not all(isinstance(text, str) for text in texts):
            raise ValueError('every text must be a string: replace missing values by ""')
        for warning in text_warnings(self._encoder.text_flags(texts)):
            _log.warning("%s", warning)
        return torch.from_numpy(self._encoder.encode_texts(texts)).to(self.classifier.decision.weight)
