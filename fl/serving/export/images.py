"""Exports a built-in model of images or arrays. Its input record determines the graph's input. This imports torch."""

from math import prod
from typing import Any

import torch
from torch import nn

from bflnode.fl.data._input_record import IMPORTED, InputRecord
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.encoders import Encoder

from .about import RECORD_KEY
from .graph_inputs import FromRawImages, graph_file, graph_transform, prepared_input, raw_image_file
from .graphs import FromImages, program_file
from .program import EXAMPLES, Signature

_OUTPUT = "probabilities"


class _FromFloats(nn.Module):
    """Gives probabilities for samples as the model was trained on them, with or without the added axes."""

    def __init__(self, classifier: nn.Module, shape: tuple[int, int, int], encoder: Encoder | None) -> None:
        super().__init__()
        self.shape, self.has_encoder = shape, encoder is not None
        self.classifier = classifier if encoder is None else FromImages(classifier, shape, None, encoder)

    def forward(self, samples: torch.Tensor) -> Any:
        if self.has_encoder:
            return self.classifier((samples * 255).round().expand(-1, 3, -1, -1))
        return self.classifier(samples.reshape(samples.shape[0], *self.shape)).softmax(dim=1)


def image_program(
    module: nn.Module,
    input_shape: tuple[int, int, int],
    preprocessing: Preprocessing,
    encoder: Encoder | None,
    record: InputRecord | None,
    form: str,
    about: dict[str, Any],
) -> bytes:
    """The file of a graph, whose `about` states its input; raises `DatasetError` if ONNX is not installed.

    It takes uint8 images if they were imported, given as uint8 or divided by 255, or transformed by steps that a graph
    can repeat. Otherwise it takes the floats of training.
    """
    has_floats = record is not None and record.kind != IMPORTED and (bool(record.transform) or record.dtype != "uint8")
    if record is not None and record.has_byte_levels and graph_transform(record) is None:
        has_floats = False  # released programs give this graph uint8, and are right
    about = about | ({} if record is None else {RECORD_KEY: record.to_json()})
    if record is not None and has_floats and preprocessing.intensity is None:
        fits = bool(record.shape) and (len(record.shape) == 3 if encoder else prod(record.shape) == prod(input_shape))
        shape = record.shape if fits else input_shape
        if fits or encoder is None:
            floats = _FromFloats(module, input_shape, encoder)
            if (transform := graph_transform(record)) is not None:
                return raw_image_file(FromRawImages(floats, transform, shape), _OUTPUT, form, about)
            signature = Signature({"input": torch.zeros(EXAMPLES, *shape)}, {0: torch.export.Dim.DYNAMIC}, _OUTPUT)
            return graph_file(floats, signature, form, about | {"input": prepared_input(record, "float32", shape)})
    sides = "3, any height, any width" if encoder else ", ".join(map(str, input_shape))
    about["input"] = f"bytes (samples, {sides})"
    if record is not None and record.reason:
        about["input"] += f", after any steps of training other than the division by 255, because {record.reason}"
    if preprocessing.intensity is not None:
        about["input"] = f"float32 (samples, {sides}): unscaled values, in the units of the intensity range"
        about["intensity"] = preprocessing.intensity
    return program_file(FromImages(module, input_shape, preprocessing.intensity, encoder), form, about)
