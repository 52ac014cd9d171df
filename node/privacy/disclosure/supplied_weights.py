"""Tells weights that a requester may have crafted from those that a site can reproduce."""

from functools import lru_cache

from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.models.architectures import UnknownArchitecture, architecture
from bflnode.fl.models.model_file import header_size
from bflnode.node.ingest.datasets import MAX_REMEMBERED
from bflnode.node.privacy.context import TaskView

DEFAULT_SEED = 1
"""The default of the task setting `seed`. The chain does not record a task's seed."""


def starts_from_supplied_weights(task: TaskView) -> bool:
    """Whether a training task's initial model is neither agreed by all founders nor its architecture's default."""
    if task.is_founding:
        return False
    if task.profile.needs_code_approval:
        return True
    specification = task.specification
    return specification.initial_model not in _default_models(specification.architecture)


@lru_cache(maxsize=MAX_REMEMBERED)
def _default_models(architecture_id: str) -> tuple[BlobId, ...]:
    """The random weights of gradient training, and the zeros of the other solvers."""
    try:
        random = architecture(architecture_id).initial_weights(DEFAULT_SEED)
    except UnknownArchitecture:
        return ()
    zeros = random[: header_size(random)].ljust(len(random), b"\0")
    return manifest_of([random]).id, manifest_of([zeros]).id
