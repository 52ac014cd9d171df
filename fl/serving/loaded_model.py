"""A model of a network for programs that use it: a torch module that knows its inputs and its classes.

Importing this imports torch. How its file is read is in `model_file`.
"""

import logging
from collections.abc import Sequence
from itertools import islice
from pathlib import Path

import torch
from torch import nn

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import as_float
from bflnode.fl.data.text_flags import text_warnings
from bflnode.fl.encoders import load_encoder
from bflnode.fl.images.intensity import to_uint8
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.forest import importances
from bflnode.fl.models.inference import finite
from bflnode.fl.models.model_file import without_description
from bflnode.fl.scoring.decision_rule import Threshold, predicted_labels
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse

from .unlabelled import read_unlabelled, takes_text

_log = logging.getLogger(__name__)

_LOGGED_ROWS = 10
"""Rows whose notes `read` logs one by one."""


class LoadedModel(nn.Module):
    """Gives logits (samples, classes) for images (samples, channels, height, width), or for rows that `read` encodes.

    For a numeric target it gives the predicted values (samples, 1), in the target's units.

    Attributes:
        classifier: the model as it was trained, for inputs from 0 to 1.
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
    """

    origin = ""
    column_mapping = b""
    class_rates: ClassRates | None = None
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
        self._trees = parse(without_description(weights), chosen.table) if chosen.trees else None
        self.eval()

    def forward(self, inputs: torch.Tensor | str | Sequence[str]) -> torch.Tensor:
        """Logits for the result of `read`, for texts, or for images.

        Images are uint8, or floats from 0 to 1. Wider integers are scaled by the task's intensity range. With an
        encoder, images may have any size.

        Raises:
            ValueError: the model takes another kind or shape of input.
        """
        inputs = self._pixels(inputs) if isinstance(inputs, torch.Tensor) else self._texts(inputs)
        if inputs.ndim != 4 or tuple(inputs.shape[1:]) != self.input_shape:
            wanted = "channels, height, width" if self._encoder else ", ".join(map(str, self.input_shape))
            raise ValueError(f"inputs have the shape {tuple(inputs.shape)}, this model takes (samples, {wanted})")
        logits: torch.Tensor = self.classifier(inputs / 255 if inputs.dtype == torch.uint8 else inputs)
        return self._adjusted(logits)

    def apply_class_rates(self, rates: ClassRates, assumed: ClassRates) -> None:
        """Give logits for `rates`, with weights that assume other rates. `load_model` calls this."""
        self.class_rates = rates
        self._logit_offsets = torch.from_numpy(rates.logit_offsets(assumed))

    def predict(
        self, inputs: torch.Tensor | str | Sequence[str], *, threshold: float | None = None, positive: str = ""
    ) -> torch.Tensor:
        """Each sample's index into `class_names`, or its value of a numeric target: (samples,).

        Args:
            inputs: as for `forward`.
            threshold: predict the positive class from this probability on, instead of the most probable class.
            positive: the name of that class; by default the second of two.

        Raises:
            ValueError: the inputs, the threshold or the class do not fit the model.
        """
        rule = Threshold.of(threshold, positive, self.class_names)
        with torch.no_grad():
            outputs: torch.Tensor = self(inputs)
        if len(self.class_names) == 1:
            return outputs[:, 0]
        return torch.from_numpy(predicted_labels(finite(outputs.numpy(force=True)), rule)).to(outputs.device)

    def feature_importance(self) -> dict[str, float]:
        """For boosted trees, each column's part of the gain of all splits, the largest first.

        Raises:
            ValueError: the model has another architecture, or its file has no schema.
        """
        if self._trees is None or self.schema is None:
            raise ValueError("feature importance needs a trees model from a file that was written with `--described`")
        return {one.column: one.gain for one in importances(self._trees, [one.name for one in self.schema.columns])}

    def read(self, file: str | Path, *, text: str = "") -> torch.Tensor:
        """The inputs in an image of any size, a folder of images, a table, or an .npz whose array `inputs` has samples.

        They are converted as training data is. A text model reads the column `text` of a table, or the lines of a .txt
        file. Open questions about a table, and values that the model does not see as written, are logged as warnings.

        Raises:
            DatasetError: the model can't take that; the message says why.
        """
        samples = read_unlabelled(
            Path(file),
            self.input_shape,
            self.schema,
            self.column_mapping,
            preprocessing=self.preprocessing,
            text=text,
            encoder=self._encoder,
        )
        for warning in samples.warnings:
            _log.warning("%s: %s", file, warning)
        if samples.rows is not None:
            notes = (f"row {row + 1}: {'; '.join(found)}" for row, found in sorted(samples.rows.notes.items()))
            for line in (*samples.rows.remarks, *islice(notes, _LOGGED_ROWS)):
                _log.warning("%s: %s", file, line)
            if (more := len(samples.rows.notes) - _LOGGED_ROWS) > 0:
                _log.warning("%s: %d more rows have notes, which `bflnode model predict` lists", file, more)
        return torch.from_numpy(as_float(samples.inputs))

    def _adjusted(self, logits: torch.Tensor) -> torch.Tensor:
        return logits if self._logit_offsets is None else logits + self._logit_offsets.to(logits)

    def _pixels(self, inputs: torch.Tensor) -> torch.Tensor:
        if self._encoder is not None and tuple(inputs.shape[1:]) == self.input_shape:
            return inputs  # embeddings
        if takes_text(self.preprocessing):
            raise ValueError("this model classifies text: give a string or a list of strings")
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

    def _texts(self, inputs: str | Sequence[str]) -> torch.Tensor:
        if self._encoder is None or not takes_text(self.preprocessing):
            raise ValueError("this model has no text encoder: give a tensor, such as the result of `read(file)`")
        texts = [inputs] if isinstance(inputs, str) else list(inputs)
        if not all(isinstance(text, str) for text in texts):
            raise ValueError('every text must be a string: replace missing values by ""')
        for warning in text_warnings(self._encoder.text_flags(texts)):
            _log.warning("%s", warning)
        return torch.from_numpy(self._encoder.encode_texts(texts)).to(self.classifier.decision.weight)
