"""A site's sums in a task on class means. The privacy guarantee rests on this module alone.

With x an embedding of at most unit length, c the centre, S the class sums of all sites and u(v) = v / |v|:

    centre        sum x | count                                          a person's rows share the weight 1
    class sums    sum u(x - c) for each class                            a person's matrix is clipped to norm 1
    calibration   sum (confidence - 1/2) per scale | sum (correct - 1/2)   a person's rows share the weight 1

The bounds hold for any stored inputs, and for any finite centre and class sums that other members choose.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from math import sqrt

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData, as_float
from bflnode.fl.sums.linalg import Array

Indices = NDArray[np.intp]

EMBEDDING_NORM = 8.0
"""The L2 norm of an encoder's output. Longer inputs are clipped to it."""

COUNT_SHARE = 0.05
"""The count's part of the first round's budget: its noise then moves the centre far less than that of the sum."""

CENTRE_SENSITIVITY, COUNT_SENSITIVITY = 1 / sqrt(1 - COUNT_SHARE), 1 / sqrt(COUNT_SHARE)

SCALES = (5.0, 10.0, 20.0, 40.0, 80.0)
"""The inverse temperatures at which sites measure confidence. Cosine classifiers are calibrated within this range."""

CALIBRATION_SENSITIVITY = sqrt(len(SCALES) + 1) / 2

MIN_NORM = 1e-3
"""A shorter vector has no reliable direction, and is not scaled up to length 1."""

ROUNDING_MARGIN = 1 - 1e-6
"""Contributions stay this far below their bound, to allow for rounding in the sums."""

CHUNK_ROWS = 2048
"""Rows that are converted to float64 at a time, unless one person has more."""


@dataclass(frozen=True, slots=True)
class Rows:
    """Embeddings with their labels and privacy units.

    Attributes:
        inputs: (rows, dimension), each of at most unit length.
        labels: (rows,).
        persons: (rows,) ascending from 0 without gaps. Without privacy units, each row is a person.
    """

    inputs: Array
    labels: Indices
    persons: Indices

    @property
    def weights(self) -> Array:
        """(rows,), which add up to 1 for each person."""
        weights: Array = 1 / np.bincount(self.persons)[self.persons]
        return weights

    def shared_spans(self) -> Iterator[slice]:
        """The rows of each person who has several."""
        sizes = np.bincount(self.persons)
        for end, size in zip(sizes.cumsum()[sizes > 1].tolist(), sizes[sizes > 1].tolist(), strict=True):
            yield slice(end - size, end)


def chunks(data: LabelledData, size: int = CHUNK_ROWS) -> Iterator[Rows]:
    """The data in parts of about `size` rows, none of which divides a person."""
    units = np.arange(len(data)) if data.units is None else data.units
    order, start = np.argsort(units, kind="stable"), 0
    ordered = units[order]
    while start < len(order):
        end = int(np.searchsorted(ordered, ordered[min(start + size, len(order)) - 1], side="right"))
        rows = order[start:end]
        inputs = as_float(data.inputs[rows]).reshape(len(rows), -1).astype(np.float64)
        inputs[~np.isfinite(inputs).all(axis=1)] = 0.0
        inputs /= np.maximum(_norms(inputs), EMBEDDING_NORM)[:, None]
        yield Rows(inputs, data.labels[rows], np.unique(ordered[start:end], return_inverse=True)[1])
        start = end


def centre_sums(data: LabelledData) -> Array:
    """(dimension + 1,): the sum of the persons' mean embeddings, and the number of persons."""
    sums = np.zeros(int(np.prod(data.input_shape)) + 1)
    for rows in chunks(data):
        sums += np.append(rows.weights @ rows.inputs, rows.persons[-1] + 1)
    return ROUNDING_MARGIN * sums


def class_sums(data: LabelledData, centre: Array) -> Array:
    """(classes, dimension): the sums of the directions from the centre."""
    sums = np.zeros((data.classes, len(centre)))
    for rows in chunks(data):
        np.add.at(sums, rows.labels, contributions(rows, centre))
    return ROUNDING_MARGIN * sums


def calibration_sums(data: LabelledData, centre: Array, sums: Array) -> Array:
    """(scales + 1,): the leave-one-out confidence at each scale, and the leave-one-out accuracy, each less 1/2."""
    total = np.zeros(len(SCALES) + 1)
    for rows in chunks(data):
        logits = left_out_logits(rows, centre, sums)
        gaps = logits - logits.max(axis=1, keepdims=True)
        confidences = [1 / np.exp(scale * gaps).sum(axis=1) for scale in SCALES]
        total += (np.array([*confidences, logits.argmax(axis=1) == rows.labels]) - 0.5) @ rows.weights
    return ROUNDING_MARGIN * total


def contributions(rows: Rows, centre: Array) -> Array:
    """(rows, dimension): what each row adds to the sum of its class."""
    parts = directions(rows.inputs - centre)
    for span in rows.shared_spans():
        parts[span] /= max(1.0, float(np.linalg.norm(_by_class(rows.labels[span], parts[span])[1])))
    return parts


def left_out_logits(rows: Rows, centre: Array, sums: Array) -> Array:
    """(rows, classes): u(S) . (x - c) for each class, where S lacks the contributions of the row's person."""
    centred, parts = rows.inputs - centre, contributions(rows, centre)
    # BLAS rounds a row differently by its position, so removing a row could break another's tie between two classes.
    logits: Array = np.einsum("ij,kj->ik", centred, directions(sums))
    own = np.einsum("ij,ij->i", centred, directions(sums[rows.labels] - parts))
    logits[np.arange(len(logits)), rows.labels] = own
    for span in rows.shared_spans():
        classes, added = _by_class(rows.labels[span], parts[span])
        logits[span, classes] = np.einsum("ij,kj->ik", centred[span], directions(sums[classes] - added))
    return logits


def directions(vectors: Array) -> Array:
    """Each row scaled to unit length; see `MIN_NORM`."""
    return vectors / np.maximum(_norms(vectors), MIN_NORM)[:, None]


def _norms(vectors: Array) -> Array:
    norms: Array = np.sqrt(np.einsum("ij,ij->i", vectors, vectors))
    return norms


def _by_class(labels: Indices, parts: Array) -> tuple[Indices, Array]:
    """The classes that occur, and the sum of the parts of each."""
    classes, positions = np.unique(labels, return_inverse=True)
    sums = np.zeros((len(classes), parts.shape[1]))
    np.add.at(sums, positions, parts)
    return classes, sums
