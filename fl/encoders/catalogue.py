"""The built-in encoders, pinned by repository revision and by the hash of their files. All are Apache-2.0."""

from collections.abc import Mapping
from dataclasses import dataclass

from bflnode.fl.data.manifest import EncoderSpec


@dataclass(frozen=True, slots=True)
class BuiltInEncoder:
    """An encoder and its source on the Hugging Face Hub."""

    spec: EncoderSpec
    repository: str
    revision: str


_ENCODERS = (
    BuiltInEncoder(
        EncoderSpec(
            name="dinov2-small",
            digest="37247d95d1bc6f037790a1ccd91755191bc65f205aeba07b933be755fd712234",
            modality="image",
            dimension=384,
            size=224,
            pooling="cls",
        ),
        "facebook/dinov2-small",
        "ed25f3a31f01632728cabb09d1542f84ab7b0056",
    ),
    BuiltInEncoder(
        EncoderSpec(
            name="resnet18",
            digest="ffb20a9a52cdb72ec6226f74cc1a9e0b3be9083d59c8e7226461c54b2f350973",
            modality="image",
            dimension=512,
            size=128,
            pooling="mean",
        ),
        "timm/resnet18.a1_in1k",
        "491b427b45c94c7fb0e78b5474cc919aff584bbf",
    ),
    BuiltInEncoder(
        EncoderSpec(
            name="minilm",
            digest="843a1ab71ebc52c11094cfbef57c4a45525e2aa0a7bcda0cdaaef97bf2dd9b2f",
            modality="text",
            dimension=384,
            size=256,
            pooling="mean",
        ),
        "sentence-transformers/all-MiniLM-L6-v2",
        "1110a243fdf4706b3f48f1d95db1a4f5529b4d41",
    ),
)

BUILT_IN: Mapping[str, BuiltInEncoder] = {encoder.spec.name: encoder for encoder in _ENCODERS}


def built_in(key: str) -> BuiltInEncoder | None:
    """Look up a built-in encoder by name, repository or hash."""
    matches = (one for one in _ENCODERS if key.lower() in (one.spec.name, one.repository.lower(), one.spec.digest))
    return next(matches, None)
