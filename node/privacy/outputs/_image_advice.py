"""Advice for a site whose images fail the label check, although their labels may be right."""

from contextlib import suppress

from bflnode.fl.data.samples import DatasetError
from bflnode.node.data.datasets import summary
from bflnode.node.privacy.datasets.store import DatasetStore

POLARITY_ADVICE = (
    "compare a few images with another site's, since reversed polarity (dark on light, against light on dark) has the "
    "same effect: invert such images, as with `PIL.ImageOps.invert`, and import them again"
)


def holds_images(store: DatasetStore | None, dataset: str) -> bool:
    """Whether a dataset's samples are pixels. Table rows and embeddings have a height of 1."""
    with suppress(DatasetError):  # `doctor` reports a damaged file
        return store is not None and min(summary(store.path(dataset)).input_shape[1:]) > 1
    return False
