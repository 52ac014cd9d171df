"""Numbers and sizes in files that also accept them as text, where pydantic alone would guess."""

import re
from functools import partial
from typing import Annotated, Any, get_args, get_origin

from pydantic import BeforeValidator, ByteSize, Field, ValidatorFunctionWrapHandler, WrapValidator

_GROUPED = re.compile(r"\+?[1-9]\d{0,2}\.\d{3}")
"""A number such as 10.000, which is ten thousand in half of the world."""

_SIZE = re.compile(r"(\d*\.?\d+)\s*([a-z]*)", re.ASCII | re.IGNORECASE)


def float_or_text(text: str) -> float | str:
    """A parser's `parse_float` that keeps 10.000 as text, so that a count can refuse it."""
    return text if _GROUPED.fullmatch(text) else float(text)


def plain_number(annotation: Any, value: object) -> object:
    """The value; raises `ValueError` for a boolean in a numeric field, or a thousands separator in an integer field."""
    types = _types(annotation)
    if isinstance(value, bool) and bool not in types and types & {int, float, ByteSize}:
        raise ValueError(f"give a number, it is {str(value).lower()}")
    if isinstance(value, str) and int in types and float not in types and _GROUPED.fullmatch(value.strip()):
        raise ValueError(f"give a whole number without separators, it is {value.strip()}")
    return value


def _types(annotation: Any) -> set[Any]:
    """The members of a union, without their constraints."""
    if get_origin(annotation) is Annotated:
        return _types(get_args(annotation)[0])
    members = [member for member in get_args(annotation) if isinstance(member, type) or get_origin(member)]
    return set().union(*map(_types, members)) if members else {annotation}


def _exact_size(value: object, parse: ValidatorFunctionWrapHandler) -> ByteSize:
    """Pydantic reads only the start of a text, and rounds a fraction of a byte down to 0, which means no limit."""
    text = str(int(value) if isinstance(value, float) and value.is_integer() else value).strip()
    found = _SIZE.fullmatch(text)
    if found and not _GROUPED.fullmatch(found[1]):
        size: ByteSize = parse(text)
        if size == float(found[1]) or (size and parse(f"1{found[2]}") > 1):
            return size
    raise ValueError(
        f'give a number of bytes, or text such as "1.5GB" or "10GiB", without separators; it is {text[:40]!a}'
    )


LaxFloat = Annotated[float, Field(strict=False), BeforeValidator(partial(plain_number, float))]
Size = Annotated[ByteSize, WrapValidator(_exact_size)]
