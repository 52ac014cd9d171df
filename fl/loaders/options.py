"""The options of all dataset loaders, and the train/test split of labelled samples and image folders."""

from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError, LabelledData, Shard, naming, split_by_class
from bflnode.fl.images.labels import NO_LABELS, LabelOptions
from bflnode.fl.images.reader import ImageFolder
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.loading import UNKNOWN, TableOptions
from bflnode.fl.tables.schemas.mapping import NO_UNIT

TEST_SHARE = 0.2
"""The share that is held out for testing, if data comes without a test set."""

RANDOM_SPLIT = "the test samples are drawn at random, so scores are too good if a person has several samples"

FILE_SPLIT_ADVICE = "put images into train/ and test/, and save arrays as x_train, y_train, x_test and y_test"
"""How to avoid `RANDOM_SPLIT` with files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadOptions:
    """How to read data.

    Attributes:
        seed: of the split, where data comes without a test set.
        test_share: of each class, in that split.
        class_names: all classes in the order of the task. Needed where a client has not all of them: without it,
            classes are numbered by what is there.
        input_shape: channels, height, width that images are converted to; without it they must all have one size.
        download: whether torchvision may download the published files into the folder.
        table: what is known about a table besides its file.
        progress: of reading many images, or a large table.
        is_for_new_model: images without an `input_shape` may be of several sizes, and are scaled then.
        preprocessing: the task's encoder and intensity range.
        text: the column that a text encoder reads from a table.
        labels: the labels table of images, and its columns.
        task_classes: the task's classes, if the data keeps its own for now because `class_names` is None. They are
            never taken for missing values or merged.
        is_published: the samples become a task's probe or validation set, so images that may show a name are left out.
    """

    seed: int = 0
    test_share: float = TEST_SHARE
    class_names: tuple[str, ...] | None = None
    input_shape: tuple[int, int, int] | None = None
    download: bool = False
    table: TableOptions = UNKNOWN
    progress: Progress = silent
    is_for_new_model: bool = False
    preprocessing: Preprocessing = NO_PREPROCESSING
    text: str = ""
    labels: LabelOptions = NO_LABELS
    task_classes: tuple[str, ...] = ()
    is_published: bool = False

    @property
    def image_labels(self) -> LabelOptions:
        """`labels` with the task's classes."""
        return replace(self.labels, task_classes=self.task_classes or self.labels.task_classes)


DEFAULT_OPTIONS = LoadOptions()


def split_off_tests(data: LabelledData, seed: int = 0, test_share: float = TEST_SHARE) -> Shard:
    """Keep a share of each class for testing; a unit stays on one side, and counts for the class of its first row.

    One record can change the side of many others here. Private training needs `splitting.split_by_key`.
    """
    generator = np.random.default_rng(seed)
    if data.units is None:
        train, test = split_by_class(data.labels, test_share, generator)
        if data.exact is not None and len(train) > 1 and not len(test):  # an analysis needs even the smallest site
            train, test = train[:-1], train[-1:]
    else:
        _, first_rows, units = np.unique(data.units, return_index=True, return_inverse=True)
        is_test = np.isin(units, split_by_class(data.labels[first_rows], test_share, generator)[1])
        train, test = np.flatnonzero(~is_test), np.flatnonzero(is_test)
    return Shard(data.take(train), data.take(test))


def split_images(path: Path, images: ImageFolder, options: LoadOptions) -> Shard:
    """Take the split that the files give, or else hold out a share of the patients or images."""
    with naming(path):
        if images.test is not None:
            return images.describe(Shard(images.train, images.test, split=EXPLICIT_SPLIT))
        try:
            return images.describe(split_off_tests(images.train, options.seed, options.test_share))
        except DatasetError as error:
            if images.train.units is None:
                raise
            count = len(np.unique(images.train.units))
            raise DatasetError(
                f"the images belong to {count} {'patient' if count == 1 else 'patients'}, too few to hold one out for "
                "testing: add patients. If the folders or identifiers do not stand for people, give "
                f"--unit {NO_UNIT}"
            ) from error
