"""Resolves the `TaskModel` of a task from its specification, its terms and its manifest file."""

from collections.abc import Callable

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, task_model

from ._plain_manifest import stated_plain_manifest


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
