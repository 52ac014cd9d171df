"""The model of a task that waits for its data owner, and the commands that prepare a dataset for it."""

import shlex

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel
from bflnode.node.config.home import Home
from bflnode.node.task_model import model_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError

from .context import TaskView
from .guarantee import is_of_table


def manifest_model(home: Home, task: TaskView) -> TaskModel | None:
    """The model of a task with a manifest; None for other tasks, and if the manifest is missing or invalid."""
    return stored_model(home, task.specification, task.terms)


def stored_model(home: Home, specification: TaskSpecification, terms: Terms | None) -> TaskModel | None:
    """As `manifest_model`, for a task's two records."""
    blob = manifest_id(terms)
    if blob == NO_BLOB:
        return None
    try:
        blobs = BlobStore(home.blobs, is_shared=True)
        return model_of(specification, terms, blobs.get) if blobs.size(blob) <= MAX_MANIFEST_BYTES else None
    except StorageError, UnknownArchitecture:
        return None


def missing_dataset_text(home: Home, task: TaskView) -> str:
    """How to add a dataset for a task that none fits."""
    if task.profile.trains_module and task.profile.takes_imported_data:
        command = f"bflnode data add NAME SOURCE --task {task.key[:12]}"
        text = f"no dataset fits it: run `{command}`, then `bflnode recipe add`"
        if (count := task.specification.classes) > 1 and not (task.terms and task.terms.class_names):
            text += (
                f". The task does not name its {count} classes, so a dataset with fewer cannot fit: the requester can "
                "publish it again with --approve, or list them in the recipe's CLASSES"
            )
        return text
    if not task.profile.defines_inputs:
        return "no dataset is prepared for it: run `bflnode data add NAME folder:PATH`, then `bflnode recipe add`"
    if manifest_id(task.terms) == NO_BLOB and is_of_table(task.terms):
        return (
            "no dataset fits it: register a table that offers its columns, or import one under a new name with "
            f"`bflnode data add NEW FILE --task {task.key[:12]}`. Reject it if it asks for a column that you withhold"
        )
    model = manifest_model(home, task)
    encoder = None if model is None else model.manifest.preprocessing.encoder
    fetch = "" if encoder is None else f"`bflnode encoder fetch {shlex.quote(encoder.name)}`, then "
    source = "TABLE --text COLUMN --outcome COLUMN" if encoder and encoder.modality == "text" else "SOURCE"
    return f"no dataset is prepared for it: run {fetch}`bflnode data add NAME {source} --task {task.key[:12]}`"
