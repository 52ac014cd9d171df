"""Chooses the levels of a drafted categorical column for a model."""

import re

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.forest import BINS
from bflnode.fl.support.characters import is_printable
from bflnode.fl.tables.schemas.columns import MAX_NAME, CategoryColumn, comparable
from bflnode.fl.tables.schemas.findings import share_text
from bflnode.fl.tables.schemas.persons import MAX_CATEGORY_VALUES
from bflnode.fl.tables.schemas.schema_text import toml_key
from bflnode.fl.tables.schemas.translation import OTHER
from bflnode.fl.tables.values.table import MIN_PERSONS, Column

from . import semantics

MAX_LEVELS = 30
"""Levels of a category besides `other`. Each is an input of a linear model, and so adds privacy noise."""

MAX_TREE_LEVELS = BINS - 2
"""The same for trees, which add no noise. Missing values and `other` take a bin each."""

MAX_VISITS = 20
"""Many values that look like names or record numbers are taken for persons up to this median number of rows each."""

_NAME_OR_NUMBER = re.compile(r"[A-ZÀ-Þ][^\W\d]*(?:[-,.' ]+[A-ZÀ-Þ][^\W\d]*)+|\S*\d{4}\S*|\S+@\S+")


def is_name(text: str) -> bool:
    """Whether a schema can have the text as the name of a column or level."""
    return 0 < len(text) <= MAX_NAME and is_printable(text)


def look_personal(texts: list[str], counts: NDArray[np.int64]) -> bool:
    """Whether distinct values, with their numbers of persons, seem to be names or record numbers."""
    if len(texts) <= MAX_CATEGORY_VALUES or np.median(counts) > MAX_VISITS:
        return False
    return sum(_NAME_OR_NUMBER.fullmatch(text) is not None for text in texts) >= 0.9 * len(texts)


def frequent_category(
    own: Column, texts: list[str], counts: NDArray[np.int64], *, is_code: bool, for_trees: bool
) -> CategoryColumn | str:
    """A category with the most frequent values, or the reason why there is none. `counts` are numbers of persons."""
    limit = MAX_TREE_LEVELS if for_trees else MAX_LEVELS
    frequent = [place for place, text in enumerate(texts) if counts[place] >= MIN_PERSONS and is_name(text)]
    kept = sorted(frequent, key=lambda place: -counts[place])[:limit]
    if len(texts) > MAX_LEVELS and semantics.is_number_with_words(own.name, texts):
        return f"mixes numbers with text: list the texts as missing.{toml_key(own.name)} in the column mapping file"
    if counts[frequent].sum() < counts.sum() / 2:
        if len(texts) > MAX_LEVELS and semantics.is_free_text(texts):
            return "looks like free text, which needs a task with a text encoder"
        return f"has mostly values that fewer than {MIN_PERSONS} persons share"
    if look_personal(texts, counts):
        return "looks like names or record numbers"
    if counts[kept].sum() < counts.sum() / 2:
        return f"has too many categories for {limit} levels to cover half of the rows. {_remedy(for_trees)}"
    # In an order that tells nothing of how frequent they are: numbers come sorted, texts are sorted here.
    levels = [
        texts[place] for place in (sorted(kept) if own.numbers is not None else sorted(kept, key=texts.__getitem__))
    ]
    if (is_code or len(kept) < len(texts)) and OTHER not in map(comparable, levels):
        levels.append(OTHER)
    if len(levels) == 1 < len(texts):
        return "is constant at this site"
    return CategoryColumn(name=own.name, levels=tuple(levels))


def merge_remark(
    column: CategoryColumn, texts: list[str], counts: NDArray[np.int64], places: NDArray[np.int64], *, for_trees: bool
) -> str:
    """Report frequent values that got no level. The remark is shared with the schema, so it counts no rare values."""
    levels = set(map(comparable, column.levels))
    frequent = np.flatnonzero(counts >= MIN_PERSONS).tolist()
    merged = [place for place in frequent if comparable(texts[place]) not in levels]
    if not merged:
        return ""
    share = share_text(float(np.isin(places, merged).mean()))
    return (
        f"{len(merged)} of {len(frequent)} frequent values, in {share} of the rows, "
        f"{'are' if merged[1:] else 'is'} merged into `{OTHER}`. {_remedy(for_trees)}"
    )


def _remedy(for_trees: bool) -> str:
    trees = "" if for_trees else f", or use trees, whose draft keeps up to {MAX_TREE_LEVELS} where they fit"
    return f"Group the values in the column mapping file{trees}"
