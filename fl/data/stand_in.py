"""Generated samples for code that needs a dataset's form, and may not see its records."""

from dataclasses import replace
from typing import cast

import numpy as np

from .dataset_inputs import without_statistics
from .samples import Inputs, LabelledData, Shard

MIN_SAMPLES = 8
"""Enough for a trial batch, and independent of the dataset's size."""


def stand_in(real: LabelledData) -> Shard:
    """Samples with only the shape, type and class names of `real`. Zeros and ones are valid pixels and tokens."""
    count = max(MIN_SAMPLES, real.classes)
    bits = np.random.default_rng(0).integers(2, size=(count, *real.inputs.shape[1:]), dtype=np.uint8)
    inputs = cast(Inputs, bits.astype(real.inputs.dtype))
    form = real.form and replace(real.form, inputs=real.form.inputs and without_statistics(real.form.inputs))
    samples = LabelledData(inputs, np.arange(count) % real.classes, real.class_names, form=form)
    return Shard(samples, samples)
