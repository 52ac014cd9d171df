"""Makes single models of a Hugging Face cache readable in the sandbox, without the other models or the hub's token.

HF_HOME/token
HF_HOME/hub/models--ORG--NAME/refs/main               names the snapshot
HF_HOME/hub/models--ORG--NAME/snapshots/COMMIT/FILE   a link into the model's `blobs`
HF_HOME/hub/models--ORG--NAME/blobs/HASH              the file, or a link into the shared `hub/blobs`
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

_TOKEN_FILES = ("token", "stored_tokens")


def model_paths(readable: Sequence[Path]) -> Iterator[Path]:
    """The folders of the cached models that the paths name, and their shared files. No other link is followed."""
    for model in _models(readable):
        yield model
        targets = (Path(os.path.realpath(blob)) for blob in model.glob("blobs/*"))
        yield from (one for one in targets if one.is_relative_to(model.parent / "blobs") and one.is_file())


def cached_model(repository: str, variables: Mapping[str, str]) -> Path:
    """The folder that a model has in the user's cache once it is downloaded."""
    return _cache(variables) / f"models--{repository.replace('/', '--')}"


def token_paths(readable: Sequence[Path], variables: Mapping[str, str]) -> list[Path]:
    """The files that may hold a token: the node user's, and those of a readable folder that is an `HF_HOME`."""
    homes = [_home(variables), *(path for path in readable if os.path.isdir(path / "hub"))]  # noqa: PTH112 - never raises
    homes += [path / inner for path in readable for inner in ("huggingface", ".cache/huggingface")]
    moved = [Path(name).expanduser()] if (name := os.environ.get("HF_TOKEN_PATH")) else []
    return [*moved, *(home / file for home in homes for file in _TOKEN_FILES)]


def hub_variables(readable: Sequence[Path], variables: Mapping[str, str]) -> dict[str, str]:
    """Offline mode, and the cache of the first named model: a service's own cache is not that of its administrator."""
    offline = {"HF_HUB_OFFLINE": "1", "HF_TOKEN_PATH": os.devnull}
    own = _cache(variables)
    caches = [model.parent for model in _models(readable)]
    if own in caches or any(own.is_relative_to(os.path.realpath(path)) for path in readable):
        return offline | {"HF_HUB_CACHE": str(own)}
    return offline | ({"HF_HUB_CACHE": str(caches[0])} if caches else {})


def _models(readable: Sequence[Path]) -> Iterator[Path]:
    for path in map(Path, map(os.path.realpath, readable)):
        model = path.parent.parent if path.parent.name == "snapshots" else path
        if model.name.startswith("models--"):
            yield model


def _cache(variables: Mapping[str, str]) -> Path:
    return Path(os.path.realpath(variables.get("HF_HUB_CACHE") or _home(variables) / "hub"))


def _home(variables: Mapping[str, str]) -> Path:
    caches = Path(variables.get("XDG_CACHE_HOME") or Path(variables.get("HOME", "/"), ".cache"))
    return Path(variables.get("HF_HOME") or caches / "huggingface").expanduser()
