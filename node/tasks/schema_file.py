"""The setting `schema` as the path of a schema file or a data dictionary."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tomli_w

from bflnode.fl.data.samples import DatasetError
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


def with_schema_content(content: bytes, path: Path, what: str) -> bytes:
    """As `with_inline_schema`, for the bytes of a file. Founders thereby agree on a schema, and not on its path."""
    table = parse_table(content, path, what)
    if not isinstance(table.get("schema"), str):
        return content
    return tomli_w.dumps(with_inline_schema(table, path.parent)).encode()
