"""How a task's settings turn raw images or text into model inputs, and the manifest that records it.

Nothing here downloads an encoder: the settings may come from somebody else's file.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.manifest import EncoderSpec, ManifestError, Preprocessing, TaskManifest
from bflnode.fl.data.samples import DatasetError, Shard, is_saved_shard, printable
from bflnode.fl.encoders import EncoderError, resolve_encoder
from bflnode.fl.encoders.catalogue import built_in
from bflnode.fl.encoders.store import store_folder
from bflnode.fl.images.intensity import Intensity, common_range
from bflnode.fl.loaders.datasets import load, read_records
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.ingest.datasets import summary

from .builder import Spelling, TaskSettingsError, toml_spelling
from .task_file import TaskSettings

MAX_LISTED_CLASSES = 20
"""Classes in one message."""

_log = logging.getLogger(__name__)


def preprocessing_of(settings: TaskSettings, folder: Path, spell: Spelling = toml_spelling) -> Preprocessing:
    """The task's encoder and intensity range; an encoder's folder is relative to `folder`.

    Raises:
        TaskSettingsError: the encoder is unknown, or other settings do not suit its modality.
    """
    if not settings.encoder:
        return Preprocessing(intensity=settings.intensity)
    try:
        encoder = resolve_encoder(settings.encoder, folder)
    except EncoderError as error:
        raise TaskSettingsError(str(error)) from error
    columns = f"{spell('text', '')} and {spell('target', '')}"
    if encoder.modality == "image" and (settings.text or settings.target):
        raise TaskSettingsError(
            f"{encoder.name} encodes images: leave out {columns}, or use {spell('encoder', 'minilm')}"
        )
    if encoder.modality == "text" and settings.intensity:
        raise TaskSettingsError(f"{encoder.name} encodes text: leave out intensity, which is for images")
    if encoder.modality == "text" and not (settings.text and settings.target) and settings.has_model:
        raise TaskSettingsError(
            f"{encoder.name} encodes text from a table: name its text and label columns in {columns}"
        )
    return Preprocessing(encoder=encoder, intensity=settings.intensity)


def encoder_setting(encoder: EncoderSpec) -> str:
    """The value of `encoder` that names exactly this encoder on this machine."""
    return encoder.name if built_in(encoder.digest) else str(store_folder().absolute() / encoder.digest)


def load_options(settings: TaskSettings, folder: Path, spell: Spelling = toml_spelling) -> LoadOptions:
    """The options for reading a dataset for a new task; raises as `preprocessing_of`."""
    return LoadOptions(
        class_names=settings.classes or None,
        preprocessing=preprocessing_of(settings, folder, spell),
        text=settings.text,
        table=TableOptions(schema=settings.columns, target=settings.target),
        is_for_new_model=True,
        task_classes=settings.classes,
    )


def open_dataset(kind: str, path: Path | None, options: LoadOptions) -> tuple[Shard, Callable[[Shard], Shard]]:
    """Read a dataset, but leave the slow encoding to the caller, who may need only a subset or the classes.

    Returns:
        The labelled records, and a function that turns them, or a subset of them, into model inputs.
    """
    if options.preprocessing.encoder is None or (kind == "npz" and path is not None and _is_encoded(path)):
        return load(kind, path, options), lambda subset: subset
    records = read_records(kind, path, options)
    return records.shard, records.encode


def drafted_intensity(shards: Iterable[Shard]) -> dict[str, Intensity]:
    """The `intensity` setting for a task that is drafted from these datasets; empty if their images need none."""
    shards = list(shards)
    if any(shard.rules_out_intensity for shard in shards):
        _log.warning(
            "the new task gets no intensity range, because one would spoil the inverted images named above: each "
            "file's window applies, so leave `intensity` unset, despite any advice above to set it"
        )
        return {}
    intensity = common_range(shard.suggested_intensity for shard in shards)
    if intensity is None:
        return {}
    text = "the new task gets intensity = [%g, %g] for all sites and for prediction; a narrower range has more contrast"
    _log.warning(text, *intensity)
    return {"intensity": intensity}


def log_drafted_classes(shards: Iterable[Shard], classes: Sequence[str]) -> None:
    """Show the classes that a task takes from these datasets, rarest first: a code such as -1 may not be a class."""
    counts = dict.fromkeys(range(len(classes)), 0)
    for part in (part for shard in shards for part in (shard.train, shard.test)):
        for label, count in Counter(part.labels.tolist()).items():
            if (number := number_of(part.class_names[label], tuple(classes))) is not None:
                counts[number] += count
    rarest = sorted(counts, key=counts.__getitem__)[:MAX_LISTED_CLASSES]
    listed = ", ".join(f"{printable(classes[number])!r} ({counts[number]})" for number in rarest)
    more = f" and {len(classes) - len(rarest)} more" if len(classes) > len(rarest) else ""
    _log.warning("the new task gets %d classes, with these numbers of samples: %s%s", len(classes), listed, more)


def classifier_manifest(class_names: tuple[str, ...], preprocessing: Preprocessing) -> bytes:
    """The manifest of a built-in classifier; raises `TaskSettingsError`."""
    try:
        content = TaskManifest(class_names=class_names, preprocessing=preprocessing).to_bytes()
        TaskManifest.from_bytes(content)  # validators also check its size
    except ManifestError as error:
        raise TaskSettingsError(f"{error}: rename the classes") from error
    return content


def _is_encoded(path: Path) -> bool:
    with suppress(DatasetError):  # a user's own arrays
        return is_saved_shard(path) and summary(path).preprocessing.encoder is not None
    return False
