"""The entries of a schema: columns of numbers, columns of categories, classes of the target.

Here belong their types, their rules, and what they look like in a document (TOML or JSON). Defaults are left out there,
so they can never change: bytes that a network has agreed on would mean something else.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from bflnode.fl.data.samples import MAX_CLASS_NAME, DatasetError, printable
from bflnode.fl.support.characters import compose, fold_case, is_printable

from .derived import operands

MAX_NUMBER = 1e100
"""Of the factors and offsets in a column mapping; products of it stay finite."""

MAX_NAME = 200
"""Characters of a column's name, a unit or a level."""

DATE = "date"
"""The unit of days since 1970-01-01."""

ASINH = "asinh"
"""The transform for heavy tails: nearly linear within one scale of the centre, and logarithmic beyond."""

_MAX_EXPONENT = 700
"""The hyperbolic sine overflows a little above this."""

MAX_WHOLE = 2**53
"""Up to here a float holds every whole number."""

Document = dict[str, Any]
"""A table of TOML, or an object of JSON."""


class SchemaError(DatasetError):
    """A schema that can't be used; the message names the entry and what to do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NumberColumn:
    """A column of numbers; it becomes (number - centre) / scale, and a gap becomes 0, which is the centre.

    Attributes:
        name: of the column.
        unit: for people, and to tell units apart; `DATE` for dates.
        low: what lies below can't be, and counts as missing.
        high: what lies above can't be, and counts as missing.
        centre: a usual number.
        scale: a usual distance from the centre; more than 0.
        missing: numbers that stand for a gap, such as 0 for a cholesterol that nobody measured.
        has_indicator: whether "is missing" is an input of its own.
        transform: `ASINH` to apply that function between standardising and clipping; empty for none.
        source: an expression (see `derived`) that computes the column if a table has none of this name.
        suspect: numbers that may be missing value codes. They stop an import until its column mapping decides.
        codes: the lowest and highest value, if the values may be integer codes; see `code_hints`.
        rises_with: the class or anchor that goes with higher values; see `code_hints`.
    """

    name: str
    unit: str = ""
    low: float | None = None
    high: float | None = None
    centre: float = 0.0
    scale: float = 1.0
    missing: tuple[float, ...] = ()
    has_indicator: bool = False
    transform: str = ""
    source: str = ""
    suspect: tuple[float, ...] = ()
    codes: tuple[int, ...] = ()
    rises_with: str = ""

    def __post_init__(self) -> None:
        check_name(self.name)
        check_name(self.unit or DATE)
        if self.transform not in ("", ASINH):
            raise SchemaError(f'has the transform {printable(self.transform)!r}: write "{ASINH}", or remove it')
        if self.source:
            check_name(self.source)
            if not operands(self.source):
                raise SchemaError(f'has the source {self.source!r}: write "COLUMN[1]" or "years(COLUMN, COLUMN)"')
        numbers = [self.centre, self.scale, *self.missing, *(end for end in (self.low, self.high) if end is not None)]
        if not all(map(math.isfinite, [*numbers, *self.suspect])):
            raise SchemaError("has a number that isn't finite: correct it")
        if self.scale <= 0:
            raise SchemaError(
                f"has the scale {text_of(self.scale)}: give a typical spread, such as the standard deviation, above 0"
            )
        if self.low is not None and self.high is not None and self.low >= self.high:
            raise SchemaError(f"goes from {text_of(self.low)} to {text_of(self.high)}: make low less than high")

    @property
    def features(self) -> tuple[str, ...]:
        """Names of its inputs."""
        return (self.name, *_indicator(self))

    @property
    def limits(self) -> tuple[float, float]:
        """The least and the largest number that can be."""
        return -math.inf if self.low is None else self.low, math.inf if self.high is None else self.high

    def clipping_range(self, clip: float) -> tuple[float, float]:
        """Return the values, in the column's unit, at which the encoding reaches -clip and clip."""
        reach = self.scale * (math.sinh(min(clip, _MAX_EXPONENT)) if self.transform else clip)
        return self.centre - reach, self.centre + reach

    def to_document(self) -> Document:
        """Its entry, without the name."""
        return _without_defaults(
            source=self.source or None,
            unit=self.unit,
            low=self.low,
            high=self.high,
            centre=self.centre,
            scale=self.scale,
            transform=self.transform or None,
            missing=self.missing,
            suspect=self.suspect or None,
            indicator=self.has_indicator,
            **_hints(self),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CategoryColumn:
    """A column of categories.

    Each level becomes an input that is 2 where the row has it, and else 0. Two levels become one input, -1 for the
    first and 1 for the second. A gap is 0 in all of them.

    Attributes:
        name: of the column.
        levels: all values that count; numbers as `text_of` writes them. With a level `other`, further values are that;
            without it they count as missing.
        missing: values that stand for a gap.
        has_indicator: whether "is missing" is an input of its own.
        codes: the lowest and highest numeric level, if every large site should have the lowest; see `code_hints`.
        rises_with: the class or anchor that goes with higher numeric levels, or with the second of two words.
        rare: the one of two levels that few persons have; see `code_hints`.
    """

    name: str
    levels: tuple[str, ...]
    missing: tuple[str, ...] = ()
    has_indicator: bool = False
    codes: tuple[int, ...] = ()
    rises_with: str = ""
    rare: str = ""

    def __post_init__(self) -> None:
        check_name(self.name)
        check_name(self.rare or self.name)
        if not self.levels:
            raise SchemaError("has no levels: list the values of the category")
        for level in self.levels:
            check_name(level)
        refuse_twins((*self.levels, *self.missing), "has the value")

    @property
    def features(self) -> tuple[str, ...]:
        """Names of its inputs."""
        levels = self.levels if len(self.levels) != 2 else self.levels[1:]
        return (*(f"{self.name} {level}" for level in levels), *_indicator(self))

    def to_document(self) -> Document:
        """Its entry, without the name."""
        hints = {**_hints(self), "rare": self.rare or None}
        return _without_defaults(levels=self.levels, missing=self.missing, indicator=self.has_indicator, **hints)


SchemaColumn = NumberColumn | CategoryColumn


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetClass:
    """Which values of the target column mean a class: some that are named, or a range of numbers.

    Attributes:
        name: of the class.
        values: that mean it; numbers as `text_of` writes them.
        at_least: the range's first number; None where it has no lower end.
        below: the number after the range's last; None where it has no upper end.
    """

    name: str
    values: tuple[str, ...] = ()
    at_least: float | None = None
    below: float | None = None

    def __post_init__(self) -> None:
        check_name(self.name, MAX_CLASS_NAME)
        ends = [end for end in (self.at_least, self.below) if end is not None]
        if bool(self.values) == bool(ends):
            raise SchemaError('needs its values, such as ["yes", "ja"], or a range, such as { at_least = 7 }')
        if not all(map(math.isfinite, ends)) or ends != sorted(set(ends)):
            raise SchemaError("has an empty range: make at_least less than below")

    @property
    def range(self) -> tuple[float, float]:
        """From where on, and below what."""
        return -math.inf if self.at_least is None else self.at_least, math.inf if self.below is None else self.below

    @property
    def level(self) -> str:
        """The class as a level of a categorical column: its only value, or a text that defines it."""
        text = " or ".join(self.values) or "from {} to below {}".format(*map(text_of, self.range))
        return text if len(text) <= MAX_NAME else self.name

    def to_document(self) -> Document | list[Any]:
        """Its entry, without the name."""
        if self.values:
            return list(self.values)
        return _without_defaults(at_least=self.at_least, below=self.below)


def read_column(name: str, entry: object) -> SchemaColumn:
    """Read a column's entry.

    Raises:
        SchemaError: says what is wrong with it, without its name.
    """
    if not isinstance(entry, Mapping):
        raise SchemaError('needs an entry such as { unit = "mg/dl", centre = 240, scale = 50 } or { levels = [1, 2] }')
    _refuse_unknown(entry, ("levels", *_COMMON, "rare") if "levels" in entry else (*_NUMERIC, *_COMMON))
    has_indicator = entry.get("indicator", False)
    if not isinstance(has_indicator, bool):
        raise SchemaError(f"has the indicator {has_indicator!r}: write true or false")
    missing, hints = _list(entry, "missing"), _read_hints(entry)
    if "levels" in entry:
        levels, codes = (tuple(map(text_of, values)) for values in (_list(entry, "levels"), missing))
        hints["rare"] = _text(entry, "rare")
        return CategoryColumn(name=name, levels=levels, missing=codes, has_indicator=has_indicator, **hints)
    return NumberColumn(
        name=name,
        unit=_text(entry, "unit"),
        transform=_text(entry, "transform"),
        source=_text(entry, "source"),
        low=_number(entry, "low"),
        high=_number(entry, "high"),
        centre=_number(entry, "centre") or 0.0,
        scale=_number({"scale": 1, **entry}, "scale") or 0.0,
        missing=tuple(_finite("missing", code) for code in missing),
        suspect=tuple(_finite("suspect", code) for code in _list(entry, "suspect")),
        has_indicator=has_indicator,
        **hints,
    )


def read_class(name: str, entry: object) -> TargetClass:
    """Read a class' entry: a list of values, or a range.

    Raises:
        SchemaError: says what is wrong with it, without its name.
    """
    if isinstance(entry, Mapping):
        _refuse_unknown(entry, ("at_least", "below"))
        return TargetClass(name=name, at_least=_number(entry, "at_least"), below=_number(entry, "below"))
    return TargetClass(name=name, values=tuple(map(text_of, _list({"values": entry}, "values"))))


def text_of(value: object) -> str:
    """How a value is written where it counts as text: 1 for 1.0, and no spaces around it."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return str(plain_number(value))
    return str(value).strip()


def plain_number(value: float) -> int | float:
    """The same number, without a point where it is a whole one; the same bytes on every machine."""
    return int(value) if abs(value) < MAX_WHOLE and value == int(value) else float(value)


def comparable(text: str) -> str:
    """A name or value without what people write differently: letter case, and how accents are encoded."""
    return compose(fold_case(compose(text)))


def check_name(name: str, longest: int = MAX_NAME) -> None:
    """Refuse a name that can't be shown.

    Raises:
        SchemaError: it is too long, empty, or has control characters.
    """
    if not 0 < len(name) <= longest or not is_printable(name):
        raise SchemaError(f"has the name {printable(name)!r}: use 1 to {longest} printable characters")


def refuse_twins(names: Iterable[str], what: str) -> None:
    """Refuse names of which two are the same for people.

    Raises:
        SchemaError: begins with `what`.
    """
    seen = set()
    for name in names:
        if comparable(name) in seen:
            raise SchemaError(f"{what} {name!r} twice: remove one")
        seen.add(comparable(name))


_NUMERIC = ("unit", "low", "high", "centre", "scale", "transform", "source", "suspect")
_COMMON = ("missing", "indicator", "codes", "rises_with")


def _hints(column: SchemaColumn) -> Document:
    return {"codes": column.codes or None, "rises_with": column.rises_with or None}


def _read_hints(entry: Mapping[str, object]) -> Document:
    codes, rises_with = _list(entry, "codes"), _text(entry, "rises_with")
    whole = [code for code in codes if type(code) is int and abs(code) < MAX_WHOLE]
    if codes and (len(codes) != 2 or codes != sorted(set(whole))):
        raise SchemaError("has invalid codes: give the lowest and the highest integer, such as [0, 4]")
    if rises_with:
        check_name(rises_with, MAX_CLASS_NAME)
    return {"codes": tuple(whole), "rises_with": rises_with}


def _indicator(column: SchemaColumn) -> tuple[str, ...]:
    return (f"{column.name} missing",) if column.has_indicator else ()


def _refuse_unknown(entry: Mapping[str, object], known: tuple[str, ...]) -> None:
    unknown = [key for key in entry if key not in known]
    if unknown:
        raise SchemaError(f"has an unknown entry {printable(str(unknown[0]))!r}: valid entries are {', '.join(known)}")


def _text(entry: Mapping[str, object], key: str) -> str:
    text = entry.get(key, "")
    if not isinstance(text, str):
        raise SchemaError(f"has the {key} {printable(repr(text))}: write it in quotes")
    return text


def _number(entry: Mapping[str, object], key: str) -> float | None:
    return _finite(key, entry[key]) if key in entry else None


def _finite(key: str, value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise SchemaError(f"has {key} = {printable(repr(value))}: give a number")
    try:
        return float(value)
    except OverflowError as error:
        raise SchemaError(f"has a {key} that is too large: correct it") from error


def _list(entry: Mapping[str, object], key: str) -> list[str | int | float]:
    values = entry.get(key, [])
    if not isinstance(values, list) or not all(isinstance(value, str | int | float) for value in values):
        raise SchemaError(f'has {key} = {printable(repr(values))}: give a list, such as [0] or ["yes", "ja"]')
    return values


def _without_defaults(**fields: Any) -> Document:
    defaults = {"scale": 1.0, "centre": 0.0, "unit": "", "missing": (), "indicator": False}
    kept = {key: value for key, value in fields.items() if value is not None and value != defaults.get(key)}
    return {key: _plain(value) for key, value in kept.items()}


def _plain(value: object) -> object:
    if isinstance(value, tuple):
        return [_plain(one) for one in value]
    return plain_number(value) if isinstance(value, float) else value
