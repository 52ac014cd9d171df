"""A model as a file that other programs run without bflnode, with all that is done to images or rows before it.

    torch   a program of `torch.export`, with `about.json` among its extra files
    onnx    a graph, with the same text as `about` in its metadata

Both take one array and give the probability of every class. Importing this imports torch.
"""

import io
import json
import math
import warnings
from collections.abc import Iterator
from typing import Any

import torch
from torch import nn

from .samples import DatasetError
from .tables.columns import NumberColumn, SchemaColumn
from .tables.encoding import PRESENT
from .tables.schema import Schema

FORMATS = ("torch", "onnx")

ABOUT = "about.json"

_EXAMPLES = 2
"""Samples in the input that the program is made with; it takes any number."""


class FromImages(nn.Module):
    """Gives probabilities (samples, classes) for images (samples, channels, height, width) of bytes."""

    def __init__(self, classifier: nn.Module, input_shape: tuple[int, int, int]) -> None:
        super().__init__()
        self.classifier = classifier
        self.example = torch.zeros((_EXAMPLES, *input_shape), dtype=torch.uint8)

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        """Scale them as training does."""
        probabilities: torch.Tensor = self.classifier(images.to(torch.float32) / 255).softmax(dim=1)
        return probabilities


class FromRows(nn.Module):
    """Gives probabilities (rows, classes) for the values of a table, float32 (rows, columns).

    Columns are those of the schema, in its order and units. A category is the place of its level, from 0. NaN is a gap.
    """

    def __init__(self, classifier: nn.Module, schema: Schema) -> None:
        super().__init__()
        self.classifier = classifier
        self.clip = schema.clip
        self.example = torch.zeros((_EXAMPLES, len(schema.columns)))
        places, traits, codes = zip(
            *(
                (place, traits, column.missing if isinstance(column, NumberColumn) else ())
                for place, column in enumerate(schema.columns)
                for traits in _inputs(column)
            ),
            strict=True,
        )
        most = max(1, *map(len, codes))  # ONNX runtimes find something in a row of no codes
        self.places = torch.tensor(places)
        self.traits = torch.tensor(traits, dtype=torch.float32).T
        self.codes = torch.tensor([(*own, *[math.nan] * (most - len(own))) for own in codes], dtype=torch.float32)

    def forward(self, values: torch.Tensor) -> torch.Tensor:
        """Encode them as `tables.encoding` does."""
        found = values[:, self.places]
        low, high, centre, scale, level, present, absent, gap = self.traits
        is_gap = found.isnan() | (found < low) | (found > high) | (found.unsqueeze(2) == self.codes).any(dim=2)
        number = ((found - centre) / scale).clamp(-self.clip, self.clip)
        known = torch.where(level < 0, number, torch.where(found == level, present, absent))
        inputs = torch.where(is_gap, gap, torch.where(gap > 0, torch.zeros_like(known), known))
        probabilities: torch.Tensor = self.classifier(inputs[:, None, None, :]).softmax(dim=1)
        return probabilities


def program_file(module: FromImages | FromRows, form: str, about: dict[str, Any]) -> bytes:
    """The file of a model as a program.

    Args:
        module: the model.
        form: one of `FORMATS`.
        about: what its users should know.

    Raises:
        DatasetError: what ONNX needs isn't installed.
    """
    module.eval()
    text, samples = json.dumps(about, ensure_ascii=False), {0: torch.export.Dim("samples")}
    with warnings.catch_warnings(action="ignore"):
        program = torch.export.export(module, (module.example,), dynamic_shapes=(samples,))
        for step in program.graph.nodes:
            step.meta.pop("stack_trace", None)  # names the paths of this installation
        if form == "torch":
            file = io.BytesIO()
            torch.export.save(program, file, extra_files={ABOUT: text})
            return file.getvalue()
        try:
            graph = torch.onnx.export(
                program, dynamo=True, input_names=["input"], output_names=["probabilities"], verbose=False
            )
        except ImportError as error:
            raise DatasetError("ONNX files need more packages: install bflnode[onnx]") from error
    assert graph is not None
    for operator in graph.model.graph:
        operator.metadata_props.clear()
    graph.model.metadata_props["about"] = text
    content: bytes = graph.model_proto.SerializeToString()
    return content


def _inputs(column: SchemaColumn) -> Iterator[tuple[float, ...]]:
    """For each input of a column: limits, centre, scale, level or -1, and what it is with it, without it, in a gap."""
    limits = column.limits if isinstance(column, NumberColumn) else (0, len(column.levels) - 1)
    if isinstance(column, NumberColumn):
        yield (*limits, column.centre, column.scale, -1, 0, 0, 0)
    elif len(column.levels) == 2:
        yield (*limits, 0, 1, 1, 1, -1, 0)
    else:
        for level in range(len(column.levels)):
            yield (*limits, 0, 1, level, PRESENT, 0, 0)
    if column.has_indicator:
        yield (*limits, 0, 1, -1, 0, 0, PRESENT)
