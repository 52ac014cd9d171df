"""Load the variables of an SPSS, Stata or SAS file with pyreadstat."""

import math
from collections.abc import Iterator
from typing import Any

from .process import serve

BATCH_COLUMNS = 400
"""Columns per pass over a file that declares no row count, where pyreadstat reserves 0.8 MB for each."""


class _ColumnNames(str):
    """An entry for `usecols` that matches no column, and collects the names that pyreadstat compares it with.

    pyreadstat takes quadratic time in the selected columns, even for metadata, and reports no others.
    """

    __slots__ = ("names",)
    __hash__ = str.__hash__

    def __init__(self) -> None:
        self.names: list[object] = []

    def __eq__(self, other: object) -> bool:
        self.names.append(other)
        return False


def parse(path: str, kind: str, encoding: str | None, catalogue: str | None) -> Iterator[Any]:
    """Yield the declared shape, then each variable with its cells, value labels and user-defined missing values."""
    import pyreadstat

    read = getattr(pyreadstat, f"read_{kind}")
    options: dict[str, Any] = {"output_format": "dict"} | ({"encoding": encoding} if encoding else {})
    seen = _ColumnNames()
    _, metadata = read(path, metadataonly=True, usecols=[seen], **options)
    yield metadata.number_rows or 0, len(seen.names)
    formats = pyreadstat.read_sas7bcat(catalogue, **options)[1].value_labels if catalogue else {}
    formats = {_format_name(name): labels for name, labels in formats.items()}
    if kind in ("sav", "dta", "sas7bdat"):
        options["user_missing"] = True
    names = list(dict.fromkeys(seen.names))
    if metadata.number_rows or len(names) <= BATCH_COLUMNS:
        yield from _variables(*read(path, **options), formats=formats)
        return
    for start in range(0, len(names), BATCH_COLUMNS):
        yield from _variables(*read(path, usecols=names[start : start + BATCH_COLUMNS], **options), formats=formats)


def _variables(data: dict[str, Any], metadata: Any, *, formats: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for name in list(data):
        cells = [
            "" if cell is None or (isinstance(cell, float) and math.isnan(cell)) else cell for cell in data.pop(name)
        ]
        sas_format = _format_name(metadata.variable_to_label.get(name) or "")
        labels = metadata.variable_value_labels.get(name) or formats.get(sas_format, {})
        missing = list(metadata.missing_user_values.get(name, ()))
        for span in metadata.missing_ranges.get(name, ()):
            missing += [cell for cell in dict.fromkeys(cells) if _is_within(cell, span["lo"], span["hi"])]
        yield {
            "name": name or "",
            "cells": cells,
            "labels": list(labels.items()),
            "missing": missing,
            "format": metadata.original_variable_types.get(name) or "",
            "type": metadata.readstat_variable_types.get(name),
            "size_bytes": metadata.variable_storage_width.get(name),
        }


def _format_name(sas_format: str) -> str:
    """Remove the display width: `SEX8.` and `SEX.` are one format."""
    return sas_format.rstrip("0123456789.").upper()


def _is_within(cell: Any, low: Any, high: Any) -> bool:
    try:
        return cell != "" and bool(low <= cell <= high)
    except TypeError:
        return False


if __name__ == "__main__":
    serve(parse)
