"""The setting `schema` as the path of a schema file or a data dictionary."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import expanded
from bflnode.node.config.toml_file import TomlFileError


def with_inline_schema(table: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Settings with the content of the file that `schema` names, if it names one; raises `TomlFileError`."""
    if not isinstance(place := table.get("schema"), str):
        return dict(table)
    try:
        return {**table, "schema": read_schema(folder / expanded(place)).to_document()}
    except DatasetError as error:
        raise TomlFileError(f"schema: {error}") from error
