"""A schema as people edit it: the table `[schema]` of a TOML file, one line a column.

Such a file may hold other tables beside it: it can be the network's file, or one of its own.
"""

import json
import os
from collections.abc import Mapping
from pathlib import Path

from bflnode.fl.data.samples import printable
from bflnode.fl.support.text_file import TextFileError, parse_toml_text, read_text

from .columns import Document, SchemaError
from .numeric_codes import unquoted_code_fault
from .schema import MAX_BYTES, Schema

SUFFIX = ".toml"

PLACES = ("schema.toml", "network.toml")
"""Files in which a schema is looked for where none is named."""


def schema_text(schema: Schema, remarks: Mapping[str, str] | None = None) -> str:
    """The table `[schema]`.

    Args:
        schema: to write.
        remarks: by column or class, what stands behind its line as a comment.
    """
    document, remarks = schema.to_document(), remarks or {}
    lines = [
        "[schema]",
        f"version = {schema.version}",
        *(f"{key} = {toml_value(document[key])}" for key in ("target", "rare", "clip") if key in document),
    ]
    for key, column in (("numeric_target", schema.numeric_target), ("time", schema.time)):
        if column is not None:
            remark = f"  # {remarks[column.name]}" if column.name in remarks else ""
            lines.append(f"{key} = {toml_value(_explicit(document[key]))}{remark}")
    for key in ("classes", "columns") if schema.classes else ("columns",):
        lines += ["", f"[schema.{key}]"]
        for name, entry in document[key].items():
            remark = f"  # {remarks[name]}" if name in remarks else ""
            lines.append(f"{toml_key(name)} = {toml_value(_explicit(entry) if key == 'columns' else entry)}{remark}")
    return "\n".join(lines) + "\n"


def _explicit(entry: Document) -> Document:
    """Spell out a numeric column's centre and scale, which the canonical form omits if they are 0 and 1."""
    if "levels" in entry:
        return entry
    first: Document = {key: entry[key] for key in ("column", "source", "unit", "low", "high") if key in entry}
    return {**first, "centre": 0, "scale": 1, **entry}


def read_schema(path: Path) -> Schema:
    """Read the table `[schema]` of a TOML file.

    Raises:
        SchemaError: names the file, the entry that is wrong and what to do.
    """
    schema = _schema_in(path)
    if schema is None:
        raise SchemaError(f"{path} has no table [schema]: draft one with `bflnode data schema`")
    if fault := unquoted_code_fault(read_text(path, MAX_BYTES)):
        raise SchemaError(f"{path}: {fault}")
    return schema


def schema_beside(path: Path) -> Schema | None:
    """The schema that comes with a network's file or genesis: in that file, or in one of `PLACES` beside it.

    Raises:
        SchemaError: there is one with a fault.
    """
    place = schema_file_beside(path)
    return None if place is None else _schema_in(place)


def schema_file_beside(path: Path) -> Path | None:
    """The file from which `schema_beside` takes the schema."""
    places = [*([path] if path.suffix == SUFFIX else []), *map(path.with_name, PLACES)]
    return next(
        (place for place in places if (place.is_file() or place.is_symlink()) and _schema_in(place) is not None), None
    )


def _schema_in(path: Path, *, follows_path: bool = True) -> Schema | None:
    """The file's table `[schema]`. In a network file or a task file, `schema` may instead name the file that has it."""
    try:
        entry = parse_toml_text(read_text(path, MAX_BYTES)).get("schema")
        if follows_path and isinstance(entry, str):
            named = path.parent / os.path.expanduser(entry)  # noqa: PTH111 - Path's raises for an unknown user
            if (schema := _schema_in(named, follows_path=False)) is None:
                raise SchemaError(f"{named} has no table [schema]: draft one with `bflnode data schema`")
            return schema
        return None if entry is None else Schema.from_document(entry)
    except SchemaError as error:
        raise SchemaError(f"{path}: {error}") from error
    except OSError as error:
        raise SchemaError(f"{path}: {error.strerror}: draft a schema with `bflnode data schema`") from error
    except TextFileError as error:
        raise SchemaError(f"{path} {error}") from error
    except ValueError as error:
        raise SchemaError(f"{path} is not valid TOML ({printable(str(error))}): correct the syntax") from error


def toml_key(name: str) -> str:
    """A key, in quotes where it needs them."""
    return name if name.isascii() and name.replace("_", "a").replace("-", "a").isalnum() else toml_value(name)


def toml_value(value: object) -> str:
    """A value on one line."""
    if isinstance(value, Mapping):
        inner = ", ".join(f"{toml_key(key)} = {toml_value(one)}" for key, one in value.items())
        return f"{{ {inner} }}" if inner else "{}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml_value, value))}]"
    # JSON writes printable text, booleans and finite numbers as TOML does.
    return json.dumps(value, ensure_ascii=False)
