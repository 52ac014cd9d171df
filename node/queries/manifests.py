"""A task's manifest and model, as far as this node knows them: the manifest is a file that may not have arrived yet."""

from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import NO_BLOB, manifest_id
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, task_model
from bflnode.node.api import learning_types
from bflnode.node.api.errors import missing_manifest
from bflnode.node.api.methods import NodeApi
from bflnode.node.task_model import plain_manifest_id
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError


def stored_manifest(blobs: BlobStore | None, task: Task) -> bytes | None:
    """The content of a task's manifest: empty if the task has none, None if this node does not have it."""
    blob = manifest_id(task.terms)
    if blob == NO_BLOB:
        return b""
    try:
        # A requester can name any stored file, a large model too.
        return blobs.get(blob) if blobs is not None and 0 < blobs.size(blob) <= MAX_MANIFEST_BYTES else None
    except MissingError:
        return None


def known_model(blobs: BlobStore | None, task: Task) -> TaskModel | None:
    """A task's model; None if its manifest is missing or invalid, or its architecture unknown."""
    content = stored_manifest(blobs, task)
    try:
        return None if content is None else task_model(task.specification.architecture, content)
    except UnknownArchitecture:
        return None


def model_label(task: Task, model: TaskModel | None) -> str:
    """The model's description for people, or the architecture id if the model is unknown. An analysis is named."""
    if not (profile := profile_of(task)).has_model:
        return profile.label
    return task.specification.architecture if model is None else model.label


def task_class_names(task: Task, model: TaskModel | None) -> list[str]:
    """Class names from the manifest, or else from the terms; empty if the task names none."""
    if model is not None and model.manifest.class_names and plain_manifest_id(task.terms) != NO_BLOB:
        return list(model.manifest.class_names)
    return [] if task.terms is None else list(task.terms.class_names)


def manifest_json(blobs: BlobStore, task: Task) -> learning_types.Manifest:
    """The response of the method `manifest`."""
    blob, content = manifest_id(task.terms), stored_manifest(blobs, task)
    return {
        "task": task.id.hex(),
        "id": "" if blob == NO_BLOB else blob.hex(),
        "content": None if content is None else content.decode("ascii", errors="replace"),
    }


def query_model(reader: NodeApi, task: learning_types.TaskDetails) -> TaskModel:
    """A task's model, for commands. Only tasks with a manifest need a request.

    Raises:
        InspectionError: the node does not have the manifest.
        UnknownArchitecture: this version does not know the model, or the manifest is invalid.
    """
    content = reader.manifest(task["id"])["content"] if (task["terms"] or {}).get("manifest") else ""
    if content is None:
        raise missing_manifest(task["name"])
    return task_model(task["architecture"], content.encode())
