"""An encoder's files: the supported model families, and the `EncoderSpec` that follows from the files alone."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Literal

from bflnode.fl.data.manifest import EncoderSpec
from bflnode.fl.data.samples import DatasetError, printable

CONFIG = "config.json"
WEIGHTS = "model.safetensors"
TOKENIZER = "tokenizer.json"

DINOV2_SIDE = 224
"""Pixels, as in pretraining. Half of it costs 0.2 of global accuracy on CIFAR-10."""

RESNET_SIDE = 128
"""Pixels. ResNet is the cheap choice, and this takes a third of the time of 224."""

MAX_TOKENS = 256
"""Longer texts are truncated, as sentence-transformers does for MiniLM."""

RESNET_DIMENSIONS = {"resnet18": 512, "resnet34": 512, "resnet50": 2048}
"""timm architectures whose tensors torchvision's classes load unchanged."""


class EncoderError(DatasetError):
    """An encoder is unknown, not installed, damaged, or unsuitable for the data."""


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A folder with a model of a supported family, and its parsed configuration."""

    folder: Path
    family: Literal["dinov2", "resnet", "bert"]
    config: Mapping[str, Any]

    @property
    def files(self) -> tuple[str, ...]:
        """The only files that are downloaded, hashed and read."""
        return (CONFIG, WEIGHTS, TOKENIZER) if self.family == "bert" else (CONFIG, WEIGHTS)

    def digest(self) -> str:
        """The SHA-256 of what `sha256sum` prints for `files`."""
        lines = []
        for name in self.files:
            try:
                with (self.folder / name).open("rb") as file:
                    lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {name}\n")
            except OSError as error:
                raise EncoderError(
                    f"{self.folder / name} cannot be read ({error.strerror}): the encoder needs "
                    f"{', '.join(self.files)}; weights in other formats are never loaded"
                ) from error
        return hashlib.sha256("".join(lines).encode()).hexdigest()

    def spec(self) -> EncoderSpec:
        """Hash and describe the files. The name is the family and the start of the hash."""
        digest, config = self.digest(), self.config
        try:
            if self.family == "resnet":
                dimension, size = RESNET_DIMENSIONS[config["architecture"]], RESNET_SIDE
            elif self.family == "dinov2":
                dimension, size = config["hidden_size"], min(config["image_size"], DINOV2_SIDE)
            else:
                dimension, size = config["hidden_size"], min(config["max_position_embeddings"], MAX_TOKENS)
            return EncoderSpec(
                name=f"{self.family}-{digest[:12]}",
                digest=digest,
                modality="text" if self.family == "bert" else "image",
                dimension=dimension,
                size=size,
                pooling="cls" if self.family == "dinov2" else "mean",
            )
        except (KeyError, TypeError, ValueError) as error:
            raise EncoderError(
                f"{self.folder / CONFIG} has a missing or invalid size ({error}): use the checkpoint's original file"
            ) from error


def read_checkpoint(folder: Path, name: str = "") -> Checkpoint:
    """Identify a folder's model family from its configuration; `name` replaces the folder in messages.

    Raises:
        EncoderError: the configuration is unreadable, or the family is not supported.
    """
    try:
        config = dict(json.loads((folder / CONFIG).read_bytes()))
    except (OSError, ValueError, TypeError, RecursionError) as error:
        raise EncoderError(
            f"{name or folder} has no readable {CONFIG}: give a checkpoint with {CONFIG} and {WEIGHTS}"
        ) from error
    if config.get("auto_map"):
        raise EncoderError(f"{name or folder} needs its own code, which is never run: choose another checkpoint")
    kind = str(config.get("architecture") or config.get("model_type"))
    if kind in RESNET_DIMENSIONS:
        return Checkpoint(folder, "resnet", config)
    if kind == "dinov2":
        return Checkpoint(folder, "dinov2", config)
    if kind == "bert" and config.get("position_embedding_type", "absolute") == "absolute":
        return Checkpoint(folder, "bert", config)
    raise EncoderError(
        f"{name or folder} is an unsupported model of type {printable(kind)}: use a checkpoint of DINOv2, of BERT "
        f"(such as MiniLM) or of timm's {', '.join(RESNET_DIMENSIONS)}, or write a recipe"
    )


def require_packages(*packages: str) -> None:
    """Raise `EncoderError` unless the packages are installed. They are not imported."""
    for package in packages:
        if find_spec(package) is None:
            raise EncoderError(f"pretrained encoders need the package {package}: pip install 'bflnode[encoders]'")
