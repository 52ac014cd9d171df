"""The closed set of factors and conditions that formulas and subsets compile to. Light to import."""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise
from types import MappingProxyType

from bflnode.fl.support.characters import is_printable, substitute_new_characters

MAX_FACTORS = 3
"""Factors of one term. The cells of higher interactions are too small to pass the disclosure checks."""

MAX_PRODUCTS = 500
"""Terms of one formula; a regression has no more coefficients."""

MAX_CONDITIONS = 8
"""Conditions of one subset. Each is a row set that sites must track across tasks."""

MAX_LISTED = 64
"""Values in one list, such as the levels of `in [...]`."""

MAX_TEXT = 200
"""Characters of a name or a level, as in a schema."""

MAX_MAGNITUDE = 1e15
"""The bound on numeric constants in a formula, so that their products and cubes stay finite."""

POWERS = (-2.0, -1.0, -0.5, 0.5, 2.0, 3.0)
"""The exponents of fractional polynomials (Royston and Altman, 1994), without the logarithm and the identity."""

NUMBER_COUNTS: Mapping[str, tuple[int, int]] = MappingProxyType(
    {
        "column": (0, 0),
        "level": (0, 0),
        "log": (0, 0),
        "log1p": (0, 0),
        "power": (1, 1),
        "per": (1, 1),
        "cut": (1, 19),
        "spline": (3, 7),
    }
)
"""The kinds of factor, each with the fewest and the most numbers that it takes."""

ORDERINGS = ("<", "<=", ">", ">=")
OPERATORS = ("==", "!=", *ORDERINGS, "in", "not in")

PLAIN_NAME = re.compile(r"[^\W\d][\w.]*")
"""A column name or a level that needs no quotes."""

Value = str | float
"""A level of a categorical column, or a number in a numeric column's unit."""


class PlanError(ValueError):
    """A formula or a plan cannot be used; the message names the place and the next step."""


@dataclass(frozen=True, slots=True)
class Factor:
    """A column, or a fixed function of one.

    Attributes:
        kind: a key of `NUMBER_COUNTS`.
        numbers: the exponent of `power`, the unit of `per`, or the ascending points of `cut` and `spline`.
        level: the level that `level` indicates, or the stated reference level of a `column`.
    """

    kind: str
    column: str
    numbers: tuple[float, ...] = ()
    level: str = ""

    def __post_init__(self) -> None:
        if self.kind not in NUMBER_COUNTS:
            raise PlanError(f"a factor has an unknown kind: use {', '.join(NUMBER_COUNTS)}")
        check_text(self.column, "a column name")
        if self.level or self.kind == "level":
            check_text(self.level, "a level")
            if self.kind not in ("column", "level"):
                raise PlanError(f"{self.kind}() takes no level: remove it")
        fewest, most = NUMBER_COUNTS[self.kind]
        if not fewest <= len(self.numbers) <= most:
            wanted = f"{fewest} to {most} numbers" if fewest < most else "one number" if most else "no number"
            given = "1 number" if len(self.numbers) == 1 else f"{len(self.numbers)} numbers"
            meaning = ", the positions of the knots, as in spline(age, 40, 55, 70)" * (self.kind == "spline")
            raise PlanError(f"{self.kind}() has {given} after its column: give {wanted}{meaning}")
        check_ascending(self.numbers, f"the points of {self.kind}()")
        if self.kind == "power" and self.numbers[0] not in POWERS:
            raise PlanError(f"power() has another exponent: use one of {', '.join(map(number_text, POWERS))}")
        if self.kind == "per" and self.numbers[0] < 1 / MAX_MAGNITUDE:
            raise PlanError("per() needs a positive unit: write, for example, per(age, 10)")

    @property
    def label(self) -> str:
        """Its name in results, such as "stage", "per(age, 10)" or "spline(age)"."""
        if self.kind == "column":
            return self.column
        if self.kind == "level":
            return f"{self.column}_{self.level}"
        numbers = self.numbers if self.kind in ("power", "per") else ()
        return f"{self.kind}({', '.join([self.column, *map(number_text, numbers)])})"

    @property
    def text(self) -> str:
        """Formula text that compiles to this factor."""
        if self.kind == "column" and not self.level:
            return quoted(self.column)
        arguments = [quoted(self.column), *map(value_text, [self.level] if self.level else self.numbers)]
        return f"{'reference' if self.kind == 'column' else self.kind}({', '.join(arguments)})"


Product = tuple[Factor, ...]
"""One term of a formula: a main effect, or an interaction of up to `MAX_FACTORS` factors."""


@dataclass(frozen=True, slots=True)
class Condition:
    """A comparison of one column with stated values. A row with a missing value fails every condition."""

    column: str
    operator: str
    values: tuple[Value, ...]

    def __post_init__(self) -> None:
        check_text(self.column, "a column name")
        if self.operator not in OPERATORS:
            raise PlanError(f"a condition has an unknown operator: use {', '.join(OPERATORS)}")
        check_values(self.values, MAX_LISTED if self.operator.endswith("in") else 1)

    @property
    def text(self) -> str:
        """Subset text that compiles to this condition."""
        values = ", ".join(map(value_text, self.values))
        return f"{quoted(self.column)} {self.operator} {f'[{values}]' if self.operator.endswith('in') else values}"


def check_text(text: object, what: str) -> None:
    """Raise `PlanError` unless this is a name that can be shown."""
    if not isinstance(text, str) or not 0 < len(text) <= MAX_TEXT or not is_printable(text):
        raise PlanError(f"{what} is not valid: use 1 to {MAX_TEXT} printable characters")


def check_number(number: object) -> None:
    """Raise `PlanError` unless this is a float within `MAX_MAGNITUDE`."""
    if not isinstance(number, float) or not math.isfinite(number) or abs(number) > MAX_MAGNITUDE:
        raise PlanError(f"a number is not valid: use numbers within ±{MAX_MAGNITUDE:g}")


def check_ascending(numbers: tuple[float, ...], what: str) -> None:
    """Raise `PlanError` unless these are valid numbers in strictly ascending order."""
    for number in numbers:
        check_number(number)
    if any(first >= second for first, second in pairwise(numbers)):
        raise PlanError(f"{what} are not ascending: sort them, and remove repeated ones")


def check_values(values: tuple[Value, ...], most: int) -> None:
    """Raise `PlanError` unless these are 1 to `most` distinct levels or numbers."""
    if not 0 < len(values) <= most:
        raise PlanError(f"a list has {len(values)} values: give 1 to {most}")
    for value in values:
        if isinstance(value, str):
            check_text(value, "a level")
        else:
            check_number(value)
    if len(set(values)) < len(values):
        raise PlanError("a list has a value twice: remove one")


def number_text(number: float) -> str:
    """The shortest text that reads back exactly, without a point for a whole number."""
    return str(int(number)) if number == int(number) else repr(number)


def quoted(name: str) -> str:
    """A name as a formula spells it: in backticks unless it is plain, with inner backticks doubled."""
    return name if PLAIN_NAME.fullmatch(substitute_new_characters(name)) else f"`{name.replace('`', '``')}`"


def value_text(value: Value) -> str:
    """A level or a number as a formula spells it."""
    if isinstance(value, float):
        return number_text(value)
    return value if value.isascii() and value.isdigit() else quoted(value)


def product_label(product: Product) -> str:
    """The name of a term in results and joint tests, such as "arm:sex"."""
    return ":".join(factor.label for factor in product)
