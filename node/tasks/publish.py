"""Drafts a task for publication: reads the samples and the model that its settings name, and calls the builder.

A draft is complete before anything is written or sent, so that the requester can review it.
"""

import logging
import secrets
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from bflnode.consensus.blob import manifest_of
from bflnode.consensus.economy.terms import (
    MAX_CLASS_NAME,
    MAX_NAMED_CLASSES,
    approval_time_ms,
)
from bflnode.consensus.edition import Rules
from bflnode.consensus.transaction import TaskPublish
from bflnode.consensus.types import BlobId, Hash
from bflnode.fl.architectures import NAMES, Architecture, UnknownArchitecture, architecture
from bflnode.fl.class_names import in_ascii
from bflnode.fl.datasets import KINDS, LoadOptions
from bflnode.fl.file_tree import Progress, silent
from bflnode.fl.model_file import ModelFileError, read_model
from bflnode.fl.partition import subset
from bflnode.fl.pretrained import adopted
from bflnode.fl.prototypes import serialize_samples
from bflnode.fl.samples import DatasetError, LabelledData, joined, numbered_classes
from bflnode.fl.weights import MAX_HEADER_SIZE, InvalidWeights, parse
from bflnode.node.config.home import expanded
from bflnode.node.data.datasets import MAX_SAMPLE_FILES_BYTES, read_data
from bflnode.node.formatting import duration
from bflnode.node.keys.sealing import seal

from .builder import AS_ONE_MODEL as AS_ONE_MODEL  # as released, importable from here
from .builder import MOST_PARTICIPANTS as MOST_PARTICIPANTS
from .builder import OrderError as OrderError
from .builder import (
    TaskInputs,
    build_specification,
    build_terms,
    check_settings,
    check_task,
    needs_probe_set,
    unused_settings,
)
from .task_file import TaskSettings

_log = logging.getLogger(__name__)

MOST_PROBE_SAMPLES = 640
"""A learning round draws some tens of one class of them."""

MOST_VALIDATION_SAMPLES = 1000
"""Every validator measures each valued model on all of them."""

LARGEST_START = 4
"""A published model's file has at most so many times the bytes of ours: more classes, and longer numbers."""


@dataclass(frozen=True, slots=True)
class Draft:
    """A task that is ready to be published.

    Attributes:
        body: what is sent.
        files: what its validators fetch from the requester.
        key: opens the validation set; None without one.
    """

    body: TaskPublish
    files: tuple[bytes, ...]
    key: Hash | None


@dataclass(frozen=True, slots=True)
class Samples:
    """A task's probe set and validation set; None where it names none."""

    probe: LabelledData | None
    validation: LabelledData | None

    @property
    def any(self) -> LabelledData | None:
        """Either set, for its input shape and classes."""
        return self.probe or self.validation


def draft(order: TaskSettings, folder: Path, progress: Progress = silent) -> Draft:
    """Build a task and its files without writing anything; paths in the settings are relative to `folder`.

    Raises:
        OrderError: the settings conflict, or the samples or the initial model cannot be used.
    """
    check_publishable(order)
    warn_of_unused(order)
    return draft_with_samples(order, folder, read_samples(order, folder, progress))


def check_publishable(settings: TaskSettings) -> None:
    """Refuse settings that conflict, have no effect, or lack the samples that they need.

    Raises:
        OrderError: names the setting.
    """
    if settings.probe_mode != "public":
        raise OrderError("an aggregator could cancel a round by withholding its probe: leave out probe_mode")
    check_settings(settings)
    if settings.pay == "shapley" and not settings.validation:
        raise OrderError('pay = "shapley" needs a validation set: name a file or folder in validation')
    if needs_probe_set(settings) and not settings.probe:
        raise OrderError('prototypes need samples: name a file or folder in probe, or set similarity = "updates"')
    for key, message in unused_settings(settings):
        if key not in ("probe", "training.batch_size"):  # files written for a release may have these
            raise OrderError(message)


def warn_of_unused(settings: TaskSettings) -> None:
    """Log the settings that have no effect."""
    for _, message in unused_settings(settings):
        _log.warning("%s", message)


