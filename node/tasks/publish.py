"""Ordering a model: the task that becomes of what a requester writes.

A draft is complete before anything is written or sent, so that a requester can look at it first.

What belongs here: how specification, terms and files follow from an order. Its settings are in `tasks.task_file`, keys
in `requester`.
"""

import secrets
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from bflnode.consensus.blob import manifest_of
from bflnode.consensus.economy.terms import (
    BFLN_TERMS,
    MAX_CLASS_NAME,
    MAX_NAMED_CLASSES,
    SHAPLEY_TERMS,
    Election,
    Terms,
    approval_time_ms,
    contract_faults,
    seal_of,
)
from bflnode.consensus.edition import Rules
from bflnode.consensus.genesis import DEFAULTS_BY_RULE, default_deadlines, default_task
from bflnode.consensus.keys import parse_account
from bflnode.consensus.specification import PERMILLE, Deadlines, Rule, Similarity, TaskSpecification, Weighting
from bflnode.consensus.transaction import TaskPublish
from bflnode.consensus.types import TOKEN, BlobId, Hash
from bflnode.fl.architectures import DENSE, Architecture, UnknownArchitecture, architecture
from bflnode.fl.class_names import in_ascii
from bflnode.fl.datasets import LoadOptions
from bflnode.fl.file_tree import Progress, silent
from bflnode.fl.model_file import ModelFileError, read_model
from bflnode.fl.partition import subset
from bflnode.fl.pretrained import adopted
from bflnode.fl.prototypes import serialize_samples
from bflnode.fl.samples import DatasetError, LabelledData, joined, numbered_classes
from bflnode.fl.weights import MAX_HEADER_SIZE, InvalidWeights, parse
from bflnode.node.config.home import HomeError, expanded
from bflnode.node.data.datasets import MAX_SAMPLE_FILES_BYTES, read_data
from bflnode.node.formatting import duration
from bflnode.node.keys.sealing import seal
from bflnode.node.workers.aggregation_jobs import choice_value

from .task_file import MILLI, PERCENT, Order, Times

MOST_PROBE_SAMPLES = 640
"""A learning round draws some tens of one class of them."""

MOST_VALIDATION_SAMPLES = 1000
"""Every validator measures each valued model on all of them."""

MOST_PARTICIPANTS = 20
"""Who may take part where more than the expected ones want to."""

LARGEST_START = 4
"""A published model's file has at most so many times the bytes of ours: more classes, and longer numbers."""

AS_ONE_MODEL: Mapping[str, Any] = {
    "weighting": Weighting.SAMPLES,
    "step_permille": PERMILLE,
    "momentum_permille": 0,
    "shared_permille": PERMILLE,
    "clusters": 1,
}
"""How models of tables are combined: to one for all, by samples. Sites differ sixfold in size, and have few rows.
With differential privacy images are too: noise hides who is like whom, and a mean of few models keeps more of it.

With one cluster all are paid alike: a hospital whose patients are unlike the others' has no smaller part in the model.
"""


class OrderError(HomeError):
    """An order that no task can be made of; the message says why and what to do."""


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
class _Samples:
    """What a requester's own data say; None where there are none."""

    probe: LabelledData | None
    validation: LabelledData | None

    @property
    def any(self) -> LabelledData | None:
        return self.probe or self.validation


def draft(order: Order, folder: Path, progress: Progress = silent) -> Draft:
    """Make a task of an order, with its files; writes nothing.

    Args:
        order: what is wanted.
        folder: where files are that it names.
        progress: of reading samples.

    Raises:
        OrderError: it makes no sense, or its data or initial model can't be used.
    """
    try:
        samples = _read_samples(order, folder, progress)
        names = _class_names(order, samples)
        model = _architecture(order, samples, names)
        for data in filter(None, (samples.probe, samples.validation)):
            _require_fit(data, model)
        initial = _initial_model(order, folder, model)
    except (DatasetError, UnknownArchitecture) as error:
        raise OrderError(str(error)) from error
    key = None if samples.validation is None else Hash(secrets.token_bytes(32))
    probe = b"" if samples.probe is None else _serialized(samples.probe)
    validation = b"" if samples.validation is None or key is None else seal(_serialized(samples.validation), key)
    schema = b"" if order.columns is None else order.columns.to_bytes()
    specification = _specification(order, model, tuple(map(_blob_id, (initial, probe, validation))))
    terms = _terms(order, key, names, _blob_id(schema))
    fault = next(contract_faults(specification, terms), None)
    if fault is not None:
        raise OrderError(f"{fault.field.partition('.')[2]} {fault.text}; {fault.remedy}")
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


def _read_samples(order: Order, folder: Path, progress: Progress = silent) -> _Samples:
    if bool(order.validation) != (order.pay == "shapley"):
        remedy = "name a file or folder" if not order.validation else 'leave it out, or set pay = "shapley"'
        raise OrderError(f'validation is for pay = "shapley" and needed there: {remedy}')
    superfluous = sorted(order.model_fields_set & {"valued", "centres", "split"})
    if superfluous and order.pay != "shapley":
        raise OrderError(f'{superfluous[0]} is for pay = "shapley": leave it out, or set that')
    if order.rule == "paa" and not order.probe:
        raise OrderError("under the rule paa models are compared on samples: name a file or folder in probe")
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
    return _Samples(probe, read(order.validation, MOST_VALIDATION_SAMPLES, options))


