"""Resolves a task's `TaskModel` and plain manifest, and tells which of its duties fail for lack of torch.

The plain manifest omits the input record, which describes data and requires nothing of it. The checks for torch concern
this installation, not a recipe's own interpreter.
"""

from collections.abc import Callable

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.manifest import TaskManifest, without_inputs
from bflnode.fl.data.samples import numbered_classes
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, task_model
from bflnode.fl.support.dependencies import is_installed, missing_package

from .task_profile import task_profile


def model_of(specification: TaskSpecification, terms: Terms | None, read: Callable[[BlobId], bytes]) -> TaskModel:
    """The model of a task. `read`, such as `BlobStore.get`, is called only if the task has a manifest.

    Raises:
        UnknownArchitecture: this version does not know the model, or the manifest is invalid.
    """
    blob = manifest_id(terms)
    model = task_model(specification.architecture, b"" if blob == NO_BLOB else read(blob))
    if terms is not None and terms.plain_manifest not in (None, stated_plain_manifest(model.manifest, terms)):
        raise UnknownArchitecture("its term plain_manifest does not follow from its manifest")
    return model


def plain_manifest_id(terms: Terms | None) -> BlobId:
    """The id that datasets and earlier tasks are compared with; `NO_BLOB` if the task takes data as it is."""
    return manifest_id(terms) if terms is None or terms.plain_manifest is None else terms.plain_manifest


def plain_manifest(manifest: TaskManifest, terms: Terms) -> bytes:
    """The content that a task's manifest would have without its input record; empty if the task would have none."""
    plain = without_inputs(manifest)
    implied = TaskManifest(class_names=terms.class_names or numbered_classes(len(manifest.class_names)))
    return b"" if plain == (TaskManifest() if manifest.inputs is None else implied) else plain.to_bytes()


def stated_plain_manifest(manifest: TaskManifest, terms: Terms) -> BlobId | None:
    """The true `Terms.plain_manifest`. A false one could make unprepared data fit an encoder's task."""
    if manifest.inputs is None:
        return None
    content = plain_manifest(manifest, terms)
    return manifest_of([content]).id if content else NO_BLOB


def training_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why this installation cannot be a client of a task, with the next step; empty if it can."""
    return _without_torch("training") if task_profile(specification, terms).needs_torch else ""


def validation_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why this installation cannot validate a task, with the next step; empty if it can."""
    activity = task_profile(specification, terms).torch_validation
    return _without_torch(activity) if activity else ""


def _without_torch(activity: str) -> str:
    return "" if is_installed("torch") else f"{activity} needs {missing_package('torch')}"
