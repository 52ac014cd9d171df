"""The probe set of a task on images that compares prototypes and names no samples."""

from math import prod

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.data.generated_images import generated_images
from bflnode.fl.data.samples import Inputs, Labels
from bflnode.fl.models.architectures import MAX_SIDE, UnknownArchitecture, architecture
from bflnode.fl.models.task_model import TaskModel

from .task_file import TaskSettings

GENERATED_PROBE_NOTE = "The probe set consists of generated images. To publish real samples instead, set probe."

PROBES = 4
"""The set has this many times the samples of one round's probe, so that rounds differ."""


def probe_shape(settings: TaskSettings) -> tuple[int, int, int] | None:
    """The shape of a task's inputs, if they are known to be pixels from 0 to 1."""
    if settings.encoder or settings.columns is not None:
        return None
    if (module := settings._module) is not None:
        shape = () if module.loads_data else module.input_shape
    else:
        try:
            shape = architecture(settings.architecture).input_shape
        except UnknownArchitecture:
            return None
    return _image_shape(shape)


def generated_probe(settings: TaskSettings) -> tuple[Inputs, Labels] | None:
    """Inputs and labels, all of the first class; None if the task names a probe set or has no `probe_shape`."""
    if settings.probe or (shape := probe_shape(settings)) is None:
        return None
    return _samples(shape, settings.psi)


def has_generated_probe(specification: TaskSpecification, model: TaskModel) -> bool:
    """Whether a published task's probe set is the generated one, which a copy of the task gets again."""
    from bflnode.fl.recipes.module_samples import pack_samples

    module = model.manifest.module
    shape = _image_shape(module.input_shape if module else model.network.input_shape)
    if shape is None:
        return False
    content = (pack_samples if module else serialize_samples)(*_samples(shape, specification.psi))
    return manifest_of([content]).id == specification.probe_set


def _image_shape(shape: tuple[int, ...]) -> tuple[int, int, int] | None:
    return shape if len(shape) == 3 and min(shape[1:]) > 1 and max(shape) <= MAX_SIDE else None


def _samples(shape: tuple[int, int, int], psi: int) -> tuple[Inputs, Labels]:
    from bflnode.node.ingest.datasets import MAX_SAMPLE_FILES_BYTES

    count = min(PROBES * psi, MAX_SAMPLE_FILES_BYTES // 4 // (prod(shape) + 8))
    images = generated_images(shape, count)
    return images.inputs, images.labels