def _class_names(order: Order, samples: _Samples) -> tuple[str, ...]:
    """Names for the chain: those in the order, else of the schema or own data unless these are mere numbers."""
    if order.columns is not None:
        found = order.columns.class_names
        if order.classes not in ((), found):
            raise OrderError("classes stand in the schema already: leave them out beside it")
    elif order.classes:
        return order.classes
    else:
        found = () if samples.any is None else tuple(map(in_ascii, samples.any.class_names))
    is_short = len(found) <= MAX_NAMED_CLASSES and all(name.isascii() and len(name) <= MAX_CLASS_NAME for name in found)
    return found if is_short and found != numbered_classes(len(found)) else ()


def _architecture(order: Order, samples: _Samples, names: tuple[str, ...]) -> Architecture:
    """The model: as it is named, or with shape and classes of the own data."""
    if order.columns is not None:
        kind, _, rest = order.architecture.partition("/")
        shape = f"1x1x{order.columns.features}/{len(order.columns.classes)}"
        if rest not in ("", shape):
            raise OrderError(
                f"architecture {order.architecture} doesn't fit the schema: write {kind}, or {kind}/{shape}"
            )
        return architecture(f"{kind}/{shape}")
    if "/" not in order.architecture:
        if samples.any is None:
            raise OrderError(
                f"architecture {order.architecture!r} doesn't say what the data look like: give a whole id such as "
                f"{order.architecture}/3x64x64/7 (channels, height, width, classes), or samples in probe"
            )
        shape = "x".join(map(str, samples.any.input_shape))
        return architecture(f"{order.architecture}/{shape}/{samples.any.classes}")
    model = architecture(order.architecture)
    if len(names) not in (0, model.classes):
        raise OrderError(
            f"architecture {model.id} has {model.classes} classes, the order {len(names)}: change one of both"
        )
    return model


def _require_fit(data: LabelledData, model: Architecture) -> None:
    if (data.input_shape, data.classes) != (model.input_shape, model.classes):
        raise OrderError(
            f"the samples are {data.input_shape} with {data.classes} classes, models of {model.id} take "
            f"{model.input_shape} and {model.classes}: name all classes in order, or choose another architecture"
        )


def _initial_model(order: Order, folder: Path, model: Architecture) -> bytes:
    if order.initial:
        return read_start(folder / expanded(order.initial), model)
    if order.epsilon and model.name not in DENSE:
        raise OrderError(
            f"with epsilon {model.name} learns only to decide, and has to see already: name a model in `initial` that "
            "was trained on public images, or take linear or mlp"
        )
    return model.initial_weights(order.seed)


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
        "take one that was learnt with this architecture (`bflnode task result`, `bflnode model get`), or for a "
        "resnet18 a published one"
    )
    if len(content) > most:
        size = f"more than {most} bytes, the architecture's weights have {model.size_bytes}"
        raise OrderError(f"{path} is no model of {model.id} ({size}): {remedy}")
    weights = content
    with suppress(ModelFileError):  # `parse` says what is wrong
        weights, _ = read_model(content)
    try:
        parse(weights, model.table)
    except InvalidWeights as error:
        published = adopted(content, model)
        if published is None:
            raise OrderError(f"{path} is no model of {model.id} ({error}): {remedy}") from error
        return published
    return weights


def _specification(order: Order, model: Architecture, files: tuple[BlobId, ...]) -> TaskSpecification:
    initial_model, probe_set, validation_set = files
    rule = Rule[choice_value(order.rule)]
    is_one = order.columns is not None or order.epsilon > 0
    settings: dict[str, Any] = {**DEFAULTS_BY_RULE[rule], **(AS_ONE_MODEL if is_one else {})}
    settings["similarity"] = Similarity.PROTOTYPES if order.probe else Similarity.UPDATES
    standard = default_task(
        name=order.name,
        architecture=model.id,
        classes=model.classes,
        model_bytes=model.size_bytes,
        initial_model=initial_model,
        probe_set=probe_set,
    )
    return replace(
        standard,
        validation_set=validation_set,
        rounds=order.rounds,
        reward=round(order.reward * TOKEN),
        clients_start=order.participants,
        clients_min=order.min_participants or 2 * order.participants // 3 + 1,
        clients_max=max(MOST_PARTICIPANTS, order.participants),
        rule=rule,
        **settings,
        deadlines=_deadlines(order.times),
        epochs=order.training.epochs,
        batch_size=order.training.batch_size,
        learning_rate_micro=round(order.training.learning_rate * 10**6),
    )


def _deadlines(times: Times) -> Deadlines:
    return replace(default_deadlines(), registration_ms=1000 * times.registration, commit_ms=1000 * times.training)


def _terms(order: Order, key: Hash | None, names: tuple[str, ...], schema: BlobId) -> Terms:
    pay = BFLN_TERMS if key is None else _pay_by_worth(order, key)
    return replace(
        pay,
        election=Election[order.election.upper()],
        class_names=names,
        schema=schema,
        epsilon_milli=round(order.epsilon * MILLI),
        approval_ms=1000 * (order.times.approval or 0),
    )


def _pay_by_worth(order: Order, key: Hash) -> Terms:
    return replace(
        SHAPLEY_TERMS,
        value=round(order.split.value * PERCENT),
        reputation=round(order.split.reputation * PERCENT),
        aggregator=round(order.split.aggregator * PERCENT),
        centre=round(order.split.centre * PERCENT),
        valued_rounds=order.valued,
        seal=seal_of(key),
        centres=tuple(map(parse_account, order.centres)),
    )


def _serialized(data: LabelledData) -> bytes:
    return serialize_samples(data.inputs, data.labels)


def _blob_id(content: bytes) -> BlobId:
    """The id that a file will have; zero where there is none."""
    return manifest_of([content]).id if content else BlobId(bytes(32))
