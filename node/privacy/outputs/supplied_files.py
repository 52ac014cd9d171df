"""The evidence about the models and samples that a task's publisher supplies. `task_files` draws the conclusions."""

from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.linkage.people import People
from bflnode.fl.models.model_file import ModelDescription, ModelFileError, content_fingerprint, read_model
from bflnode.fl.recipes.folder import recipe_files
from bflnode.fl.tensors.fingerprints import Fingerprint
from bflnode.fl.tensors.weights import MAX_FILE_SIZE


@dataclass(frozen=True, slots=True)
class SuppliedModel:
    """Weights as they were supplied, before they are adapted to the task.

    Attributes:
        label: names them in a message, such as `the model in best.safetensors`.
        id: their content id; empty unless they can be a model of a chain.
        description: the file's metadata, if it has any.
        is_initial_file: whether `initial` or `evaluate` names them; otherwise they come with a recipe.
    """

    label: str
    id: str
    fingerprint: Fingerprint
    description: ModelDescription | None = None
    is_initial_file: bool = False


@dataclass(frozen=True, slots=True)
class SuppliedFiles:
    """A task's supplied models, and its samples by the setting that names them, possibly in several forms."""

    models: tuple[SuppliedModel, ...] = ()
    samples: tuple[tuple[str, People], ...] = field(default=(), repr=False)


def supplied_model(label: str, content: bytes, *, is_initial_file: bool = False) -> SuppliedModel:
    """The evidence in the content of a model file."""
    identifier, description = "", None
    with suppress(ModelFileError):
        weights, description = read_model(content)
        identifier = manifest_of([weights]).id.hex()
    return SuppliedModel(label, identifier, content_fingerprint(content), description, is_initial_file)


def read_supplied_model(path: Path, *, is_initial_file: bool = False) -> SuppliedModel:
    """`supplied_model` for a file; raises `OSError`."""
    with path.open("rb") as file:
        content = file.read(min(path.stat().st_size, MAX_FILE_SIZE))
    return supplied_model(f"the model in {path.name}", content, is_initial_file=is_initial_file)


def recipe_models(code: Path) -> list[SuppliedModel]:
    """The model files in a recipe's folder, of which every participant needs a copy. Raises `OSError`."""
    return [read_supplied_model(code / name) for name in recipe_files(code) if name.endswith(".safetensors")]
