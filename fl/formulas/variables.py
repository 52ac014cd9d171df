"""The columns that a plan can name, and the rules that a factor or a condition must meet for its column's type."""

from collections.abc import Iterable
from difflib import get_close_matches

from bflnode.fl.data.samples import printable
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, comparable, text_of
from bflnode.fl.tables.schemas.schema import Schema

from .terms import MAX_TEXT, ORDERINGS, Condition, Factor, PlanError, Value, quoted, value_text

MAX_SUGGESTED = 12
"""Names that an error lists."""


class Variables:
    """A schema's columns, its target and its follow-up time, each with its position in `LabelledData.exact`."""

    def __init__(self, schema: Schema) -> None:
        target: SchemaColumn | None = schema.numeric_target
        if schema.classes:
            target = CategoryColumn(name=schema.target, levels=schema.class_names)
        stored = enumerate((*schema.columns, target, schema.time))
        self.schema = schema
        self._entries = {column.name: (position, column) for position, column in stored if column is not None}
        self._names = {comparable(name): name for name in self._entries}

    def __getitem__(self, name: str) -> SchemaColumn:
        """The column with exactly this name; raises `PlanError`."""
        if name not in self._entries:
            close = get_close_matches(name[:MAX_TEXT], self._entries, 1)
            advice = f"did you mean {quoted(close[0])}?" if close else f"choose from {_listed(self._entries)}"
            raise PlanError(f"the schema has no column {quoted(printable(name[:MAX_TEXT]))}: {advice}")
        return self._entries[name][1]

    def position(self, name: str) -> int:
        """The index of a column among the stored values of a row."""
        return self._entries[self[name].name][0]

    def find(self, name: str) -> SchemaColumn:
        """The column that a user means, in any letter case; raises `PlanError`."""
        return self[self._names.get(comparable(name), name)]

    def is_categorical(self, factor: Factor) -> bool:
        """Whether the factor has levels, one of which can be a reference level."""
        return factor.kind == "cut" or (factor.kind == "column" and isinstance(self[factor.column], CategoryColumn))

    def find_value(self, column: SchemaColumn, text: str) -> Value:
        """The level or the number that a user means; raises `PlanError`."""
        number = _number(text)
        if isinstance(column, NumberColumn):
            if number is None:
                raise PlanError(f"{quoted(column.name)} is numeric: give a number, not {printable(text[:MAX_TEXT])!r}")
            return number
        levels = {comparable(level): level for level in column.levels}
        if column.name == self.schema.target:
            levels = {comparable(value): one.name for one in self.schema.classes for value in one.values} | levels
        for spelling in (text, text if number is None else text_of(number)):
            if comparable(spelling) in levels:
                return levels[comparable(spelling)]
        raise PlanError(_no_level(column, text))

    def check_values(self, name: str, values: Iterable[Value]) -> None:
        """Raise `PlanError` unless the values are levels of a categorical column, or numbers for a numeric one."""
        column = self[name]
        for value in values:
            if isinstance(column, CategoryColumn) and value not in column.levels:
                raise PlanError(_no_level(column, str(value)))
            if isinstance(column, NumberColumn) and isinstance(value, str):
                raise PlanError(f"{quoted(name)} is numeric: give a number, not {value!r}")

    def check_factor(self, factor: Factor) -> None:
        """Raise `PlanError` unless the factor suits its column."""
        is_numeric, name = isinstance(self[factor.column], NumberColumn), quoted(factor.column)
        if factor.level and is_numeric:
            raise PlanError(f"{name} is numeric and has no levels: make groups with cut({name}, POINT, ...)")
        if factor.level:
            self.check_values(factor.column, [factor.level])
        elif factor.kind != "column" and not is_numeric:
            raise PlanError(f"{factor.kind}() needs a numeric column, but {name} is categorical: write {name} alone")

    def check_condition(self, condition: Condition) -> None:
        """Raise `PlanError` unless the condition suits its column."""
        name = quoted(condition.column)
        if condition.operator in ORDERINGS and isinstance(self[condition.column], CategoryColumn):
            raise PlanError(f"{name} is categorical and has no order: list its levels, as in {name} in [A, B]")
        self.check_values(condition.column, condition.values)


def _number(text: str) -> float | None:
    try:
        number = float(text) + 0.0  # turns -0.0 into 0.0
    except ValueError:
        return None
    return number if abs(number) < float("inf") else None


def _no_level(column: CategoryColumn, text: str) -> str:
    shown = value_text(printable(text[:MAX_TEXT]))
    return f"{quoted(column.name)} has no level {shown}: choose from {_listed(column.levels)}"


def _listed(names: Iterable[str]) -> str:
    listed = list(names)
    return ", ".join([*map(value_text, listed[:MAX_SUGGESTED]), *(["..."] if len(listed) > MAX_SUGGESTED else [])])
