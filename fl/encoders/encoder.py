"""Running an encoder: resizing, tokenisation and batching, which training and prediction share."""

import json
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from functools import cached_property
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import EncoderSpec
from bflnode.fl.data.samples import as_float, printable
from bflnode.fl.data.text_flags import MAX_UNKNOWN_SHARE, TRUNCATED, UNREADABLE, TextFlags
from bflnode.fl.support.devices import DeviceSetting, current_device_setting, gpu_error
from bflnode.fl.support.progress import Progress, silent

from .checkpoint import TOKENIZER, Checkpoint, EncoderError, require_packages
from .parallel import MAX_WORKERS, run_batches
from .store import installed_checkpoint

if TYPE_CHECKING:
    from tokenizers import Encoding, Tokenizer
    from torch import nn

_log = logging.getLogger(__name__)

Embeddings = NDArray[np.float32]
"""(n, 1, 1, dimension). The last bits depend on the machine and on the rest of the batch, so never hash them."""

Record = str | NDArray[Any]
"""A text, or an image as for `rgb_pixels`."""

Key = TypeVar("Key")

Batch = tuple[list[Key], tuple[NDArray[Any], ...]]
"""The caller's keys of some records, and the module's inputs for them."""

BATCH_SIZES = {"dinov2": 2, "resnet": 16, "bert": 1024}
"""Images, or tokens including padding. Each is about 0.3 CPU seconds of work, for which Ctrl-C waits. Larger batches
are no faster on a CPU."""

GPU_BATCH_FACTOR = 4
"""A GPU runs one batch at a time, which must be larger to fill it."""

SORTED_TEXTS = 2048
"""Texts that are sorted by their number of tokens at a time. Their token ids take up to 4 MiB."""

TOKENIZED_TEXTS = 32
"""Texts per call of the tokenizer, which also holds the tokens that it truncates."""


