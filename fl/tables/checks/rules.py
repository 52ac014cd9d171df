"""Find lines in a site's answers file that have no effect, or less than their author probably intends."""

from collections.abc import Iterator
from itertools import compress

from bflnode.fl.tables.schemas.columns import NumberColumn, comparable
from bflnode.fl.tables.schemas.findings import SHOWN_VALUES, Finding
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import toml_key, toml_value
from bflnode.fl.tables.schemas.translation import distinct, matching_cells, matching_labels
from bflnode.fl.tables.schemas.unlisted import mapped_to_other
from bflnode.fl.tables.values.cells import as_text
from bflnode.fl.tables.values.table import Table

from .guessing import are_synonyms


def check_row_rules(table: Table, mapping: ColumnMapping) -> Iterator[Finding]:
    """Check `leave_out` and `missing` against the table, before any row is left out.

    A rule without a match is only a warning, since everybody may have consented. It is serious if the column spells the
    same value differently.
    """
    for name, values in mapping.leave_out.items():
        column = table.column(name)
        rule, cells = f"leave_out.{toml_key(name)}", column.cells()[0]
        missing = mapping.reading.missing_in(name) or ()
        matches = matching_labels(column, cells, values, missing)
        kept = sorted({as_text(cell) for cell, is_match in zip(cells, matches, strict=True) if not is_match})
        words = [value for value in values if are_synonyms(value, value)]
        synonyms = [text for text in kept if any(are_synonyms(text, word) for word in words)]
        matched = [cell for cell, is_match in zip(cells, matches, strict=True) if is_match]
        idle = [value for value in values if value and not matching_labels(column, matched, [value]).any()]
        if synonyms:
            text = f"{rule} does not match {toml_value(synonyms)}: write {rule} = {toml_value([*values, *synonyms])}"
            yield Finding("", text, is_serious=all(word in idle for word in words))
        elif idle or not matched:
            text = f"{rule} matches no row with {toml_value(idle or values)}: check the spelling"
            yield Finding("", f"{text}. It keeps values such as {toml_value(kept[:SHOWN_VALUES])}")
        if matching_cells(kept, [""], missing).any():
            yield Finding("", f'{rule} keeps rows in which the value is missing: add "" to leave them out')
    for name, values in mapping.reading.missing.items():
        column = table.column(name)
        cells = column.cells()[0]
        matched = list(compress(cells, matching_labels(column, cells, values)))
        if idle := [value for value in values if value and not matching_labels(column, matched, [value]).any()]:
            yield Finding("", f"missing.{toml_key(name)} matches no row with {toml_value(idle)}: check the spelling")


def check_column_rules(table: Table, schema: Schema, mapping: ColumnMapping) -> Iterator[Finding]:
    """Check `factor`, `offset` and `value` against the schema and the parsed table."""
    numeric = {column.name for column in (*schema.columns, *schema.outcome_columns) if isinstance(column, NumberColumn)}
    for name, column in table.parsed.items():
        for key, rules in (("factor", mapping.factor), ("offset", mapping.offset)):
            if name in rules and name not in numeric:
                text = f"{key}.{toml_key(name)} has no effect on a category or the target: convert the file's values"
                yield Finding("", text)
        if name in mapping.value:
            present = set(map(comparable, distinct(column)[0]))
            present |= mapped_to_other(mapping, name)  # a later export need not have them all
            if idle := [value for value in mapping.value[name] if comparable(value) not in present]:
                yield Finding("", f"value.{toml_key(name)} matches no row with {toml_value(idle)}: check the spelling")
