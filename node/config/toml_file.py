"""Files that a person writes in TOML, read strictly: each mistake is named, with what to do about it.

What belongs here: reading. What a file may say is a model beside whatever uses it, derived from `Section`.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, TypeVar, get_origin

from pydantic import BaseModel, ConfigDict, ValidationError, ValidationInfo, field_validator, model_validator

from bflnode.fl.support.text_file import TextFileError, decode, parse_toml_text
from bflnode.fl.support.validation_faults import fault_text

from .home import Home, HomeError
from .numbers import float_or_text, plain_number

MAX_FILE_BYTES = 1024 * 1024
"""Far more than anybody writes by hand."""

MAX_SHOWN = 80
"""Characters of a name that an error repeats."""


class Table(BaseModel):
    """A table of a file, in which letter case doesn't matter where there are a few words to choose from."""

    @model_validator(mode="before")
    @classmethod
    def _lower_choices(cls, values: Any) -> Any:
        if not isinstance(values, Mapping):
            return values
        choices = {name for name, field in cls.model_fields.items() if get_origin(field.annotation) is Literal}
        return {
            name: value.strip().lower() if name in choices and isinstance(value, str) else value
            for name, value in values.items()
        }


class Section(Table):
    """A table of a file that is read strictly: no names but those declared, no value of another type."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False, strict=True)


class LaxSection(Table):
    """A table whose numbers and booleans may also be text, as they are in environment variables."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)  # a value may be a password

    @field_validator("*", mode="before")
    @classmethod
    def _require_plain_number(cls, value: Any, info: ValidationInfo) -> Any:
        return plain_number(cls.model_fields[info.field_name or ""].annotation, value)


Content = TypeVar("Content", bound=BaseModel)


class TomlFileError(HomeError):
    """A file that can't be used; the message names it, what is wrong and what to do."""


def read_bytes(path: Path, what: str) -> bytes:
    """The bytes of a file that a person wrote.

    Args:
        path: of the file.
        what: it should be, for messages, such as "experiment".

    Raises:
        TomlFileError: it can't be read, is far too large, or has a code that TOML would read as another number.
    """
    try:
        with path.open("rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise TomlFileError(f"cannot read the {what} {path}: {error.strerror}: check the path") from error
    if len(content) > MAX_FILE_BYTES:
        raise TomlFileError(f"{path} has more than {MAX_FILE_BYTES} bytes: this is not a valid {what} file")
    if what in ("task", "network") and path != Home(path.parent.parent).network_file:  # founders have signed that copy
        _require_quoted_codes(content, path)
    return content


def _require_quoted_codes(content: bytes, path: Path) -> None:
    from bflnode.fl.tables.schemas.numeric_codes import unquoted_code_fault  # imports numpy

    with suppress(TextFileError):  # `parse_table` reports it
        if fault := unquoted_code_fault(decode(content)):
            raise TomlFileError(f"{path}: {fault}")


def parse_toml(kind: type[Content], content: bytes, path: Path) -> Content:
    """Read a file's bytes as a model.

    Raises:
        TomlFileError: it isn't TOML, or something in it is unknown or out of range.
    """
    parse_float = float_or_text if issubclass(kind, LaxSection) else float
    try:
        return kind.model_validate(parse_table(content, path, parse_float=parse_float))
    except ValidationError as error:
        where, fault = first_fault(error)
        raise TomlFileError(f"{path}: {where + ': ' if where else ''}{fault}") from error


def parse_table(content: bytes, path: Path, *, parse_float: Callable[[str], Any] = float) -> dict[str, Any]:
    """Read a file's bytes as a table.

    Raises:
        TomlFileError: it isn't TOML.
    """
    try:
        return parse_toml_text(decode(content), parse_float=parse_float)
    except TextFileError as error:
        raise TomlFileError(f"{path} {error}") from error
    except ValueError as error:
        hint = (
            "; text needs straight quotes, and true and false must be lower case"
            if "Invalid value" in str(error)
            else ""
        )
        raise TomlFileError(f"{path} is not valid TOML: {shown(str(error))}{hint}") from error


def shown(text: str) -> str:
    """A text from a file, unless it would fill or rewrite a terminal."""
    return text if len(text) <= MAX_SHOWN and text.isprintable() else ascii(text[:MAX_SHOWN])


def first_fault(error: ValidationError) -> tuple[str, str]:
    """Where the first mistake is, such as `p2p.port`, and what it is and how to correct it."""
    first = error.errors()[0]
    return shown(".".join(str(part) for part in first["loc"])), fault_text(first, shown)
