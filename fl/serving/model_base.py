"""The part of a loaded model that needs no torch: its metadata, its labels, and the reading of tables and files."""

import logging
from abc import abstractmethod
from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.encoders import Encoder
from bflnode.fl.models.forest import importances
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.decision_rule import Threshold, predicted_labels
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.support.progress import silent
from bflnode.fl.tables.checks.omitted_cells import WARNING_START
from bflnode.fl.tables.encoding import PRESENT
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.in_memory import IN_MEMORY, memory_table
from bflnode.fl.tables.schemas.mapping import parse_mapping
from bflnode.fl.tables.schemas.python_values import label_array, outcome_values, site_outcome_values
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .gam_terms import column_importances
from .given_inputs import input_advice, is_path, sample_warnings
from .preparation import Consumer, prepare
from .unlabelled import Unlabelled, read_unlabelled, takes_text
from .unlabelled_text import encode_text_column

_log = logging.getLogger("bflnode.fl.serving.loaded_model")
"""The same logger for the warnings of every kind of model."""


class ModelBase:
    """The base of `LoadedModel`, which documents the attributes, and of `TableModel`.

    A stored pickle lacks the attributes that were added after it was written, so each new one needs a default here.
    """

    input_shape: tuple[int, int, int]
    class_names: tuple[str, ...]
    id: str
    schema: Schema | None
    preprocessing: Preprocessing = NO_PREPROCESSING
    _encoder: Encoder | None = None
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
    _file_warning = ""
    _warnings_given: frozenset[str] = frozenset()
    _last_input_warnings: tuple[str, ...] = ()

    def __setstate__(self, state: dict[str, Any]) -> None:
        getattr(super(), "__setstate__", vars(self).update)(state)
        _add_missing_fields(tuple(state.values()))

    @abstractmethod
    def _task_outputs(self, inputs: Any, prepared: bool) -> Outputs:
        """The logits in the order of `class_names`, or the values (samples, 1) of a numeric target."""

    @abstractmethod
    def prepared_outputs(self, inputs: NDArray[Any]) -> Outputs:
        """The outputs in the order of `class_names`, for an array that the reader has converted already."""

    @abstractmethod
    def apply_class_rates(self, rates: ClassRates, assumed: ClassRates) -> None:
        """Give logits for `rates`, with weights that assume other rates. `load_model` calls this."""

    @property
    def classes_(self) -> NDArray[Any]:
        """The labels in ascending order, as the outcome column has them: numbers, booleans or strings."""
        return np.sort(self._task_labels())

    def outputs(self, inputs: Any, *, prepared: bool = False) -> Outputs:
        """The logits in the order of `classes_`, or the values (samples, 1) of a numeric target."""
        found = self._task_outputs(inputs, prepared)
        return found[:, np.argsort(self._task_labels())] if len(self.class_names) > 1 else found

    def predict_labels(
        self, inputs: Any, *, threshold: float | None = None, positive: object = "", prepared: bool = False
    ) -> NDArray[Any]:
        """Each sample's label from `classes_`, also for a model with its own loss. See `predict` for the arguments."""
        self._require_classes()
        labels = self._task_labels()
        if self.schema and (codes := self._outcome_codes()) and not site_outcome_values(self.schema, codes):
            text = "the labels are the schema's (%s), because the column mapping does not have one code for each class"
            _log.warning(text, ", ".join(map(str, labels)))
        rule = self._threshold(threshold, positive)
        found: NDArray[Any] = labels[predicted_labels(self._task_outputs(inputs, prepared), rule)]
        return found

    def predict_proba(self, inputs: Any, *, prepared: bool = False) -> NDArray[np.float64]:
        """The probabilities (samples, classes) in the order of `classes_`, for the inputs that `predict` takes."""
        self._require_classes()
        return np.exp(log_probabilities(self.outputs(inputs, prepared=prepared)))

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
            raise ValueError("feature importance needs a trees model or a gam model, written without --raw")
        return {one.column: one.gain for one in importances(self._trees, [one.name for one in self.schema.columns])}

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
        return prepare(self._input_record, inputs, consumer_of(self), prepared=prepared)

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
                if WARNING_START in line:
                    self._warn_once(line)
                else:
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
            return Unlabelled.of_rows(load_rows(table, self.schema, self.column_mapping, mapping=mapping))
        raise DatasetError(f"cannot read this {type(source).__name__}: {self._advice()}")

    def _threshold(self, threshold: float | None, positive: object) -> Threshold | None:
        """`positive` is a class's name, or its label."""
        if positive != "" and positive is not None and positive not in self.class_names:
            names = dict(zip(self._task_labels().tolist(), self.class_names, strict=True))
            positive = names.get(positive, str(positive))
        return Threshold.of(threshold, str(positive or ""), self.class_names)

    def _warn_if_unscaled(self, encoded: Any, kind: str) -> None:
        if self.schema and (abs(encoded) > max(self.schema.clip, PRESENT)).any():
            _log.warning("the %s is not scaled by the schema, so its predictions are wrong: %s", kind, self._advice())

    def _warn_once(self, text: str) -> None:
        if text not in self._warnings_given:
            self._warnings_given |= {text}
            _log.warning("%s", text)

    def _require_classes(self) -> None:
        if len(self.class_names) < 2:
            raise ValueError("this model has no classes, and so no labels or probabilities: `predict` gives its values")

    def _task_labels(self) -> NDArray[Any]:
        """The labels in the order of `class_names`."""
        if len(self.class_names) < 2:
            raise AttributeError("only a classifier has classes")
        if self.schema is None:
            return label_array(self.class_names)
        return label_array(site_outcome_values(self.schema, self._outcome_codes()) or outcome_values(self.schema))

    def _outcome_codes(self) -> dict[str, str]:
        """The site's own codes for classes, by its column mapping."""
        assert self.schema is not None, "only tables have a column mapping"
        codes = parse_mapping(self.column_mapping, Path("the model's column mapping")).value.get(self.schema.target, {})
        return {own: meant for own, meant in codes.items() if meant}

    def _check_shape(self, inputs: Any) -> None:
        if inputs.ndim != 4 or tuple(inputs.shape[1:]) != self.input_shape:
            raise ValueError(f"inputs have the shape {tuple(inputs.shape)}, but {self._advice()}")

    def _advice(self) -> str:
        return input_advice(self.input_shape, self.schema, self.preprocessing)


def _add_missing_fields(value: object) -> None:
    """Give unpickled dataclasses, such as a schema and its columns, the defaults of the fields added since."""
    if isinstance(value, tuple):
        for item in value:
            _add_missing_fields(item)
    elif is_dataclass(value) and type(value).__module__.startswith("bflnode."):
        for field in fields(value):
            if hasattr(value, field.name):
                _add_missing_fields(getattr(value, field.name))
            elif field.default is not MISSING:
                object.__setattr__(value, field.name, field.default)


def consumer_of(model: ModelBase) -> Consumer:
    """The model as `prepare` needs it."""
    return Consumer(
        warn=model._warn_once,
        shape=model.input_shape,
        is_own=model._is_own,
        reads_images=model._takes_images,
        scales_bytes=model._scales_bytes,
    )
