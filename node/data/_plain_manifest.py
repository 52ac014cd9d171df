"""A task's manifest without its input record, which describes data and demands nothing of it."""

from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.manifest import TaskManifest, without_inputs
from bflnode.fl.data.samples import numbered_classes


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