class Encoder:
    """A verified encoder. Its weights are loaded on first use, onto the device of `current_device_setting`.

    With "auto", the CPU takes over if the GPU fails or runs out of memory.
    """

    def __init__(self, spec: EncoderSpec, checkpoint: Checkpoint) -> None:
        self.spec = spec
        self._checkpoint = checkpoint
        self._setting: DeviceSetting = "auto"
        self._device = "cpu"
        self._loaded: nn.Module | None = None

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
        rows = self._encodings(texts)
        return np.array([row.ids for row in rows], np.int64), np.array([row.attention_mask for row in rows], np.int64)

    def text_flags(self, texts: Sequence[str]) -> TextFlags:
        """Find the texts that are truncated or unreadable. This only tokenises, so it also serves cached embeddings."""
        flags = np.zeros(len(texts), np.uint8)
        for start in range(0, len(texts), TOKENIZED_TEXTS):
            for row, found in enumerate(self._encodings(texts[start : start + TOKENIZED_TEXTS]), start):
                is_unreadable = bool(texts[row].strip()) and self._unknown_share(found) > MAX_UNKNOWN_SHARE
                flags[row] = TRUNCATED * bool(found.overflowing) + UNREADABLE * is_unreadable
        return flags

    def _encodings(self, texts: Sequence[str]) -> "list[Encoding]":
        # Undecodable bytes of a command line arrive as lone surrogates, which the tokenizer rejects.
        return list(self.tokenizer.encode_batch([text.encode(errors="replace").decode() for text in texts]))

    def _unknown_share(self, encoding: "Encoding") -> float:
        """By characters, since one unknown token can stand for a whole sentence. Padding and [CLS] have none."""
        ids = encoding.ids
        if self._unknown_id not in ids:
            return float(all(encoding.special_tokens_mask))
        sizes = [end - start for start, end in encoding.offsets]
        unknown: int = sum(size for size, token in zip(sizes, ids, strict=True) if token == self._unknown_id)
        return unknown / max(1, int(sum(sizes)))

    @cached_property
    def _unknown_id(self) -> int | None:
        """WordPiece and BPE name the unknown token, and Unigram gives its id. Byte-level tokenizers have none."""
        model = json.loads(self.tokenizer.to_str())["model"]
        token = model.get("unk_token")
        found: int | None = self.tokenizer.token_to_id(token) if token else model.get("unk_id")
        return found

    def resize(self, image: NDArray[Any]) -> NDArray[np.uint8]:
        """Resize an image as for `rgb_pixels` to (3, size, size): bicubic, without cropping."""
        from PIL import Image

        original = Image.fromarray(rgb_pixels(image).transpose(1, 2, 0))
        resized = original.resize((self.spec.size, self.spec.size), Image.Resampling.BICUBIC)
        return np.asarray(resized, dtype=np.uint8).transpose(2, 0, 1)

    def encode_images(self, images: Iterable[NDArray[Any]], progress: Progress = silent) -> Embeddings:
        """Encode images of any sizes, as for `rgb_pixels`. An iterator is consumed in batches, without progress."""
        self.require_modality("image")
        parts = [self._empty(0)]

        def store(rows: list[int], new: Embeddings) -> None:
            parts.append(new)
            if isinstance(images, Sized):
                progress(rows[-1] + 1, len(images))

        self.encode_stream(enumerate(images), store)
        return np.concatenate(parts)

    def encode_texts(self, texts: Sequence[str], progress: Progress = silent) -> Embeddings:
        """Encode texts in batches of similar length; the result is in the given order."""
        self.require_modality("text")
        embeddings, order = self._empty(len(texts)), sorted(range(len(texts)), key=lambda row: len(texts[row]))
        done = 0

        def store(rows: list[int], new: Embeddings) -> None:
            nonlocal done
            embeddings[rows] = new
            done += len(rows)
            progress(done, len(texts))

        self.encode_stream(((row, texts[row]) for row in order), store)
        return embeddings

    def encode_stream(
        self, records: Iterable[tuple[Key, Record]], store: Callable[[list[Key], Embeddings], None]
    ) -> None:
        """Encode records as they arrive, and pass each batch's keys and embeddings to `store` on the calling thread.

        Images keep their order, and texts do not. Without records, the weights are not loaded.
        """
        source = iter(records)
        if not (first := list(islice(source, 1))):
            return
        self._load()
        is_on_cpu = self._device == "cpu"
        size = BATCH_SIZES[self._checkpoint.family] * (1 if is_on_cpu else GPU_BATCH_FACTOR)
        batched = self._text_batches if self.spec.modality == "text" else self._image_batches
        run_batches(
            lambda batch: self._run(*batch[1]),
            batched(chain(first, source), size),
            lambda batch, embeddings: store(batch[0], embeddings),
            MAX_WORKERS if is_on_cpu else 1,
        )

    def _image_batches(self, images: Iterator[tuple[Key, Any]], size: int) -> Iterator[Batch[Key]]:
        resized = ((key, self.resize(image)) for key, image in images)
        while batch := list(islice(resized, size)):
            yield [key for key, _ in batch], (as_float(np.stack([pixels for _, pixels in batch])),)

    def _text_batches(self, texts: Iterator[tuple[Key, Any]], max_tokens: int) -> Iterator[Batch[Key]]:
        """Sort by tokens: batches of texts with equally many characters are still a third padding."""
        while window := list(islice(texts, SORTED_TEXTS)):
            tokens: list[NDArray[np.int64]] = []
            for start in range(0, len(window), TOKENIZED_TEXTS):
                ids, masks = self.tokenize([text for _, text in window[start : start + TOKENIZED_TEXTS]])
                tokens += (own[mask == 1] for own, mask in zip(ids, masks, strict=True))
            order = sorted(range(len(window)), key=lambda row: -len(tokens[row]))
            while order:
                width = max(1, len(tokens[order[0]]))
                count = max(1, max_tokens // width)
                rows, order = order[:count], order[count:]
                yield [window[row][0] for row in rows], _padded([tokens[row] for row in rows], width)

    def _empty(self, count: int) -> Embeddings:
        return np.empty((count, 1, 1, self.spec.dimension), dtype=np.float32)

    def _load(self) -> "nn.Module":
        if self._loaded is not None:
            return self._loaded
        from bflnode.fl.train.local import NoGpuError, choose_device

        from .modules import build_fast_module

        try:
            self._setting = current_device_setting()
            self._device = choose_device(self._setting).type
        except NoGpuError as error:  # data is often imported on a login node, with the home of a GPU node
            _log.warning('encoding on the CPU although training.device is "cuda": %s', error.gpu_fault)
        except ValueError as error:
            raise EncoderError(str(error)) from error
        try:
            self._loaded = build_fast_module(self._checkpoint, self.spec).to(self._device)
        except RuntimeError as error:
            return self._fall_back(error)
        return self._loaded

    def _fall_back(self, error: RuntimeError) -> "nn.Module":
        """Load the weights again for the CPU, since a failed GPU cannot return them. Other errors are raised again."""
        from .modules import build_fast_module

        if self._device == "cpu" or not (fault := gpu_error(str(error))):
            raise error
        if self._setting == "cuda":
            raise _gpu_refusal(fault) from error
        _log.warning("encoding continues on the CPU: %s", fault)
        self._device, self._loaded = "cpu", build_fast_module(self._checkpoint, self.spec)
        return self._loaded

    def _run(self, *inputs: NDArray[Any]) -> Embeddings:
        import torch

        def forward(module: "nn.Module") -> Embeddings:
            with torch.no_grad():
                found: Embeddings = module(*(torch.from_numpy(own).to(self._device) for own in inputs)).cpu().numpy()
            return found

        try:
            embeddings = forward(self._load())
        except RuntimeError as error:
            embeddings = forward(self._fall_back(error))
        if not np.isfinite(embeddings).all():
            raise EncoderError(f"encoder {self.spec.name} returns NaN or infinity: use another checkpoint")
        return embeddings


def _gpu_refusal(fault: str) -> EncoderError:
    return EncoderError(f'cannot encode with training.device = "cuda": {fault}. Set it to "auto" or "cpu"')


def _padded(tokens: Sequence[NDArray[np.int64]], width: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Token ids and attention mask, as `Encoder.tokenize` gives them."""
    is_token = np.arange(width) < np.array([len(own) for own in tokens])[:, None]
    ids = np.zeros(is_token.shape, np.int64)
    ids[is_token] = np.concatenate(tokens)
    return ids, is_token.astype(np.int64)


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
