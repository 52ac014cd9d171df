"""The training and test data of a folder of images."""

from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError, Shard, naming
from bflnode.fl.images.reader import ImageFolder
from bflnode.fl.tables.schemas.mapping import NO_UNIT

from .options import LoadOptions, split_off_tests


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
