"""Fits an earlier model to a new task: compares what their inputs and outputs mean, and rebuilds the classifier head.

Equal tensor shapes prove little. Classes may be in another order, and a schema or an encoder may give other inputs
of the same size. Nothing here is random, because founders must each arrive at the same bytes.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np

from bflnode.fl.data.class_names import in_ascii
from bflnode.fl.data.manifest import LATEST_VERSION, NO_PREPROCESSING, Preprocessing, TaskManifest
from bflnode.fl.data.samples import numbered_classes, printable
from bflnode.fl.models.architectures import MASKED_BIAS, Architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.models.roles import DECISION
from bflnode.fl.tables.schemas.columns import SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

MAX_LISTED = 8
"""Names in one message."""

_ENCODING_FIELDS = ("unit", "centre", "scale", "transform", "levels")
"""The fields of a schema's column that decide which number a value becomes."""


class MismatchError(ValueError):
    """A model that is useless for a task. The message goes on after the model's name."""


@dataclass(frozen=True, slots=True)
class ModelInterface:
    """The meaning of a model's inputs and outputs.

    Attributes:
        class_names: in the order of the logits; numbers where the classes have no names.
        schema: None unless the inputs are a table's rows.
        preprocessing: the encoder and the intensity range.
    """

    class_names: tuple[str, ...]
    schema: Schema | None = None
    preprocessing: Preprocessing = NO_PREPROCESSING

    @classmethod
    def described_by(cls, description: ModelDescription) -> Self:
        """Read a model file's metadata; raises `ValueError` if its schema or manifest is malformed."""
        schema = Schema.from_bytes(description.schema.encode()) if description.schema else None
        manifest = TaskManifest.from_bytes(description.manifest.encode()) if description.manifest else TaskManifest()
        preprocessing = manifest.preprocessing.with_version(description.input_version)
        return cls(schema.class_names if schema else description.class_names, schema, preprocessing)


def input_warnings(earlier: ModelInterface, task: ModelInterface) -> list[str]:
    """Differences of the inputs that training can make up for. Each text goes on after the model's name.

    Raises:
        MismatchError: the inputs mean something else.
    """
    return list(_input_warnings(earlier, task))


def _input_warnings(earlier: ModelInterface, task: ModelInterface) -> Iterator[str]:
    used, wanted = earlier.preprocessing.encoder, task.preprocessing.encoder
    if used is not None and (wanted is None or wanted.digest != used.digest):
        raise MismatchError(f"was trained on embeddings of {used.name}: use that encoder, or leave out initial")
    if used is None and wanted is not None:
        yield f"names no encoder: make sure that it was trained on embeddings of {wanted.name}"
    if earlier.preprocessing.intensity != task.preprocessing.intensity:
        before, now = (list(one.preprocessing.intensity or ()) or "none" for one in (earlier, task))
        yield f"was trained with the intensity range {before}, and this task has {now}: it may start out worse"
    version = task.preprocessing.version or LATEST_VERSION
    if earlier.preprocessing.intensity is not None and earlier.preprocessing.version != version:
        yield (
            f"was trained with input version {earlier.preprocessing.version}, and this task reads DICOM polarity, "
            f"padding and lookup tables with version {version}: for such files its inputs differ"
        )
    if earlier.schema is not None and task.schema is not None:
        yield from _schema_warnings(earlier.schema, task.schema)
    elif earlier.schema is not None or task.schema is not None:
        lacking = "it" if earlier.schema is None else "this task"
        yield f"cannot be checked for its input columns, because {lacking} has no schema: make sure that they match"