def draft_with_samples(order: TaskSettings, folder: Path, samples: Samples) -> Draft:
    """Like `draft`, for checked settings whose samples have been read."""
    try:
        names = _class_names(order, samples)
        model = _architecture(order, samples, names)
        for data in filter(None, (samples.probe, samples.validation)):
            _require_fit(data, model)
        initial = initial_weights(order, folder, model)
    except (DatasetError, UnknownArchitecture) as error:
        raise OrderError(str(error)) from error
    key = None if samples.validation is None else Hash(secrets.token_bytes(32))
    probe = b"" if samples.probe is None or not needs_probe_set(order) else _serialized(samples.probe)
    validation = b"" if samples.validation is None or key is None else seal(_serialized(samples.validation), key)
    schema = b"" if order.columns is None else order.columns.to_bytes()
    inputs = TaskInputs(model.id, model.classes, model.size_bytes, *map(_blob_id, (initial, probe, validation)))
    specification = build_specification(order, inputs)
    terms = replace(build_terms(order, key, _blob_id(schema)), class_names=names)
    check_task(specification, terms)
    return Draft(TaskPublish(specification, terms), tuple(filter(None, (initial, probe, validation, schema))), key)


def waiting_text(body: TaskPublish, rules: Rules) -> str:
    """When a task would start or be cancelled, with the settings of the task file that change it."""
    task, registration_ms = body.specification, body.specification.deadlines.registration_ms
    start = f"starts once {task.clients_start} have registered"
    if task.clients_min < task.clients_start:
        start += f", or after {duration(registration_ms)} (times.registration) with {task.clients_min}"
        start += " (min_participants)"
    approval_ms = approval_time_ms(task, body.terms, rules)
    setting = "times.approval" if approval_ms else "twice times.registration"
    return f"{start}; with fewer it is cancelled after {duration(approval_ms or 2 * registration_ms)} ({setting})"


