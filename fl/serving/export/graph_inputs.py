"""Chooses an exported graph's input by the model's input record, and states it. A recipe's process runs this too."""

import json
from dataclasses import replace
from typing import Any

import torch
from torch import nn

from bflnode.fl.data._input_record import IMPORTED, ImageTransform, InputRecord

from .program import ABOUT, EXAMPLES, Signature, exported_file

_WEIGHT_STEPS = 2**22
"""Pillow's fixed-point precision."""


class FromRawImages(nn.Module):
    """Applies a transform to uint8 images (samples, channels, height, width), and then a module.

    Attributes:
        size: the height and width after the transform.
        takes_any_size: whether the transform resizes or crops.
        is_stretched: whether the transform would keep an image's proportions, which the module's shape does not allow.
    """

    def __init__(self, module: nn.Module, transform: ImageTransform, shape: tuple[int, ...]) -> None:
        """`shape` is that of the module's samples."""
        super().__init__()
        self.module, self.shape, self.size = module, shape, transform.size or shape[-2:]
        self.takes_any_size = bool(transform.resize or transform.crop)
        self.is_stretched = self.takes_any_size and not transform.size
        self.transform = replace(transform, resize=self.size) if self.is_stretched else transform
        self.mean = torch.tensor(transform.mean or (0.0,)).view(-1, 1, 1)
        self.std = torch.tensor(transform.std or (1.0,)).view(-1, 1, 1)

    def forward(self, images: torch.Tensor) -> Any:
        """The module's output."""
        pixels = images.float()
        if self.takes_any_size:
            sides = [torch.ones(images.shape[axis]).sum().double() for axis in (2, 3)]  # stay variable in the graph
            resized = self._resized(sides)
            for axis in (1, 0):  # Pillow's usual order; since version 13 it shrinks a tall image's height first
                pixels = self._resampled(pixels, sides[axis], resized[axis], self.size[axis]).transpose(2, 3)
        if self.transform.repeats_grey:
            pixels = pixels.expand(-1, 3, -1, -1)
        values = ((pixels / 255 if self.transform.is_scaled else pixels) - self.mean) / self.std
        return self.module(values.reshape(images.shape[0], *self.shape))

    def _resized(self, sides: list[torch.Tensor]) -> list[torch.Tensor]:
        wanted = self.transform.resize
        if len(wanted) == 1:
            return [(wanted[0] * side / torch.minimum(*sides)).floor() for side in sides]
        return [side * 0 + length for side, length in zip(sides, wanted, strict=True)] if wanted else sides

    def _resampled(self, pixels: torch.Tensor, side: torch.Tensor, resized: torch.Tensor, kept: int) -> torch.Tensor:
        """Resize and crop the last axis by one matrix. Resize operators give other results in each runtime."""
        transform, scale = self.transform, side / resized
        margin = torch.where(resized >= kept, ((resized - kept) / 2).round(), -((kept - resized) / 2).floor())
        centres = torch.arange(kept).double() + margin + 0.5
        distance = ((torch.arange(pixels.shape[-1]).double() + 0.5)[:, None] - centres * scale).abs()
        if transform.antialias or transform.resizes == "pil":
            distance = distance / scale.clamp(min=1)
        weights = cubic_kernel(distance) if transform.filter == "bicubic" else (1 - distance).clamp(min=0)
        weights = weights * ((centres > 0) & (centres < resized))  # a crop pads with black
        weights = weights / weights.sum(dim=0).clamp(min=1e-9)
        if transform.resizes == "float":
            return (pixels.double() @ weights).float()
        return rounded_product(pixels, weights)


def cubic_kernel(distance: torch.Tensor) -> torch.Tensor:
    """Keys' kernel with a = -0.5, which is Pillow's bicubic filter."""
    near, far = (1.5 * distance - 2.5) * distance * distance + 1, ((2.5 - 0.5 * distance) * distance - 4) * distance + 2
    return near * (distance < 1) + far * ((distance >= 1) & (distance < 2))


def rounded_product(pixels: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
    """Resample the last axis to whole grey levels, with Pillow's rounding."""
    weights = (weights * _WEIGHT_STEPS).round() / _WEIGHT_STEPS
    return (pixels.double() @ weights + 0.5).floor().float().clamp(0, 255)


def graph_transform(record: InputRecord | None) -> ImageTransform | None:
    """The record's transform, if a graph can repeat it and it is the last step before `forward`."""
    if record is None or (transform := record.transform) is None or record.changed_before_forward or record.refuses_raw:
        return None
    is_antialiased = transform.antialias or transform.resizes == "pil"
    has_filter = transform.filter == "bilinear" or (transform.filter == "bicubic" and is_antialiased)
    has_size = bool(transform.size) or not transform.is_flattened
    return transform if has_size and (has_filter or not transform.resize) else None


def raw_image_file(module: FromRawImages, output: str, form: str, about: dict[str, Any]) -> bytes:
    """The file of a graph that takes uint8 images. Its example is black, so it holds no sample."""
    transform, free, (height, width) = module.transform, torch.export.Dim.DYNAMIC, module.size
    channels, sides = len(transform.mode), "any height, any width" if module.takes_any_size else f"{height}, {width}"
    colours = "RGB" if channels == 3 else "grey"
    text = f"uint8 (samples, {channels}, {sides}): {colours} images. The graph has the steps: {transform.describe()}"
    if module.is_stretched:
        text += f". Give it images in the proportions of {height}x{width}, since it stretches others"
    if transform.resize:
        text += ". Its resizing can differ by a grey level, or a few at sharp edges, and so change a borderline label"
    size = (height + 5, width + 7) if module.takes_any_size else (height, width)
    example = torch.zeros((EXAMPLES, channels, *size), dtype=torch.uint8)
    axes = {0: free, 2: free, 3: free} if module.takes_any_size else {0: free}
    about = about | {"input": text} | ({"input_shape": (channels, height, width)} if "input_shape" in about else {})
    return graph_file(module, Signature({"input": example}, axes, output), form, about)


def prepared_input(record: InputRecord | None, dtype: str, shape: tuple[int, ...]) -> str:
    """The statement of a graph's input if that is the model's own."""
    if record is None:
        meaning = "as the recipe's model takes it"
    elif record.changed_before_forward:
        meaning = "as `forward` got it, after the steps of the task's `step`, `collate` or own loop"
    elif record.transform is not None:
        meaning = f"prepared by these steps, which the graph does not contain: {record.transform.describe()}"
    elif record.kind == IMPORTED and shape[:-1] in ((), (1, 1)):
        meaning = "as the recipe's model takes it"
    elif (record.kind == IMPORTED or record.is_scaled) and dtype != "uint8":
        meaning = "from 0 to 1: divide uint8 values by 255"
    else:
        meaning = "prepared as the training samples were"
    if record is not None and record.reason and not record.changed_before_forward:
        meaning += f", because {record.reason}"
    return f"{dtype} ({', '.join(map(str, ('samples', *shape)))}), {meaning}"


def graph_file(module: nn.Module, signature: Signature, form: str, about: dict[str, Any]) -> bytes:
    """`exported_file` with `about` as its only extra text."""
    return exported_file(module, signature, form, {ABOUT: json.dumps(about, ensure_ascii=False)})
