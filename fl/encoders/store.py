"""The user's installed encoders: one folder per hash, with the checkpoint's files and its `EncoderSpec`."""

import json
import os
import re
import shutil
import tempfile
from dataclasses import asdict, replace
from pathlib import Path

from safetensors import SafetensorError, safe_open

from bflnode.fl.data.manifest import EncoderSpec, ManifestError
from bflnode.fl.data.samples import printable

from .catalogue import BUILT_IN, built_in
from .checkpoint import WEIGHTS, Checkpoint, EncoderError, read_checkpoint
from .side_files import require_plain_model

STORE_VARIABLE = "BFLNODE_ENCODERS"

SPEC_FILE = "encoder.json"
"""Written last, so it marks a complete installation. It also gives a copied folder its name."""

REPOSITORY = re.compile(r"\w[\w.-]{0,95}/\w[\w.-]{0,95}", re.ASCII)

_HUB_SNAPSHOT = re.compile(r"/models--([^/]+)--([^/]+)/snapshots/[^/]+$")


def store_folder() -> Path:
    """The folder of all installed encoders; it need not exist."""
    default = Path(os.environ.get("XDG_DATA_HOME") or "~/.local/share", "bflnode", "encoders")
    return Path(os.environ.get(STORE_VARIABLE) or default).expanduser()


def installed_encoders() -> tuple[EncoderSpec, ...]:
    """The installed encoders, most recently fetched first. Their hashes are not checked."""
    files = sorted(store_folder().glob(f"*/{SPEC_FILE}"), key=lambda file: -file.stat().st_mtime_ns)
    return tuple(spec for file in files if (spec := _recorded(file.parent)) and spec.digest == file.parent.name)


def resolve_encoder(name: str | Path, base: Path = Path()) -> EncoderSpec:
    """The encoder for a built-in name, the name of a fetched encoder, or a folder relative to `base`. Offline.

    A built-in encoder need not be installed. A folder is installed, so that `load_encoder` finds it by its hash.

    Raises:
        EncoderError: the name is unknown, or the folder is not a supported checkpoint.
    """
    if isinstance(name, str):
        if pinned := built_in(name):
            return pinned.spec
        if spec := next((one for one in installed_encoders() if one.name == name), None):
            return spec
    folder = base / Path(name).expanduser()
    if name and folder.is_dir():
        return install(read_checkpoint(folder))
    if REPOSITORY.fullmatch(str(name)):
        raise EncoderError(f"encoder {name} is neither installed nor a folder: run `bflnode encoder fetch {name}`")
    raise unknown_encoder(str(name))


def unknown_encoder(name: str) -> EncoderError:
    """The error for a name that is not built in, a repository or a folder."""
    return EncoderError(
        f"unknown encoder {printable(name)!r}: use {', '.join(BUILT_IN)}, a Hugging Face repository (OWNER/NAME) or "
        "an existing folder"
    )


def install(checkpoint: Checkpoint, name: str = "") -> EncoderSpec:
    """Copy a checkpoint into the store, unless an intact copy is there.

    Args:
        checkpoint: the source.
        name: for manifests; by default the name under which these files are known. Built-in encoders keep theirs.

    Raises:
        EncoderError: the files are damaged, need settings that bflnode cannot apply, or are not those of the named
            built-in encoder; or writing fails.
    """
    require_plain_model(checkpoint, name)
    spec = _named(checkpoint, name)
    target = store_folder() / spec.digest
    is_intact = _verified(spec.digest) is not None
    if is_intact and not name and _recorded(target) == spec:
        return spec
    try:
        with safe_open(checkpoint.folder / WEIGHTS, framework="numpy"):
            target.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target) as scratch:
            files = [] if is_intact else checkpoint.files
            for file in files:
                shutil.copyfile(checkpoint.folder / file, Path(scratch, file))
            Path(scratch, SPEC_FILE).write_text(json.dumps(asdict(spec), indent=2) + "\n")
            for file in (*files, SPEC_FILE):
                Path(scratch, file).replace(target / file)
    except SafetensorError as error:
        raise EncoderError(
            f"{checkpoint.folder / WEIGHTS} is not a complete safetensors file: copy or download it again (in a Git "
            "clone, run `git lfs pull`)"
        ) from error
    except OSError as error:
        raise EncoderError(
            f"cannot write to {store_folder()} ({error.strerror}): set {STORE_VARIABLE} to another folder"
        ) from error
    return spec


def installed_checkpoint(spec: EncoderSpec) -> Checkpoint:
    """Find an encoder's files by their hash, and verify them. The spec may come from a requester.

    Raises:
        EncoderError: they are missing or damaged, or the spec does not describe them.
    """
    found = _verified(spec.digest)
    if found is None:
        state = "damaged" if (store_folder() / spec.digest / SPEC_FILE).exists() else "not installed"
        raise EncoderError(f"encoder {spec.name} ({spec.digest[:12]}) is {state}: {_fetch_advice(spec)}")
    checkpoint, actual = found
    if replace(actual, name=spec.name) != spec:
        raise EncoderError(
            f"the task's settings for encoder {spec.name} differ from those that its files imply: upgrade bflnode, or "
            "ask the requester to publish the task again"
        )
    return checkpoint


def encoder_notice(spec: EncoderSpec) -> str:
    """The notice for a model file that refers to this encoder."""
    return (
        f"The file does not contain the encoder {spec.name}. To use it on another machine, install the `encoders` "
        f"extra there and {_fetch_advice(spec)}."
    )


def _fetch_advice(spec: EncoderSpec) -> str:
    if pinned := built_in(spec.digest):
        return f"run `bflnode encoder fetch {pinned.spec.name}`"
    from_folder = "get its folder from the task's requester and run `bflnode encoder fetch FOLDER`"
    if any(one.name == spec.name and one.digest != spec.digest for one in installed_encoders()):
        return f"the installed revision has other files; {from_folder}"
    return f"run `bflnode encoder fetch {spec.name}`" if REPOSITORY.fullmatch(spec.name) else from_folder


def _verified(digest: str) -> tuple[Checkpoint, EncoderSpec] | None:
    try:
        checkpoint = read_checkpoint(store_folder() / digest)
        spec = checkpoint.spec()
    except EncoderError:
        return None
    return (checkpoint, spec) if spec.digest == digest else None


def _named(checkpoint: Checkpoint, name: str) -> EncoderSpec:
    spec = checkpoint.spec()
    name = name or _known_name(checkpoint.folder, spec)
    if (wanted := built_in(name)) and wanted.spec.digest != spec.digest:
        raise EncoderError(
            f"the files are not those of {name} (hash {spec.digest[:12]}, expected {wanted.spec.digest[:12]}): use "
            f"revision {wanted.revision} of {wanted.repository}"
        )
    if pinned := built_in(spec.digest):
        return pinned.spec
    try:
        return replace(spec, name=name)
    except ManifestError as error:
        raise EncoderError(f"{printable(name)!r} cannot name an encoder: use NAME or OWNER/NAME") from error


def _known_name(folder: Path, spec: EncoderSpec) -> str:
    for recorded in (_recorded(folder), _recorded(store_folder() / spec.digest)):
        if recorded is not None and recorded.digest == spec.digest:
            return recorded.name
    snapshot = _HUB_SNAPSHOT.search(folder.resolve().as_posix())
    return "/".join(snapshot.groups()) if snapshot else spec.name


def _recorded(folder: Path) -> EncoderSpec | None:
    try:
        return EncoderSpec(**json.loads((folder / SPEC_FILE).read_bytes()))
    except (OSError, ValueError, TypeError, RecursionError):
        return None
