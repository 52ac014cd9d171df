"""The column mapping that leaves a site with a model: in an exported file, or in a pickled module."""

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from bflnode.fl.data.samples import Shard

from .checks.mapped_cells import entry_names, rare_cells, without_cells
from .checks.omitted_cells import NOTE
from .mapping_file import prediction_mapping
from .schemas.mapping import parse_mapping
from .schemas.schema import Schema
from .values.table import MIN_PERSONS

_log = logging.getLogger(__name__)


def shared_mapping(dataset: Shard, schema: Schema) -> tuple[str, list[str]]:
    """The dataset's `prediction_mapping` without rare cells, and the names of the entries that had some."""
    mapping = prediction_mapping(dataset.answers, schema).encode()
    rare = rare_cells(dataset, mapping)
    entries = parse_mapping(mapping, Path("the stored column mapping"))
    quotes_cells = bool(entries.value) or any(entries.reading.missing.values())
    return NOTE * quotes_cells + without_cells(mapping, rare).decode(), entry_names(rare)


def omission_warning(entries: Sequence[str]) -> str:
    """The warning for a model that was saved with `shared_mapping`."""
    return (
        f"The saved model omits the cells in {', '.join(entries)} that fewer than {MIN_PERSONS} persons are known to "
        "have. To read a table NAME.csv with such cells, copy your column mapping file to NAME.toml beside it. "
        "Datasets from before version 0.9.0 have no counts of persons."
    )


class SiteMapping(bytes):
    """A dataset's whole mapping for a model in memory. Pickling, as in `torch.save`, keeps only `shared_mapping`."""

    _shared: tuple[str, list[str]]

    @classmethod
    def of(cls, dataset: Shard) -> Self:
        """The mapping of a stored dataset or view."""
        mapping = cls(dataset.answers)
        mapping._shared = shared_mapping(dataset, Schema.from_bytes(dataset.schema)) if dataset.schema else ("", [])
        return mapping

    def __deepcopy__(self, _memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[type[bytes], tuple[bytes]]:
        text, omitted = self._shared
        if omitted:
            _log.warning("%s", omission_warning(omitted))
        return bytes, (text.encode(),)
