"""Exports a model with its preprocessing, as a file that runs without bflnode. Importing this imports torch.

    torch   a `torch.export` program, with `about.json` among its extra files
    onnx    an ONNX graph, with the same text as `about` in its metadata

Both formats contain the task's encoder, and return class probabilities, or the predictions of a numeric target. A graph
cannot tokenize, so a text model's tokenizer is stored beside `about`.
"""

import json
import math
from collections.abc import Iterator
from typing import Any

import torch
from torch import nn

from bflnode.fl.encoders import Encoder
from bflnode.fl.images.intensity import Intensity
from bflnode.fl.tables.encoding import MAX_INPUT, PRESENT
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema

from .graph_inputs import cubic_kernel, rounded_product
from .program import ABOUT, EXAMPLES, Signature, exported_file

TOKENIZER = "tokenizer.json"

FLOAT32_DIGITS = 6
"""A decimal number with this many significant digits can always be recovered from its float32."""

MAX_EXACT_POWER = 22
"""The largest power of ten that a float64 holds exactly."""


class FromImages(nn.Module):
    """Gives probabilities (samples, classes) for images (samples, channels, height, width).

    Images are uint8, or float32 in the units of `intensity` if it is given. With an encoder they have any size.
    """

    def __init__(
        self,
        classifier: nn.Module,
        input_shape: tuple[int, int, int],
        intensity: Intensity | None = None,
        encoder: Encoder | None = None,
    ) -> None:
        super().__init__()
        self.classifier = classifier if encoder is None else nn.Sequential(encoder.module, classifier)
        self.intensity = intensity
        self.size = None if encoder is None else encoder.spec.size
        shape = input_shape if self.size is None else (3, self.size + 5, self.size + 7)
        self.example = torch.zeros((EXAMPLES, *shape), dtype=torch.uint8 if intensity is None else torch.float32)

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        """Scale them as training does."""
        if self.intensity is not None:  # as `images.intensity.to_uint8`
            low, high = self.intensity
            levels = (images.double() - low) / (high - low) * 256
            images = torch.where(images.isnan(), 0, levels.floor().float().clamp(0, 255))
        pixels = images.to(torch.float32)
        if self.size is not None:
            pixels = _resize_rows(_resize_rows(pixels, self.size).transpose(2, 3), self.size).transpose(2, 3)
        probabilities: torch.Tensor = self.classifier(pixels / 255).softmax(dim=1)
        return probabilities


class FromTokens(nn.Module):
    """Gives probabilities (texts, classes) for token ids and their attention mask, both int64 (texts, tokens)."""

    def __init__(self, classifier: nn.Module, encoder: Encoder) -> None:
        super().__init__()
        self.classifier, self.encoder = classifier, encoder.module
        self.tokenizer: str = encoder.tokenizer.to_str()
        self.examples = tuple(map(torch.from_numpy, encoder.tokenize(["a", "a b c"])))

    def forward(self, input_ids: torch.Tensor, attention_mask: torch.Tensor) -> torch.Tensor:
        """Encode and classify."""
        probabilities: torch.Tensor = self.classifier(self.encoder(input_ids, attention_mask)).softmax(dim=1)
        return probabilities


