"""The setting `schema` as the path of a schema file or a data dictionary."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tomli_w

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.schema import LATEST_VERSION
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import expanded
from bflnode.node.config.toml_file import TomlFileError, parse_table


def with_inline_schema(table: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Settings with the content of the file that `schema` names, if it names one; raises `TomlFileError`."""
    if not isinstance(place := table.get("schema"), str):
        return dict(table)
    try:
        return {**table, "schema": read_schema(folder / expanded(place)).to_document()}
    except DatasetError as error:
        raise TomlFileError(f"schema: {error}") from error


def with_schema_content(content: bytes, path: Path, *, default_version: int = LATEST_VERSION) -> bytes:
    """As `with_inline_schema`, for the bytes of a file, and with the schema's version stated.

    Founders thereby agree on a schema and on its rules for reading cells, and not on its path.
    """
    typed = parse_table(content, path)
    table = with_inline_schema(typed, path.parent)
    if isinstance(schema := table.get("schema"), Mapping):
        table["schema"] = {"version": default_version, **schema}
    return content if table == typed else tomli_w.dumps(table).encode()