def _schema_warnings(earlier: Schema, task: Schema) -> Iterator[str]:
    before, now = earlier.feature_names, task.feature_names
    if before != now:
        only = {"it": [one for one in before if one not in now], "this task": [one for one in now if one not in before]}
        detail = "; ".join(f"only {owner} has {_listed(names)}" for owner, names in only.items() if names)
        raise MismatchError(
            f"was trained on other input columns ({detail or 'their order differs'}): use the schema of its task, or "
            "leave out initial"
        )
    old, new = (
        {column.name: _encoding(column) for column in (*one.columns, one.numeric_target) if column}
        for one in (earlier, task)
    )
    if changed := [name for name in new if old.get(name) != new[name] or earlier.clip != task.clip]:
        yield (
            f"was trained with another unit, scaling or levels for {_listed(changed)}: it may start out worse, unless "
            "you use the schema of its task"
        )
    if earlier.target != task.target:
        yield f"predicts the column {earlier.target}, and this task predicts {task.target}"
    known = {one.name: one for one in earlier.classes}
    if redefined := [one.name for one in task.classes if known.get(one.name, one) != one]:
        yield f"was trained with other target values in the classes {_listed(redefined)}"


def _encoding(column: SchemaColumn) -> list[object]:
    return [getattr(column, name, None) for name in _ENCODING_FIELDS]


def with_classes(
    tensors: Tensors, earlier: Sequence[str], wanted: Sequence[str], model: Architecture
) -> tuple[Tensors, str]:
    """The tensors with a classifier head for the wanted classes, and a text on the change; empty if there is none.

    A known class keeps its row. A new class gets the mean of the earlier rows, so its logit starts at the mean logit
    and does not displace the earlier predictions.

    Raises:
        MismatchError: nothing of the model would remain, or it rules out classes.
    """
    if MASKED_BIAS in tensors.get(f"{DECISION}bias", ()):
        raise MismatchError(
            "is personalised, and cannot learn the classes that its site lacks: export it without --prior"
        )
    if tuple(earlier) == tuple(wanted):
        return tensors, ""
    has_names = [tuple(names) != numbered_classes(len(names)) for names in (earlier, wanted)]
    if not all(has_names) and len(earlier) == len(wanted) and set(earlier) != set(wanted):
        lacking = "this task has" if has_names[0] else "it has"
        order = _listed(earlier if has_names[0] else wanted)
        return (
            tensors,
            f"cannot be checked for its classes, because {lacking} no class names: make sure of the order {order}",
        )
    rows = _matching_rows(earlier, wanted)
    if rows == list(range(len(earlier))):
        return tensors, ""
    if set(rows) == {None} and model.name == "linear":
        raise MismatchError(
            f"predicts {_listed(earlier)}, and this task {_listed(wanted)}: use the same names, or leave out initial"
        )
    head = {}
    for name in (f"{DECISION}weight", f"{DECISION}bias"):
        mean = (sum(row.astype(np.float64) for row in tensors[name]) / np.float64(len(earlier))).astype(np.float32)
        head[name] = np.stack([mean if row is None else tensors[name][row] for row in rows])
    return {**tensors, **head}, _head_text(earlier, wanted, rows)


def _matching_rows(earlier: Sequence[str], wanted: Sequence[str]) -> list[int | None]:
    """Each wanted class's position in `earlier`. Case and accents count only where they tell classes apart."""
    old, new = ([in_ascii(name).casefold() for name in names] for names in (earlier, wanted))
    if len(set(old)) < len(old) or len(set(new)) < len(new):
        old, new = list(earlier), list(wanted)
    positions = {name: row for row, name in enumerate(old)}
    return [positions.get(name) for name in new]


def _head_text(earlier: Sequence[str], wanted: Sequence[str], rows: Sequence[int | None]) -> str:
    added = [name for name, row in zip(wanted, rows, strict=True) if row is None]
    dropped = [name for row, name in enumerate(earlier) if row not in rows]
    if len(added) == len(wanted):
        return f"has none of this task's classes, but {_listed(earlier)}: only its feature extractor is kept"
    if not added and not dropped:
        return "has its classes in another order: its classifier head is reordered for this task"
    changes = [f"{label}: {_listed(names)}" for label, names in (("untrained", added), ("dropped", dropped)) if names]
    return f"has other classes: those that this task shares keep their weights; {'; '.join(changes)}"


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_LISTED} more" if len(names) > MAX_LISTED else ""
    return ", ".join(map(printable, names[:MAX_LISTED])) + more