class FromRows(nn.Module):
    """Gives probabilities (rows, classes) for the values of a table, float32 (rows, columns).

    Columns are those of the schema, in its order and units. A category is the place of its level, from 0. NaN is a gap.
    For a numeric target it gives the predicted values (rows, 1).

    With `is_exact`, numbers are standardised in float64, as the node does it. Trees need that: a split often lies on a
    value of the data, where the last bit decides the branch.
    """

    def __init__(self, classifier: nn.Module, schema: Schema, *, is_exact: bool = False) -> None:
        super().__init__()
        self.classifier = classifier
        self.clip = min(schema.clip, MAX_INPUT)
        self.is_numeric = schema.numeric_target is not None
        self.example = torch.zeros((EXAMPLES, len(schema.columns)))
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
        is_asinh = [isinstance(column, NumberColumn) and bool(column.transform) for column in schema.columns]
        self.is_asinh = torch.tensor(is_asinh)[self.places]
        self.traits = torch.tensor(traits, dtype=torch.float32).T
        self.exact_scaling = torch.tensor([own[2:4] for own in traits], dtype=torch.float64).T if is_exact else None
        self.codes = torch.tensor([(*own, *[math.nan] * (most - len(own))) for own in codes], dtype=torch.float32)

    def forward(self, values: torch.Tensor) -> torch.Tensor:
        """Encode them as `tables.encoding` does."""
        outputs: torch.Tensor = self.classifier(self._encoded(values))
        return outputs if self.is_numeric else outputs.softmax(dim=1)

    def _encoded(self, values: torch.Tensor) -> torch.Tensor:
        found = values[:, self.places]
        low, high, centre, scale, level, present, absent, gap = self.traits
        is_gap = found.isnan() | (found < low) | (found > high) | (found.unsqueeze(2) == self.codes).any(dim=2)
        if self.exact_scaling is None:
            standardised = (found - centre) / scale
            compressed = standardised.asinh()
        else:
            exact = (_as_written(found) - self.exact_scaling[0]) / self.exact_scaling[1]
            standardised = exact.float()
            size = (exact.abs() + (exact * exact + 1).sqrt()).log()  # onnxruntime has no asinh for float64
            compressed = standardised.sign() * size.float()
        number = torch.where(self.is_asinh, compressed, standardised).clamp(-self.clip, self.clip)
        known = torch.where(level < 0, number, torch.where(found == level, present, absent))
        inputs = torch.where(is_gap, gap, torch.where(gap > 0, torch.zeros_like(known), known))
        return inputs[:, None, None, :]


def program_file(module: FromImages | FromRows | FromTokens, form: str, about: dict[str, Any]) -> bytes:
    """The file of a model as a program.

    Args:
        module: the model.
        form: one of `FORMATS`.
        about: what its users should know.

    Raises:
        DatasetError: what ONNX needs isn't installed.
    """
    extras, free = {ABOUT: json.dumps(about, ensure_ascii=False)}, torch.export.Dim.DYNAMIC
    axes: dict[int, Any] = {0: torch.export.Dim("samples")}
    if isinstance(module, FromTokens):
        examples, names, axes = module.examples, ["input_ids", "attention_mask"], {0: free, 1: free}
        extras[TOKENIZER] = module.tokenizer
    else:
        examples, names = (module.example,), ["input"]
    if isinstance(module, FromImages) and module.size is not None:
        axes = {0: free, 2: free, 3: free}
    output = "predictions" if isinstance(module, FromRows) and module.is_numeric else "probabilities"
    return exported_file(module, Signature(dict(zip(names, examples, strict=True)), axes, output), form, extras)


def _as_written(values: torch.Tensor) -> torch.Tensor:
    """Float32 values in float64, where 55.3 is again 55.3 instead of 55.29999924. Longer numbers stay as they are."""
    decimals = (FLOAT32_DIGITS - 1 - values.abs().log10().floor()).clamp(0, MAX_EXACT_POWER).double()
    factor = torch.full_like(decimals, 10).pow(decimals).round()
    rounded = (values.double() * factor).round() / factor
    return torch.where(rounded.float() == values, rounded, values.double())


def _resize_rows(pixels: torch.Tensor, size: int) -> torch.Tensor:
    """Resample the last axis as Pillow's bicubic filter does: Keys' kernel with a = -0.5, widened to antialias.

    A matrix product gives the same result in every runtime, which their resize operators do not.
    """
    sources = torch.arange(pixels.shape[-1]).double() + 0.5
    scale = (sources[-1] + 0.5) / size
    distance = (sources[:, None] - (torch.arange(size).double() + 0.5) * scale).abs() / scale.clamp(min=1)
    weights = cubic_kernel(distance)
    return rounded_product(pixels, weights / weights.sum(dim=0))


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
