"""The id of a task's manifest without its input record, which describes data and demands nothing of it."""

from bflnode.consensus.chain.terms import Terms, manifest_id
from bflnode.consensus.codec.types import BlobId


def plain_manifest_id(terms: Terms | None) -> BlobId:
    """The id that datasets and earlier tasks are compared with; `NO_BLOB` if the task takes data as it is."""
    return manifest_id(terms) if terms is None or terms.plain_manifest is None else terms.plain_manifest