def with_absolute_paths(table: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Settings whose paths no longer depend on the folder of their file."""
    resolved = dict(table)
    for key in ("initial", "probe", "validation"):
        if (source := table.get(key)) and isinstance(source, str):
            kind, separator, path = source.partition(":")
            if key == "initial" or kind not in KINDS:
                kind, separator, path = "", "", source
            resolved[key] = f"{kind}{separator}{folder.absolute() / expanded(path)}" if path else source
    return resolved


def read_samples(settings: TaskSettings, folder: Path, progress: Progress = silent) -> Samples:
    """Read the probe set and the validation set that the settings name.

    Raises:
        OrderError: they cannot be read.
    """
    try:
        return _read_samples(settings, folder, progress)
    except (DatasetError, UnknownArchitecture) as error:
        raise OrderError(str(error)) from error


def samples_for(settings: TaskSettings, folder: Path, model: Architecture, class_names: tuple[str, ...]) -> Samples:
    """Like `read_samples`, where a dataset has already decided the model and the classes."""
    samples = read_samples(settings.model_copy(update={"architecture": model.id, "classes": class_names}), folder)
    for data in filter(None, (samples.probe, samples.validation)):
        _require_fit(data, model)
    return samples


def complete_architecture(name: str, default: str) -> str:
    """An architecture id for `name`, which may be empty or lack its shape; `default` is an id that fits the data."""
    return f"{name}/{default.partition('/')[2]}" if name in NAMES else name or default


def fixed_input_shape(name: str) -> tuple[int, int, int] | None:
    """The input shape in an architecture id; None if `name` leaves it to the data."""
    return architecture(name).input_shape if name and name not in NAMES else None


def _read_samples(order: TaskSettings, folder: Path, progress: Progress = silent) -> Samples:
    shape = architecture(order.architecture).input_shape if "/" in order.architecture else None
    options = LoadOptions(
        class_names=order.classes or None, input_shape=shape, progress=progress, is_for_new_model=True
    )

    def read(source: str, most: int, options: LoadOptions = options) -> LabelledData | None:
        if not source:
            return None
        shard = read_data(source, options, folder)
        whole = joined(shard.train, shard.test)
        fitting = MAX_SAMPLE_FILES_BYTES // 2 // (whole.inputs[0].nbytes + whole.labels.itemsize)
        return subset(whole, min(most, fitting, len(whole)), order.seed)

    probe = read(order.probe, MOST_PROBE_SAMPLES)
    if probe is not None:  # the same shape and labels in both
        options = replace(options, input_shape=probe.input_shape)
        if probe.class_names != numbered_classes(probe.classes):
            options = replace(options, class_names=probe.class_names)
    return Samples(probe, read(order.validation, MOST_VALIDATION_SAMPLES, options))


def _class_names(order: TaskSettings, samples: Samples) -> tuple[str, ...]:
    """Names for the chain: those in the order, else of the schema or own data unless these are mere numbers."""
    if order.columns is not None:
        found = order.columns.class_names
        if order.classes not in ((), found):
            raise OrderError("the schema already defines the classes: leave out `classes`")
    elif order.classes:
        return order.classes
    else:
        found = () if samples.any is None else tuple(map(in_ascii, samples.any.class_names))
    is_short = len(found) <= MAX_NAMED_CLASSES and all(name.isascii() and len(name) <= MAX_CLASS_NAME for name in found)
    return found if is_short and found != numbered_classes(len(found)) else ()


def _architecture(order: TaskSettings, samples: Samples, names: tuple[str, ...]) -> Architecture:
    """The model: as it is named, or with shape and classes of the own data."""
    if order.columns is not None:
        kind, _, rest = order.architecture.partition("/")
        shape = f"1x1x{order.columns.features}/{len(order.columns.classes)}"
        if rest not in ("", shape):
            raise OrderError(
                f"architecture {order.architecture} does not fit the schema: write {kind}, or {kind}/{shape}"
            )
        return architecture(f"{kind}/{shape}")
    if "/" not in order.architecture:
        if samples.any is None:
            raise OrderError(
                f"architecture {order.architecture!r} has no input shape: give a full id such as "
                f"{order.architecture}/3x64x64/7 (channels, height, width, classes), or samples in probe"
            )
        shape = "x".join(map(str, samples.any.input_shape))
        return architecture(f"{order.architecture}/{shape}/{samples.any.classes}")
    model = architecture(order.architecture)
    if len(names) not in (0, model.classes):
        raise OrderError(
            f"architecture {model.id} has {model.classes} classes, but {len(names)} are named: change one of them"
        )
    return model


def _require_fit(data: LabelledData, model: Architecture) -> None:
    if (data.input_shape, data.classes) != (model.input_shape, model.classes):
        raise OrderError(
            f"the samples are {data.input_shape} with {data.classes} classes, models of {model.id} take "
            f"{model.input_shape} and {model.classes}: name all classes in order, or choose another architecture"
        )


def initial_weights(settings: TaskSettings, folder: Path, model: Architecture) -> bytes:
    """The pretrained weights that the settings name, or else random ones; raises as `read_start`."""
    if settings.initial:
        return read_start(folder / expanded(settings.initial), model)
    return model.initial_weights(settings.seed)


def read_start(path: Path, model: Architecture) -> bytes:
    """Canonical weights to start from: an earlier result, or what becomes of a published model.

    Raises:
        OrderError: the file can't be read, or has no weights for this architecture.
    """
    most = LARGEST_START * model.size_bytes + MAX_HEADER_SIZE
    try:
        with path.open("rb") as file:
            content = file.read(most + 1)
    except OSError as error:
        remedy = "put the file there, or name another one in `initial`"
        raise OrderError(f"cannot read the initial model {path}: {error.strerror}: {remedy}") from error
    remedy = (
        "use a model trained with this architecture (`bflnode task result`, `bflnode model get`), or for a "
        "resnet18 a published one"
    )
    if len(content) > most:
        size = f"more than {most} bytes, the architecture's weights have {model.size_bytes}"
        raise OrderError(f"{path} is not a model of {model.id} ({size}): {remedy}")
    weights = content
    with suppress(ModelFileError):  # `parse` says what is wrong
        weights, _ = read_model(content)
    try:
        parse(weights, model.table)
    except InvalidWeights as error:
        published = adopted(content, model)
        if published is None:
            raise OrderError(f"{path} is not a model of {model.id} ({error}): {remedy}") from error
        return published
    return weights


def _serialized(data: LabelledData) -> bytes:
    return serialize_samples(data.inputs, data.labels)


def _blob_id(content: bytes) -> BlobId:
    """The id that a file will have; zero where there is none."""
    return manifest_of([content]).id if content else BlobId(bytes(32))
