"""Running an encoder: resizing, tokenisation and batching, which training and prediction share."""

from collections.abc import Iterable, Sequence, Sized
from copy import deepcopy
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.file_tree import Progress, silent
from bflnode.fl.manifest import EncoderSpec
from bflnode.fl.samples import as_float, printable

from .checkpoint import TOKENIZER, Checkpoint, EncoderError, require_packages
from .store import installed_checkpoint

if TYPE_CHECKING:
    from tokenizers import Tokenizer
    from torch import nn

Embeddings = NDArray[np.float32]
"""(n, 1, 1, dimension). The last bits depend on the machine and on the rest of the batch, so never hash them."""

IMAGE_BATCH = 8
"""DINOv2 takes a few CPU seconds for it, which is the most that an interruption loses."""

TEXT_BATCH = 32
"""Small enough that texts sorted by length need little padding."""


class Encoder:
    """A verified encoder. Its weights are loaded on first use, and it runs on the GPU if there is one."""

    def __init__(self, spec: EncoderSpec, checkpoint: Checkpoint) -> None:
        self.spec = spec
        self._checkpoint = checkpoint

    @cached_property
    def module(self) -> "nn.Module":
        """A `modules.ImageEncoder` or `modules.TextEncoder` on the CPU, for exports."""
        from .modules import build_module

        return build_module(self._checkpoint, self.spec)

    @property
    def folder(self) -> Path:
        """The installed checkpoint."""
        return self._checkpoint.folder

    @cached_property
    def tokenizer(self) -> "Tokenizer":
        """The tokenizer, with truncation and padding set; `to_str()` serialises it for exports."""
        self.require_modality("text")
        from tokenizers import Tokenizer

        try:
            tokenizer = Tokenizer.from_file(str(self.folder / TOKENIZER))
        except Exception as error:  # tokenizers raises the base class
            raise EncoderError(
                f"{TOKENIZER} of {self.spec.name} is invalid ({printable(str(error))}): use another checkpoint"
            ) from error
        tokenizer.enable_truncation(self.spec.size)
        tokenizer.enable_padding()
        return tokenizer

    def require_modality(self, modality: str) -> None:
        """Raise `EncoderError` unless this encoder takes `image` or `text` data, as given."""
        if modality != self.spec.modality:
            other = "minilm" if modality == "text" else "dinov2-small"
            raise EncoderError(
                f"{self.spec.name} encodes {self.spec.modality} data, not {modality} data: use an encoder like {other}"
            )

    def tokenize(self, texts: Sequence[str]) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """Token ids and attention mask, each (n, tokens of the longest text)."""
        # Undecodable bytes of a command line arrive as lone surrogates, which the tokenizer rejects.
        rows = self.tokenizer.encode_batch([text.encode(errors="replace").decode() for text in texts])
        return np.array([row.ids for row in rows], np.int64), np.array([row.attention_mask for row in rows], np.int64)

    def resize(self, image: NDArray[Any]) -> NDArray[np.uint8]:
        """Resize an image as for `rgb_pixels` to (3, size, size): bicubic, without cropping."""
        from PIL import Image

        original = Image.fromarray(rgb_pixels(image).transpose(1, 2, 0))
        resized = original.resize((self.spec.size, self.spec.size), Image.Resampling.BICUBIC)
        return np.asarray(resized, dtype=np.uint8).transpose(2, 0, 1)

    def encode_images(self, images: Iterable[NDArray[Any]], progress: Progress = silent) -> Embeddings:
        """Encode images of any sizes, as for `rgb_pixels`. An iterator is consumed in batches, without progress."""
        self.require_modality("image")
        parts, resized = [self._empty(0)], map(self.resize, images)
        while batch := list(islice(resized, IMAGE_BATCH)):
            parts.append(self._run(as_float(np.stack(batch))))
            if isinstance(images, Sized):
                progress(min((len(parts) - 1) * IMAGE_BATCH, len(images)), len(images))
        return np.concatenate(parts)

    def encode_texts(self, texts: Sequence[str], progress: Progress = silent) -> Embeddings:
        """Encode texts in batches of similar length; the result is in the given order."""
        self.require_modality("text")
        embeddings, order = self._empty(len(texts)), sorted(range(len(texts)), key=lambda row: len(texts[row]))
        for start in range(0, len(order), TEXT_BATCH):
            rows = order[start : start + TEXT_BATCH]
            embeddings[rows] = self._run(*self.tokenize([texts[row] for row in rows]))
            progress(start + len(rows), len(order))
        return embeddings

    def _empty(self, count: int) -> Embeddings:
        return np.empty((count, 1, 1, self.spec.dimension), dtype=np.float32)

    @cached_property
    def _device_module(self) -> "nn.Module":
        from bflnode.fl.training import choose_device

        device = choose_device("auto")
        return self.module if device.type == "cpu" else deepcopy(self.module).to(device)

    def _run(self, *inputs: NDArray[Any]) -> Embeddings:
        import torch

        module = self._device_module
        device = next(module.parameters()).device
        with torch.no_grad():
            embeddings: Embeddings = module(*(torch.from_numpy(array).to(device) for array in inputs)).cpu().numpy()
        if not np.isfinite(embeddings).all():
            raise EncoderError(f"encoder {self.spec.name} returns NaN or infinity: use another checkpoint")
        return embeddings


def load_encoder(spec: EncoderSpec) -> Encoder:
    """Find an installed encoder by its hash and verify its files. Offline.

    Raises:
        EncoderError: the encoder or a package is missing; the message names the command that installs it.
    """
    checkpoint = installed_checkpoint(spec)
    require_packages("torch", "torchvision" if checkpoint.family == "resnet" else "transformers")
    return Encoder(spec, checkpoint)


def rgb_pixels(image: NDArray[Any]) -> NDArray[np.uint8]:
    """Convert (1 or 3, height, width), in uint8 or in floats from 0 to 1, to (3, height, width) uint8."""
    if image.ndim != 3 or len(image) not in (1, 3) or not image.size:
        raise EncoderError(f"an image has the shape {image.shape}: encoders take (1 or 3 channels, height, width)")
    if image.dtype != np.uint8:
        if not 0 <= image.min() <= image.max() <= 1:
            raise EncoderError(
                f"an image has values from {image.min():g} to {image.max():g}: give uint8 or floats from 0 to 1, "
                "without normalisation"
            )
        image = np.rint(image * 255).astype(np.uint8)
    return np.broadcast_to(image, (3, *image.shape[1:]))
