"""A model of a network for programs that use it: a torch module that knows its inputs and its classes.

Importing this imports torch. How its file is read is in `model_file`.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import DatasetError, as_float
from bflnode.fl.data.text_flags import text_warnings
from bflnode.fl.encoders import load_encoder
from bflnode.fl.images.intensity import to_uint8
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.forest import importances
from bflnode.fl.models.inference import finite
from bflnode.fl.models.model_file import without_description
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.decision_rule import Threshold, predicted_labels
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.support.progress import silent
from bflnode.fl.tables.encoding import PRESENT
from bflnode.fl.tables.loading import read_rows
from bflnode.fl.tables.readers.in_memory import IN_MEMORY, memory_table
from bflnode.fl.tables.schemas.mapping import parse_answers
from bflnode.fl.tables.schemas.python_values import label_array, outcome_values, site_outcome_values
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key
from bflnode.fl.tensors.weights import Tensors, parse

from ._gam_terms import column_importances
from ._memory_images import as_batch, image_batch
from ._preparation import Consumer, is_recorded, prepare
from ._raw_images import TransformedImages
from ._torch_modes import as_array, prediction_mode
from .blocks import _in_stream, in_blocks
from .given_inputs import array_tensor, input_advice, is_path, is_text_table, looks_like_file, sample_warnings
from .unlabelled import Unlabelled, read_unlabelled, takes_text
from .unlabelled_text import DEFAULT_COLUMN, encode_text_column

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


class LoadedModel(nn.Module):
    """Gives logits (samples, classes) for images (samples, channels, height, width), or for rows that `read` encodes.

    For a numeric target it gives the predicted values (samples, 1), in the target's units.

    Attributes:
        classifier: the model as it was trained, for prepared inputs: imported images range from 0 to 1.
        input_shape: channels, height, width.
        class_names: in the order of the logits; for a numeric target, only its name.
        id: what the network calls these weights, in hexadecimal.
        schema: what a table's columns mean to it; None for a model of images.
        preprocessing: the task's intensity range and frozen encoder. With an encoder, `classifier` is only the head,
            and `input_shape` is that of an embedding.
        class_rates: the class rates that the logits assume, with `values` and their `source`. They are applied outside
            `classifier` and `state_dict()`. None if the model has learned the rates of its training data.
        origin: which of a site's models this is, with its round and task; empty for a model of the chain.
        column_mapping: the mapping of the site's dataset, which `read` applies; from a home or from `model export`.
        differential_privacy: the file's statement, which starts with "yes" or "no"; empty if it has none.
        unfinished: such as "round 2 of 8" if the task had not finished when the file was written; otherwise empty.
        text_column: the column of the training texts, which is read from tables by default; empty if unknown.
    """

    origin = ""
    differential_privacy = ""
    unfinished = ""
    text_column = ""
    column_mapping = b""
    class_rates: ClassRates | None = None
    _input_record: InputRecord | None = None
    _is_own = _lacks_site_schema = False
    _trees: Tensors | None = None
    _gam: Tensors | None = None
    _logit_offsets: torch.Tensor | None = None
    _file_warning = ""
    _warnings_given: frozenset[str] = frozenset()
    _last_input_warnings: tuple[str, ...] = ()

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

    @property
    def classes_(self) -> NDArray[Any]:
        """The labels in the order of `class_names`, as the outcome column has them: numbers, booleans or strings."""
        if len(self.class_names) < 2:
            raise AttributeError("only a classifier has classes")
        if self.schema is None:
            return label_array(self.class_names)
        return label_array(site_outcome_values(self.schema, self._outcome_codes()) or outcome_values(self.schema))

    def predict(
        self, inputs: Any, *, threshold: float | None = None, positive: str = "", prepared: bool = False
    ) -> torch.Tensor:
        """Each sample's index into `class_names`, or its value of a numeric target: (samples,).

        Args:
            inputs: anything that `read` takes, or a prepared tensor such as the result of `read`.
                For a text model a string is a text, so a file needs a `Path`.
            threshold: predict the positive class from this probability on, instead of the most probable class.
            positive: the name of that class; by default the second of two.
            prepared: the inputs are ready for the model's `forward`. This silences the warning of a model whose
                training code changed its samples, and refuses raw images.

        Raises:
            ValueError: the inputs, the threshold or the class do not fit the model.
        """
        if len(self.class_names) > 1:
            return self._indices(inputs, threshold, positive, prepared)
        Threshold.of(threshold, positive, self.class_names)  # refuses both
        return self._run(self._logits, inputs, prepared)[:, 0]

    def predict_labels(
        self, inputs: Any, *, threshold: float | None = None, positive: object = "", prepared: bool = False
    ) -> NDArray[Any]:
        """Each sample's label from `classes_`, like scikit-learn's `predict`. The arguments are those of `predict`."""
        self._require_classes()
        labels = self.classes_
        if self.schema and (codes := self._outcome_codes()) and not site_outcome_values(self.schema, codes):
            text = "the labels are the schema's (%s), because the column mapping does not have one code for each class"
            _log.warning(text, ", ".join(map(str, labels)))
        found: NDArray[Any] = labels[self._indices(inputs, threshold, positive, prepared).numpy(force=True)]
        return found

    def predict_proba(self, inputs: Any, *, prepared: bool = False) -> NDArray[np.float64]:
        """The probabilities (samples, classes) in the order of `classes_`, for the inputs that `predict` takes.

        That order is the task's. scikit-learn assumes sorted labels, which `bflnode.models.SklearnEstimator` has.
        """
        self._require_classes()
        if (labels := self.classes_.tolist()) != sorted(labels):
            self._warn_once(
                "the columns of predict_proba follow `classes_`, which is not sorted, but scikit-learn's metrics "
                "assume sorted labels: for those, use bflnode.models.SklearnEstimator(model)"
            )
        return np.exp(log_probabilities(self.outputs(inputs, prepared=prepared)))

    def outputs(self, inputs: Any, *, prepared: bool = False) -> Outputs:
        """The logits, or the values (samples, 1) of a numeric target, computed in blocks and without gradients."""
        return finite(as_array(self._run(self._logits, inputs, prepared)))

    def prepared_outputs(self, inputs: NDArray[Any]) -> Outputs:
        """`outputs` for an array that the reader has converted already."""
        with _predicting():
            return finite(as_array(self._logits(torch.from_numpy(inputs))))

    def feature_importance(self) -> dict[str, float]:
        """Each column's importance, from 0 to 1, the largest first.

        For boosted trees it is the column's part of the gain of all splits. For `gam` it is the importance of the
        column's curve, and half of that of each of its pairs.

        Raises:
            ValueError: the model has another architecture, or its file has no schema.
        """
        if self._gam is not None and self.schema is not None:
            return column_importances(self._gam, self.schema)
        if self._trees is None or self.schema is None:
            raise ValueError("feature importance needs a trees model or a gam model, written with `--described`")
        return {one.column: one.gain for one in importances(self._trees, [one.name for one in self.schema.columns])}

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

    @property
    def _takes_images(self) -> bool:
        """Whether image files are converted to `input_shape`, as imported images are."""
        return not self._is_own

    @property
    def _scales_bytes(self) -> bool:
        """Whether `forward` divides uint8 inputs by 255."""
        return not self._is_own

    def _prepared(self, inputs: Any, prepared: bool) -> Any:
        """The result of `prepare`. A table's schema, a text encoder and an intensity range leave it nothing to do."""
        if self.schema is not None or takes_text(self.preprocessing) or self.preprocessing.intensity is not None:
            return inputs
        return prepare(self._input_record, inputs, _consumer(self), prepared=prepared)

    def _run(self, function: Callable[[Any], torch.Tensor], inputs: Any, prepared: bool) -> torch.Tensor:
        """Prepare a caller's inputs, and apply a function to them, or to each block of transformed images."""
        with prediction_mode():
            inputs = self._prepared(inputs, prepared)
        with _predicting():
            if not isinstance(inputs, TransformedImages):
                return function(inputs)
            with prediction_mode():
                outputs: torch.Tensor = _in_stream(lambda block: function(self._placed(block)), inputs)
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

    def _read(self, source: Any, text: str = "", mapping: str = "") -> NDArray[Any]:
        """As `read`, but images stay uint8, in a quarter of the memory."""
        source = list(source) if isinstance(source, Iterator) else source
        is_list = isinstance(source, list | tuple) or getattr(source, "ndim", 0) == 1
        takes_images = self.schema is None and not takes_text(self.preprocessing)
        if takes_images and is_list and len(source) and all(map(is_path, source)):
            return np.concatenate([self._read(path, text, mapping) for path in source])
        samples = self._samples(source, text, mapping)
        lines = tuple(f"{source if is_path(source) else IN_MEMORY}: {one}" for one in sample_warnings(samples))
        if lines != self._last_input_warnings:  # `predict` and `predict_proba` often read the same table in turn
            for line in lines:
                _log.warning("%s", line)
        self._last_input_warnings = lines
        return samples.inputs

    def _samples(self, source: Any, text: str, mapping: str) -> Unlabelled:
        is_text_model = takes_text(self.preprocessing)
        if text and not is_text_model:
            raise DatasetError("this model has no text encoder: leave out `text`")
        if mapping and (self.schema is None or is_text_model):
            raise DatasetError("this model has no schema: leave out `mapping`")
        if is_path(source) and not mapping:
            return read_unlabelled(
                Path(source),
                self.input_shape,
                self.schema,
                self.column_mapping,
                preprocessing=self.preprocessing,
                text=text,
                trained_column=self.text_column,
                encoder=self._encoder,
            )
        table = Path(source) if is_path(source) else memory_table(source)
        if table is not None and self._encoder is not None and is_text_model:
            return Unlabelled.of_rows(*encode_text_column(table, text, self._encoder, silent, trained=self.text_column))
        if table is not None and self.schema is not None:
            return Unlabelled.of_rows(read_rows(table, self.schema, self.column_mapping, mapping=mapping))
        raise DatasetError(f"cannot read this {type(source).__name__}: {self._advice()}")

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
        if self.schema and tensor is inputs and (tensor.abs() > max(self.schema.clip, PRESENT)).any():
            _log.warning("the tensor is not scaled by the schema, so its predictions are wrong: %s", self._advice())
        with prediction_mode():
            logits: torch.Tensor = in_blocks(self, tensor)
        return logits

    def _indices(self, inputs: Any, threshold: float | None, positive: object, prepared: bool) -> torch.Tensor:
        if positive != "" and positive is not None and positive not in self.class_names:
            positive = dict(zip(self.classes_.tolist(), self.class_names, strict=True)).get(positive, str(positive))
        rule = Threshold.of(threshold, str(positive or ""), self.class_names)
        logits = self._run(self._logits, inputs, prepared)
        return torch.from_numpy(predicted_labels(finite(as_array(logits)), rule)).to(logits.device)

    def _warn_once(self, text: str) -> None:
        if text not in self._warnings_given:
            self._warnings_given |= {text}
            _log.warning("%s", text)

    def _require_classes(self) -> None:
        if len(self.class_names) < 2:
            raise ValueError("this model has no classes, and so no labels or probabilities: `predict` gives its values")

    def _outcome_codes(self) -> dict[str, str]:
        """The site's own codes for classes, by its column mapping."""
        assert self.schema is not None, "only tables have a column mapping"
        codes = parse_answers(self.column_mapping, Path("the model's column mapping")).value.get(self.schema.target, {})
        return {own: meant for own, meant in codes.items() if meant}

    def _check_shape(self, inputs: torch.Tensor) -> None:
        if inputs.ndim != 4 or tuple(inputs.shape[1:]) != self.input_shape:
            raise ValueError(f"inputs have the shape {tuple(inputs.shape)}, but {self._advice()}")

    def _advice(self) -> str:
        return input_advice(self.input_shape, self.schema, self.preprocessing)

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


def _consumer(model: LoadedModel) -> Consumer:
    return Consumer(
        warn=model._warn_once,
        shape=model.input_shape,
        is_own=model._is_own,
        reads_images=model._takes_images,
        scales_bytes=model._scales_bytes,
    )
