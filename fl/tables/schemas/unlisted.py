"""Values that a site's column mapping counts as `other`.

Such an entry is valid even if the schema has no level `other`. The value then stays unlisted, so it is missing in this
schema, and `other` in the view of a task that adds the level.
"""

from .columns import CategoryColumn, comparable
from .mapping import ColumnMapping
from .translation import OTHER, Translated


def mapped_to_other(mapping: ColumnMapping, name: str) -> set[str]:
    """The `comparable` forms of a column's values that are mapped to `other`."""
    return {comparable(own) for own, meant in mapping.value.get(name, {}).items() if comparable(meant) == OTHER}


def unanswered(found: Translated, mapping: ColumnMapping) -> dict[str, int]:
    """`Translated.strange` without the categorical values that are mapped to `other`."""
    is_categorical = isinstance(found.column, CategoryColumn)
    answered = mapped_to_other(mapping, found.column.name) if is_categorical else set()
    return {value: rows for value, rows in found.strange.items() if comparable(value) not in answered}
