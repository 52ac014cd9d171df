"""Retired names of `bflnode.node.data.datasets`."""

from pathlib import Path
from zipfile import ZipFile

from bflnode.consensus.chain.transaction import TaskRegister
from bflnode.consensus.codec.types import Hash
from bflnode.node.data.datasets import data_commitment, summary, uniform_histogram


def has_exact_values(path: Path) -> bool:
    """Whether a readable dataset has the unclipped values that an analysis needs; does not load them."""
    with ZipFile(path) as archive:
        return {"exact_train.npy", "exact_test.npy"} <= set(archive.namelist())


def registration(path: Path, task: Hash, classes: int, salt: Hash, *, is_private: bool = False) -> TaskRegister:
    """Summarise a data set for a task with so many classes: samples, labels, and a commitment to the file.

    With `is_private` the samples are spread evenly over the classes, but their number is exact. The node does not use
    this function: its registrations pass the privacy gate (`privacy.enrolment.register`).

    Raises:
        DatasetError: it can't be read.
    """
    histogram = summary(path).histogram
    samples = sum(histogram)
    if is_private:
        histogram = uniform_histogram(samples, classes)
    padded = (*histogram, *(0 for _ in range(classes - len(histogram))))
    return TaskRegister(task, samples, padded, data_commitment(path, salt))
