"""Reads a Hugging Face `Dataset` column by column, so that it keeps its features and no value passes through Python."""

import json
import logging
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any, Self

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from bflnode.fl.data.arrow_rows import encode_rows, is_storable
from bflnode.fl.data.hugging_face import BATCH_BYTES, has_named_classes
from bflnode.fl.data.sample_trees import TARGET_NAMES, HuggingFaceForm
from bflnode.fl.data.samples import MAX_ARRAY_SIZE, DatasetError
from bflnode.fl.support.bulk import short_hashes

from .arrays import as_array
from .memory_units import Units, columns_without_unit

BATCH_FILES = 32
"""Rows in a batch if they refer to files, such as images, whose sizes are not known in advance."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class HuggingFaceRows:
    """The rows of one dataset, or of a training and a test set that have the same form.

    Attributes:
        form: without the unit's column.
        table: an Arrow table with the columns of `form`.
    """

    form: HuggingFaceForm
    table: Any

    def targets(self) -> NDArray[Any] | None:
        """None unless each row has one number, name or boolean as its target."""
        if not self.form.target:
            return None
        column, shape = self.table[self.form.target], [-1]
        if hasattr(column.type, "value_type") and not isinstance(column.type, pa.BaseExtensionType):
            if column.null_count or (pc.list_value_length(column).to_numpy() != 1).any():
                return None
            column, shape = pc.list_flatten(column), [-1, 1]
        if pa.types.is_integer(column.type) or pa.types.is_floating(column.type):
            return np.asarray(column.to_numpy()).reshape(shape)
        return as_array(column.to_pylist()) if has_named_classes(column.type) and shape == [-1] else None

    def followed_by(self, test: Self) -> Self | None:
        """With the rows of a test set; None if those have another form."""
        own, other = self._traits(), test._traits()
        if differing := [name for name in own | other if own.get(name) != other.get(name)]:
            _log.warning(
                "the training and the test set differ in %s, so the sites get plain samples instead of a Hugging Face "
                "Dataset: make them alike with cast(train.features) or with_format",
                differing[0],
            )
            return None
        columns = [test.table[name] for name in self.table.column_names]
        return replace(self, table=pa.concat_tables([self.table, pa.table(columns, schema=self.table.schema)]))

    def records(self, *, has_classes: bool) -> tuple[NDArray[np.object_], NDArray[np.uint64]]:
        """Each row's record and its digest, which ignores a class, as for other samples."""
        names = self.form.record_columns(self.table.column_names)
        hashed = len(names) - 1 if has_classes and len(names) > 1 else len(names)
        records, digests = [], []
        for batch in filter(len, self.table.select(names).to_batches()):
            inputs = encode_rows(batch.columns[:hashed])
            digests.append(short_hashes(blake2b(digest_size=8), inputs))
            records.append(inputs + encode_rows(batch.columns[hashed:]) if hashed < len(names) else inputs)
        return np.concatenate(records), np.concatenate(digests)

    def _traits(self) -> dict[str, Any]:
        features = {f"the column {name!r}": one for name, one in json.loads(self.form.features).items()}
        return features | {"their format": self.form.format}


def plain_dataset(data: Any) -> Any:
    """The `datasets.Dataset` that this is, also under torch's `Subset`; None if there is none that can be stored.

    A transform and the methods of a subclass are code, which a site does not store.
    """
    torch = sys.modules.get("torch")
    if torch is not None and type(data) is torch.utils.data.Subset:
        whole = plain_dataset(data.dataset)
        return None if whole is None else whole.select([range(len(whole))[index] for index in data.indices])
    library = sys.modules.get("datasets.arrow_dataset")
    if library is None or type(data) is not library.Dataset or not len(data) or not data.column_names:
        return None
    if _format(data, "") is None or not all(map(is_storable, data.features.arrow_schema.types)):
        _log.warning(
            "the sites get plain samples instead of this Hugging Face Dataset, because its transform, format or a "
            "column's type cannot be stored: if your code needs the Dataset, give it without a transform, and call "
            "with_transform in `train` and `evaluate`"
        )
        return None
    return data


def read_rows(dataset: Any, unit: str) -> tuple[HuggingFaceRows, Units | None]:
    """The rows of a `plain_dataset` without the column `unit`, and its hashes; raises `DatasetError`."""
    table, units = pa.concat_tables(_batches(dataset)), None
    if unit:
        identifiers = {unit: table[unit].to_pylist()} if unit in table.column_names else {}
        units, table = columns_without_unit(identifiers, unit)[1], table.drop_columns(unit)
        if not table.num_columns:
            raise DatasetError(f"the dataset has only the column {unit!r}: give the samples too")
    features = {name: one for name, one in dataset.features.to_dict().items() if name in table.column_names}
    shown = features if dataset.format["output_all_columns"] else features.keys() & dataset.format["columns"]
    target = next((name for name in TARGET_NAMES if name in shown), "")
    form = HuggingFaceForm(json.dumps(features), json.dumps(_format(dataset, unit)), target)
    return HuggingFaceRows(form, table), units


def _format(dataset: Any, unit: str) -> dict[str, Any] | None:
    """The arguments of `set_format` as JSON values; None if they have no such form. Each site has its own device."""
    given = dataset.format
    options = {name: value for name, value in given["format_kwargs"].items() if name != "device"}
    if options:
        if options.keys() != {"dtype"} or given["type"] not in ("torch", "numpy"):
            return None
        dtype = options["dtype"]
        options["dtype"] = np.dtype(dtype).name if given["type"] == "numpy" else str(dtype).removeprefix("torch.")
    columns = sorted(set(given["columns"]) - {unit})
    is_all = columns == sorted(set(dataset.column_names) - {unit})
    chosen = None if is_all else columns
    return {"type": given["type"], "columns": chosen, "output_all_columns": given["output_all_columns"], **options}


def _batches(dataset: Any) -> Iterator[Any]:
    """Arrow tables with the rows in their order, and with the content of the files that the library would open."""
    files = [name for name, feature in dataset.features.items() if _opens_files(feature)]
    rows = BATCH_FILES if files else max(1, BATCH_BYTES * len(dataset.data) // max(1, dataset.data.nbytes))
    size_bytes = 0
    for batch in dataset.with_format("arrow").iter(rows):
        table = batch.combine_chunks()
        for name in files:
            try:
                column = sys.modules["datasets.table"].embed_array_storage(table[name], dataset.features[name])
            except OSError as error:
                raise DatasetError(f"a file in the column {name!r} cannot be read ({error}): remove its row") from error
            table = table.set_column(table.column_names.index(name), name, column)
        if (size_bytes := size_bytes + table.nbytes) > MAX_ARRAY_SIZE:
            raise DatasetError('the dataset is too large to copy: give each site "folder:PATH", and use load_data')
        yield table


def _opens_files(feature: Any) -> bool:
    if isinstance(feature, Mapping):
        return any(map(_opens_files, feature.values()))
    if hasattr(feature, "feature"):
        return _opens_files(feature.feature)
    return hasattr(feature, "embed_storage") and bool(getattr(feature, "decode", True))
