"""Files beside a checkpoint's weights that change its embeddings: adapters, pooling, prompts and normalisation.

They are not part of an encoder's hash, so sites could not agree on them. A checkpoint that needs them is refused.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bflnode.fl.data.samples import printable

from .checkpoint import CONFIG, Checkpoint, EncoderError

IMAGENET_MEAN = (0.485, 0.456, 0.406)
IMAGENET_STD = (0.229, 0.224, 0.225)

ADAPTER = "adapter_config.json"
MODULES = "modules.json"
POOLING = "1_Pooling/config.json"
PROMPTS = "config_sentence_transformers.json"
PREPROCESSOR = "preprocessor_config.json"

MAX_BYTES = 2**20
"""The maximum size of one such file; they hold a few settings."""

_APPLIED_MODULES = ("Transformer", "Pooling", "Normalize")
_MEAN_POOLINGS = {"mean", "mean_tokens", "mean_sqrt_len_tokens"}
"""They differ by a factor, which scaling to a fixed norm removes."""


def side_files(checkpoint: Checkpoint) -> tuple[str, ...]:
    """The files that `require_plain_model` reads if they exist."""
    return (ADAPTER, MODULES, POOLING, PROMPTS) if checkpoint.family == "bert" else (ADAPTER, PREPROCESSOR)


def require_plain_model(checkpoint: Checkpoint, name: str = "") -> None:
    """Raise `EncoderError` if the checkpoint's authors compute its embeddings otherwise than bflnode would."""
    try:
        reasons = [*_adapter(checkpoint.folder), *(_text if checkpoint.family == "bert" else _image)(checkpoint)]
    except (TypeError, ValueError, AttributeError, KeyError) as error:
        reasons = [f"has invalid settings in one of {', '.join(side_files(checkpoint))} ({printable(str(error))})"]
    if reasons:
        raise EncoderError(
            f"{name or checkpoint.folder} {' and '.join(reasons)}, which bflnode cannot apply: choose another "
            f"checkpoint. To use its plain weights anyway, as an existing task may, copy only "
            f"{', '.join(checkpoint.files)} into a folder and run `bflnode encoder fetch "
            f"{f'{name} --from ' if name else ''}FOLDER`"
        )


def _adapter(folder: Path) -> Iterator[str]:
    if any((folder / name).exists() for name in (ADAPTER, "adapter_model.safetensors", "adapter_model.bin")):
        yield "has an adapter such as LoRA (merge it into the weights with PEFT's merge_and_unload)"


def _text(checkpoint: Checkpoint) -> Iterator[str]:
    folder = checkpoint.folder
    modules = [(module["type"].rpartition(".")[2], module.get("path", "")) for module in _settings(folder / MODULES)]
    if others := [kind for kind, _ in modules if kind not in _APPLIED_MODULES]:
        yield f"has the further layer {printable(others[0])} ({MODULES})"
    elif any(kind == "Pooling" and f"{path}/{CONFIG}" != POOLING for kind, path in modules):
        yield f"has its pooling settings elsewhere than in {POOLING}"
    pooling = _settings(folder / POOLING)
    stated = pooling.get("pooling_mode") or [
        key.removeprefix("pooling_mode_") for key, is_on in pooling.items() if key.startswith("pooling_mode_") and is_on
    ]
    modes = [stated] if isinstance(stated, str) else stated
    if len(modes) > 1 or not _MEAN_POOLINGS.issuperset(modes):
        yield f"pools by {printable(', '.join(modes))} instead of the mean ({POOLING})"
    prompts = _settings(folder / PROMPTS)
    if (default := prompts.get("default_prompt_name")) and (prompt := prompts["prompts"][default]):
        yield f"puts the prompt {printable(prompt)!r} before each text ({PROMPTS})"


def _image(checkpoint: Checkpoint) -> Iterator[str]:
    timm = checkpoint.config.get("pretrained_cfg") or checkpoint.config
    processor = _settings(checkpoint.folder / PREPROCESSOR)
    wanted = [
        (CONFIG, timm.get("mean"), IMAGENET_MEAN),
        (CONFIG, timm.get("std"), IMAGENET_STD),
        (PREPROCESSOR, processor.get("image_mean"), IMAGENET_MEAN),
        (PREPROCESSOR, processor.get("image_std"), IMAGENET_STD),
    ]
    files = {file for file, stated, usual in wanted if stated is not None and not _is_close(stated, usual)}
    is_scaled = processor.get("do_normalize", True) and processor.get("do_rescale", True)
    if not is_scaled or not _is_close([255 * processor.get("rescale_factor", 1 / 255)], (1,)):
        files.add(PREPROCESSOR)
    if files:
        yield f"has another pixel normalisation than ImageNet's ({', '.join(sorted(files))})"
    if (pooling := checkpoint.config.get("global_pool", "avg")) != "avg":
        yield f"pools by {printable(str(pooling))!r} instead of the mean ({CONFIG})"


def _is_close(stated: Any, usual: tuple[float, ...]) -> bool:
    is_alike = isinstance(stated, list) and len(stated) == len(usual)
    return is_alike and all(abs(one - other) < 1e-3 for one, other in zip(stated, usual, strict=True))


def _settings(path: Path) -> Any:
    """A JSON file's content; an empty dictionary if it does not exist."""
    try:
        with path.open("rb") as file:
            return json.loads(file.read(MAX_BYTES))
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except (OSError, ValueError, RecursionError) as error:
        raise EncoderError(f"{path} is not readable JSON: copy or download it again") from error
