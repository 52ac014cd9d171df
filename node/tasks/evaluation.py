"""The settings that an `evaluate` task takes from its model file, so that sites encode their data as in training."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import numbered_classes
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.model_file import ModelFileError, read_model
from bflnode.fl.models.task_model import task_model
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.roles import with_indicators
from bflnode.fl.tensors.weights import MAX_FILE_SIZE
from bflnode.node.config.home import expanded
from bflnode.node.task_profile import defines_inputs

from .builder import TaskSettingsError
from .inputs import encoder_setting
from .task_file import TaskSettings


def with_model_description(table: Mapping[str, Any]) -> dict[str, Any]:
    """A table of settings, completed from the file in `evaluate`; raises `TaskSettingsError`."""
    path = table.get("evaluate")
    return {
        **(_described_settings(expanded(path), table.get("select")) if path and isinstance(path, str) else {}),
        **table,
    }


def with_evaluated_model(settings: TaskSettings, folder: Path) -> TaskSettings:
    """The settings, completed from the model file if they evaluate one; raises `TaskSettingsError`."""
    if not settings.initial or not (settings.analysis == "evaluate" or (settings.evaluate and settings.select)):
        return settings
    described = _described_settings(folder / expanded(settings.initial), settings.select)
    if not (described or settings.architecture or settings.needs_code_approval):
        raise TaskSettingsError(
            f"{settings.initial} does not describe its inputs: name its task in evaluate, use a file from "
            "`bflnode model get`, or give its schema or architecture"
        )
    changes = {key: value for key, value in described.items() if not settings.is_given(key)}
    if "schema" in changes:
        changes["columns"] = Schema.from_document(changes.pop("schema"))
    elif settings.columns is not None and settings.columns.is_dictionary and _has_tree_indicators(described):
        changes["columns"] = with_indicators(settings.columns)
    return settings.model_copy(update=changes)


def input_settings(path: Path) -> dict[str, Any]:
    """The settings that give a training task the model and inputs of a described file; raises `TaskSettingsError`."""
    return _described_settings(path, None, trains=True)


def _has_tree_indicators(described: dict[str, Any]) -> bool:
    """Whether the model is boosted trees with an indicator for each number, which its dictionary may lack."""
    if "schema" not in described or not described["architecture"].startswith(f"{TREES}/"):
        return False
    schema = Schema.from_document(described["schema"])
    return schema == with_indicators(schema)


def _described_settings(path: Path, metric: object, *, trains: bool = False) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            _, description = read_model(file.read(min(path.stat().st_size, MAX_FILE_SIZE)))
        if description is None:
            return {}
        schema = Schema.from_bytes(description.schema.encode()) if description.schema else None
        manifest = TaskManifest.from_bytes(description.manifest.encode()) if description.manifest else TaskManifest()
        if not defines_inputs(description.architecture):
            task_model(description.architecture, description.manifest.encode())
    except OSError as error:
        raise TaskSettingsError(f"cannot read the model {path}: {error.strerror}: correct `evaluate`") from error
    except ModelFileError as error:
        raise TaskSettingsError(f"{path} {error}") from error
    except ValueError as error:
        raise TaskSettingsError(f"{path}: {error}") from error
    if not (defines_inputs(description.architecture) or metric or trains):
        raise TaskSettingsError(
            'a recipe\'s model is evaluated by one of its own metrics: name it, as in select = "loss"'
        )
    return model_settings(description.architecture, description.class_names, schema, manifest, trains=trains)


def model_settings(
    architecture: str, names: tuple[str, ...], schema: Schema | None, manifest: TaskManifest, *, trains: bool
) -> dict[str, Any]:
    """The settings that give a task this model, with these class names and inputs."""
    if not defines_inputs(architecture):
        assert manifest.recipe is not None, "`task_model` has checked the manifest"
        trained_with = {"settings": dict(manifest.recipe.settings)} if manifest.recipe.settings else {}
        return {"recipe": manifest.recipe.digest, **trained_with}
    encoder = manifest.preprocessing.encoder
    settings = {
        "architecture": architecture,
        "schema": schema and schema.to_document(),
        "classes": () if schema or (names == numbered_classes(len(names)) and not encoder) else names,
        "encoder": encoder and encoder_setting(encoder),
        "intensity": manifest.preprocessing.intensity,
    }
    if trains and encoder and encoder.modality == "text":
        # Required, but not on the chain: only the requester's own sample files are read by these names.
        settings |= {"text": "text", "target": "label"}
    return {key: value for key, value in settings.items() if value}
