"""The evidence about who is in a recipe's arrays of samples, which are published without being imported."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError, is_saved_shard, load_shard
from bflnode.fl.linkage.people import People, array_people, largest_array

from .datasets import imported_forms


def array_evidence(arrays: Mapping[str, NDArray[Any]], source: Path) -> list[People]:
    """The arrays from an .npz in each form that a dataset can have: as a program gives them, and as `data add` reads.

    Of a stored dataset, they are the test split, whose identifiers and digests stay in the file.
    """
    given = largest_array(arrays)
    forms = (form for form in imported_forms(given) if form is not given)
    found = [array_people(arrays, source), *(array_people({"x": form}, source) for form in forms)]
    if is_saved_shard(source):
        with suppress(DatasetError):  # a user's own arrays with the same names
            stored = load_shard(source)
            found.append(People(replace(stored, train=stored.test), path=source))
    return found
