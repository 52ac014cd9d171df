"""Rebuilds the Hugging Face `Dataset` that a program gave from a stored dataset's rows.

It exists only in memory, so `map` and `filter` write no cache files, and a withdrawal has only the rows to delete.
"""

import json
from hashlib import blake2b
from importlib import import_module
from typing import Any

import numpy as np
import pyarrow as pa

from .arrow_rows import decode_rows
from .sample_trees import HuggingFaceForm
from .samples import DatasetError, LabelledData

BATCH_BYTES = 2**24
"""Rows are converted in batches of about this size, far below the 2 GiB that one Arrow array of texts can hold."""


def restored_dataset(data: LabelledData) -> Any:
    """A `datasets.Dataset` with the given features and format; raises `DatasetError`.

    A target of class names or booleans becomes a `ClassLabel` with `data.labels`, as other samples get class numbers.
    """
    assert data.form and data.form.hugging_face and data.trees is not None, "callers check the form"  # noqa: PT018
    datasets, form = import_module("datasets"), data.form.hugging_face
    try:
        features = datasets.Features.from_dict(json.loads(form.features))
        table = _table(data.trees.tolist(), features.arrow_schema, form)
    except (ValueError, TypeError, KeyError) as error:
        raise DatasetError(
            f"the stored rows are damaged, or datasets {datasets.__version__} lacks one of their features: add the "
            "dataset again, with the version that the recipe uses"
        ) from error
    if data.form.has_classes and has_named_classes(table[form.target].type):
        features[form.target] = datasets.ClassLabel(names=list(data.class_names))
        table = table.set_column(table.column_names.index(form.target), form.target, pa.array(data.labels))
    # The library would otherwise pickle all rows for a fingerprint.
    content = b"".join((data.record_digests().tobytes(), data.labels.tobytes(), repr(features).encode()))
    dataset = datasets.Dataset(
        table.replace_schema_metadata(),
        datasets.DatasetInfo(features=features),
        fingerprint=blake2b(content, digest_size=8).hexdigest(),
    )
    settings = json.loads(form.format)
    if "dtype" in settings:
        settings["dtype"] = getattr(import_module("torch") if settings["type"] == "torch" else np, settings["dtype"])
    dataset.set_format(**settings)
    return dataset


def has_named_classes(kind: Any) -> bool:
    """Whether the classes of a column of this Arrow type are names or booleans, and not numbers."""
    return kind in (pa.string(), pa.large_string(), pa.string_view(), pa.bool_())


def _table(records: list[bytes], schema: Any, form: HuggingFaceForm) -> Any:
    names, batches = form.record_columns(schema.names), []
    numbers = np.cumsum(np.fromiter(map(len, records), np.int64, len(records))) // BATCH_BYTES
    starts = np.unique(numbers, return_index=True)[1].tolist()
    for start, end in zip(starts, [*starts[1:], len(records)], strict=False):
        columns = decode_rows(records[start:end], [schema.field(name).type for name in names])
        batches.append(pa.record_batch([columns[names.index(name)] for name in schema.names], schema=schema))
    return pa.Table.from_batches(batches, schema)
