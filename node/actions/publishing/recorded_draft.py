"""Gives the draft of a built-in classifier the input record of the requester's dataset. A recipe finds its own."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import DatasetError, numbered_classes
from bflnode.fl.models.model_file import read_model
from bflnode.fl.tensors.weights import MAX_FILE_SIZE
from bflnode.node.actions.datasets import require_code_access
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.task_model import stated_plain_manifest
from bflnode.node.tasks.input_records import public_built_in_record
from bflnode.node.tasks.publish import Draft


def with_input_record(home: Home, draft: Draft, dataset: str) -> Draft:
    """The draft with a record in its manifest, if there is one that says something.

    It is that of the named dataset, or of the home's only one. Without a dataset that fits, it is the initial model's.
    """
    settings, manifest, terms = draft.settings, draft.model.manifest, draft.body.terms
    assert settings is not None, "a draft keeps its settings"
    if not settings.defines_inputs or manifest.preprocessing or draft.schema or not settings.has_model:
        return draft
    names = manifest.class_names or terms.class_names or numbered_classes(draft.model.classes)
    if (path := _fitting_dataset(home, draft, dataset, names)) is not None:
        record = public_built_in_record(path, may_publish=_may_publish(home, path))
    else:
        record = _initial_record(Path(settings.initial)) if settings.initial else None
    if record is None:
        return draft
    manifest = TaskManifest(class_names=names, inputs=record)
    content = manifest.to_bytes()
    terms = replace(terms, manifest=manifest_of([content]).id, plain_manifest=stated_plain_manifest(manifest, terms))
    files = (*(draft.files[:-1] if draft.manifest else draft.files), content)
    return replace(draft, body=replace(draft.body, terms=terms), files=files, manifest=content)


def _fitting_dataset(home: Home, draft: Draft, name: str, class_names: tuple[str, ...]) -> Path | None:
    store = DatasetStore.of(home)
    if len(names := [name] if name else store.names()) == 1:
        with suppress(DatasetError):  # the review reports it
            known = summary(path := store.path(names[0]))
            has_classes = known.class_names in (class_names, numbered_classes(len(class_names)))
            if has_classes and not known.misfit(draft.body.specification, draft.body.terms, is_named=True):
                return path
    return None


def _may_publish(home: Home, dataset: Path) -> bool:
    try:
        require_code_access(home, dataset, is_published=True)
    except PolicyError:
        return False
    return True


def _initial_record(path: Path) -> InputRecord | None:
    """Only the record in the manifest, which is public already. Drafting has checked the file."""
    with path.open("rb") as file:
        description = read_model(file.read(min(path.stat().st_size, MAX_FILE_SIZE)))[1]
    if description is None or not description.manifest:
        return None
    return TaskManifest.from_bytes(description.manifest.encode()).inputs
