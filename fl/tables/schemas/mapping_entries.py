"""The valid entries of a column mapping file. Importing this imports pydantic, which a table without one is spared."""

from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, PlainValidator, ValidationError

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.support.validation_faults import fault_text

from .columns import MAX_NUMBER, text_of


def _cell_text(value: object) -> str:
    if not isinstance(value, str | int | float):
        raise ValueError("give one text in quotes, or one number")
    return text_of(value)


def _not_zero(factor: float) -> float:
    if not factor:
        raise ValueError("a factor of 0 makes all values equal: give another number")
    return factor


_Cell = Annotated[str, PlainValidator(_cell_text)]
_Cells = Annotated[list[_Cell], AfterValidator(tuple)]
_Number = Annotated[float, Field(gt=-MAX_NUMBER, lt=MAX_NUMBER)]
_DecimalMark = Literal[".", ",", ""]


class _Entries(BaseModel):
    """The fields of `Reading`, and from `leave_out` on those of `ColumnMapping`. Their defaults apply, not these."""

    model_config = ConfigDict(extra="forbid", strict=True, allow_inf_nan=False)

    encoding: str = ""
    separator: str = ""
    quoting: Literal["double", "none"] = "double"
    header: Annotated[int, Field(ge=0)] = 0
    names: _Cells = []
    decimal: _DecimalMark = ""
    day_first: bool = True
    sheet: str = ""
    missing: dict[str, _Cells] = {}
    decimal_in: dict[str, _DecimalMark] = {}
    suffix: dict[str, str] = {}
    keep_all_rows: bool = False
    time_zone: dict[str, Literal["UTC", "local"]] = {}
    leave_out: dict[str, _Cells] = {}
    column: dict[str, str] = {}
    factor: dict[str, Annotated[_Number, AfterValidator(_not_zero)]] = {}
    offset: dict[str, _Number] = {}
    value: dict[str, dict[str, _Cell]] = {}
    unit: str = ""


def validated_entries(document: Mapping[str, Any]) -> dict[str, Any]:
    """The entries that a parsed file has, with cells as texts and lists as tuples.

    Raises:
        DatasetError: names the first invalid entry, and what to give instead.
    """
    try:
        entries = _Entries.model_validate(document)
    except ValidationError as error:
        first = error.errors()[0]
        key, fault = ".".join(part for part in first["loc"] if isinstance(part, str)), fault_text(first, printable)
        if first["type"] == "extra_forbidden":
            fault = (
                f"unknown key; valid keys are {', '.join(_Entries.model_fields)}. If this file is not the table's "
                "column mapping, rename it"
            )
        elif first["type"] == "dict_type":
            part = "COLUMN" if len(first["loc"]) == 1 else "CELL"
            fault = f"the key is incomplete: write {printable(key)}.{part} = ..."
        raise DatasetError(f"{printable(key)}: {fault}") from error
    return {key: getattr(entries, key) for key in document}
