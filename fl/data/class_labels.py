"""Finds and renumbers the `ClassLabel` of a Hugging Face `Dataset`. Imports pyarrow only for such a dataset."""

import copy
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from itertools import chain
from typing import Any

import numpy as np

from .class_matching import class_numbers, is_matched_by_position, map_datasets
from .class_names import unknown
from .sample_trees import TARGET_NAMES
from .samples import Labels


@dataclass(frozen=True, slots=True)
class ClassColumn:
    """A dataset's column of one `ClassLabel` per row, or of a list of them.

    Attributes:
        dataset: a `Dataset` or an `IterableDataset`.
        column: the column's name.
        names: the class names, in the order of the labels.
    """

    dataset: Any
    column: str
    names: tuple[str, ...]

    def is_target(self) -> bool:
        """False for a stream, and if the program derives other targets, in a transform or in a second column."""
        if not hasattr(self.dataset, "__len__"):
            return False
        given = self._values(self.column).to_pylist()
        if any(self._values(name).to_pylist() != given for name in self._copies()):
            return False
        if self.dataset.format["type"] != "custom":
            return True
        rows = {label: row for row, cell in enumerate(given) for label in (cell if type(cell) is list else [cell])}
        return all(self._is_unchanged(row, given[row]) for row in sorted(set(rows.values())))

    def renumbered(self, classes: tuple[str, ...], used: Labels | None = None) -> Any:
        """A dataset with the same format or transform, whose `ClassLabel` has these names. Only labels are copied.

        Raises:
            DatasetError: one of the `used` rows has a class that is not among `classes`.
        """
        values = self._values(self.column)
        values = values if used is None else values.take(used % len(values))
        present = (values.flatten() if hasattr(values, "offsets") else values).unique().drop_null().to_pylist()
        numbers = class_numbers(self.names, classes, [one for one in present if 0 <= one < len(self.names)])

        # `map` and `add_column` would write a copy of all rows, and `cast` keeps the numbers.
        tables, result = sys.modules["datasets.table"], copy.copy(self.dataset)
        table, info, columns = self.dataset.data, self.dataset.info.copy(), [self.column, *self._copies()]
        labels = tables.InMemoryTable.from_pydict({name: _mapped(table[name], numbers) for name in columns})
        for name in columns:
            info.features[name] = _with_names(info.features[name], classes)
        table = tables.concat_tables([table.drop(columns), labels], axis=1).select(table.column_names)
        result._data = sys.modules["datasets.arrow_dataset"].update_metadata_with_features(table, info.features)
        result._info = info
        result._fingerprint = blake2b(repr((result._fingerprint, classes)).encode(), digest_size=8).hexdigest()
        return result

    def _copies(self) -> list[str]:
        return [name for name in TARGET_NAMES if name != self.column and name in self.dataset.features]

    def _values(self, column: str) -> Any:
        return self.dataset.select_columns(column).with_format("arrow")[:][column].combine_chunks()

    def _is_unchanged(self, row: int, label: Any) -> bool:
        sample = self.dataset[row]
        key = next((name for name in (*TARGET_NAMES, self.column) if name in sample), None)
        return key is not None and np.ravel(sample[key]).tolist() == np.ravel(label).tolist()


def class_column(dataset: Any, classes: Sequence[str] = ()) -> ClassColumn | None:
    """The `ClassLabel` with a target's name, or else the only one that has some of `classes`; otherwise None."""
    named = _class_labels(dataset)
    columns = [name for name in TARGET_NAMES if name in named][:1] or [
        name for name, names in named.items() if not classes or len(unknown(names, classes)) < len(names)
    ]
    return ClassColumn(dataset, columns[0], named[columns[0]]) if len(columns) == 1 else None


def target_class_names(data: Any) -> list[tuple[str, ...]]:
    """The class names of each Hugging Face dataset under `data` whose targets are its `ClassLabel`."""
    return [column.names for column in map(class_column, _datasets(data)) if column and column.is_target()]


def conflicting_columns(parts: Iterable[Any]) -> list[str]:
    """The `ClassLabel` columns in which one name has several numbers."""
    numbers: dict[tuple[str, str], set[int]] = {}
    for dataset in chain.from_iterable(map(_datasets, parts)):
        for column, names in _class_labels(dataset).items():
            for number, name in enumerate(names):
                numbers.setdefault((column, name), set()).add(number)
    return sorted({column for (column, _), found in numbers.items() if len(found) > 1})


def with_common_labels(parts: Mapping[Any, Any], *, is_one_site: bool) -> dict[Any, Any]:
    """A site's splits, or those of several sites, with one `ClassLabel`.

    Sites may have other names for the same classes, so theirs change only if one name has several numbers.
    """
    lists = list(dict.fromkeys(names for part in parts.values() for names in target_class_names(part)))
    if len(lists) < 2:
        return dict(parts)
    classes = longest = max(lists, key=len)
    for names in lists:
        classes += tuple(unknown(names, classes))
    if classes != longest and all(list(names) == sorted(names) for names in lists):
        classes = tuple(sorted(classes))  # as the library would number the pooled data
    pairs = {pair for names in lists for pair in enumerate(class_numbers(names, classes).tolist())}
    has_conflict = len(pairs) > len(classes)
    is_renamed = len(longest) > 1 and all(is_matched_by_position(names, longest) for names in lists if names != longest)
    if not has_conflict and (is_renamed or not is_one_site):
        return dict(parts)

    def convert(dataset: Any, _: Labels | None) -> Any:
        column = class_column(dataset)
        return column.renumbered(classes) if column and column.names != classes and column.is_target() else dataset

    return {key: map_datasets(part, convert) for key, part in parts.items()}


def _datasets(data: Any) -> list[Any]:
    found: list[Any] = []

    def note(dataset: Any, _: Labels | None) -> Any:
        found.append(dataset)
        return dataset

    map_datasets(data, note)
    return found


def _class_labels(dataset: Any) -> dict[str, tuple[str, ...]]:
    """The class names by column. Those that a program has put into `classes` take precedence."""
    if "datasets.arrow_dataset" not in sys.modules or hasattr(dataset, "classes"):
        return {}
    library = sys.modules["datasets"]
    if not isinstance(dataset, library.Dataset | library.IterableDataset):
        return {}
    features = {name: getattr(one, "feature", one) for name, one in (dataset.features or {}).items()}
    return {name: tuple(one.names) for name, one in features.items() if isinstance(one, library.ClassLabel)}


def _mapped(column: Any, numbers: Labels) -> Any:
    """An Arrow column with other class numbers. Nulls and marks for "no label", such as -1 and -100, stay."""
    import pyarrow as pa

    lookup = dict(enumerate(numbers.tolist()))

    def mapped(cell: Any) -> Any:
        return list(map(mapped, cell)) if type(cell) is list else lookup.get(cell, cell)

    return pa.array(mapped(column.to_pylist()), column.type)


def _with_names(feature: Any, names: tuple[str, ...]) -> Any:
    if hasattr(feature, "feature"):
        return replace(feature, feature=_with_names(feature.feature, names))
    return type(feature)(names=list(names)) if hasattr(feature, "names") else feature
