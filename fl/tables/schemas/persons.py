"""Which rows belong to the same person, the privacy unit of a table with several rows per person."""

import hashlib
import re
from collections.abc import Collection, Iterable, Sequence
from decimal import Decimal

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.support.bulk import short_hashes, sorted_distinct
from bflnode.fl.tables.values.cells import (
    SIGNS,
    WORDS,
    Cell,
    as_text,
    is_missing,
    is_missing_word,
    match_key,
    tidy_batches,
)
from bflnode.fl.tables.values.raw import NumericCells
from bflnode.fl.tables.values.table import Column, Table, name_key
from bflnode.fl.tables.values.units import quantity_of

from .mapping import NO_UNIT

BLANK = 0
"""The hash of a missing identifier."""


MAX_CATEGORY_VALUES = 10
"""A column that is only called "student" or "subject" is a category if it has no more distinct values than this."""

MAX_GROUPS, MIN_GROUP_ROWS = 30, 10
"""Up to so many values, with this many rows each, may be groups such as courses or sites rather than persons."""

SEARCHED_ROWS, SEARCHED_COLUMNS = 20_000, 60
"""The part of a table in which an identifier without a usual name is sought."""

MIN_REPEATS, MAX_PERSON_ROWS = 20, 50
"""Such an identifier has at least so many repeats, and at most so many rows per value: postcodes have more."""

STABLE_SHARE, MAX_CHANCE = 0.97, 0.7
"""A person's sex or birth year is equal in this proportion of consecutive rows, and in strangers' at most in that."""

_PERSON = (
    "(?:patient(?:en)?|paciente|paziente|subject|person(?:en)?|participant|proband(?:en)?|teilnehmer|respondent"
    "|individual|customer|kunden?|client|member|student|employee|user|donor|borrower|applicant)"
)
_NUMBER = "(?:id|identifier|uuid|key|nr|no|nbr|num|number|nummer)"
_IDENTIFIER = re.compile(
    rf"(?:{_PERSON}|pat|pt|u?subj|case|fall|(?:medical)?record|nhs|account|insurance|socialsecurity){_NUMBER}"
    rf"|.*{_PERSON}id|id{_PERSON}|{_PERSON}?(?:mrn|ssn|pseudonym)|{_PERSON}(?:name|code)"
)
_POSSIBLE_IDENTIFIER = re.compile(rf"{_PERSON}|[pu]?id|uuid|identifier|studyid|(?:full)?name|email(?:address)?")
_NUMBER_NAME = re.compile(rf".*{_NUMBER}")
_PERSON_WORD = re.compile(_PERSON)
_NAME_PART = re.compile(r".*(?:first|last|given|family|maiden|middle|sur|fore|vor|nach)name")
_GROUPED = re.compile(r"[1-9][0-9]{0,2}([ ,.'])[0-9]{3}(?:\1[0-9]{3})*")
_DECIMAL = re.compile(r"[-+]?[0-9]{1,60}(?:[.,][0-9]*)?(?:e\+[0-9]{1,2})?")


def identifier_key(cell: Cell) -> str:
    """Normalise an identifier: letter case is ignored, and 1001, 01001, 1,001 and 1001.0 are equal."""
    text = match_key(cell).removeprefix("'")
    if grouped := _GROUPED.fullmatch(text):
        return text.replace(grouped[1], "")
    if _DECIMAL.fullmatch(text) and (number := Decimal(text.replace(",", "."))) == int(number):
        return str(int(number))
    return text


def hash_identifiers(column: Column, missing: tuple[str, ...] = ()) -> NDArray[np.uint64]:
    """Hash each row's identifier, from that cell alone; `BLANK` if it is missing or listed in `missing`.

    The hash is unkeyed, so that a person has the same one in every file. It is as confidential as the identifier.
    """
    if missing not in column.hashes:
        cells, codes = column.cells()
        if isinstance(column.raw, NumericCells):
            cells = list(map(as_text, cells))
        listed = set(map(identifier_key, missing))
        batches = [_hash_batch(batch, keys, listed) for batch, keys in tidy_batches(cells)]
        column.hashes[missing] = np.concatenate([np.empty(0, np.uint64), *batches])[codes]
    return column.hashes[missing].copy()


def identifiers_of(column: Column, hashes: NDArray[np.uint64]) -> list[str]:
    """The distinct identifiers of a column that have these hashes, in the file's order."""
    cells = column.verbatim()
    return list(dict.fromkeys(cells[row].strip() for row in np.flatnonzero(np.isin(hash_identifiers(column), hashes))))


def _hash_batch(cells: Sequence[Cell], tidy_keys: list[str] | None, listed: set[str]) -> NDArray[np.uint64]:
    if tidy_keys is None:
        keys = list(map(identifier_key, cells))
        pairs = zip(cells, keys, strict=True)
        is_blank = [is_missing(cell) or is_missing_word(key) or key in listed for cell, key in pairs]
    else:
        # Of tidy cells, only numbers with a sign or leading zeros change further; both sort before "1".
        keys = [str(int(key)) if key < "1" and _DECIMAL.fullmatch(key) else key for key in tidy_keys]
        is_blank = list(map((SIGNS | WORDS | listed).__contains__, keys))
    hashes = short_hashes(hashlib.blake2b(digest_size=8, person=b"bflnode unit"), map(str.encode, keys))
    hashes[is_blank] = BLANK
    return hashes


def unit_keys(units: NDArray[np.uint64] | None, rows: int) -> NDArray[np.uint64]:
    """Return one key per row that is equal within a person; a row without an identifier is its own person."""
    own = np.arange(1, rows + 1, dtype=np.uint64)
    return own if units is None else np.where(units == BLANK, own, units)


def count_persons(places: NDArray[np.int64], persons: NDArray[np.uint64] | None) -> NDArray[np.int64]:
    """Count the persons who have each distinct value, given each row's value index (negative if missing)."""
    present = places[places >= 0]
    if persons is not None and len(sorted_distinct(persons)) < len(persons):
        indices = np.unique(persons[places >= 0], return_inverse=True)[1]
        present = sorted_distinct(present * len(places) + indices) // len(places)
    return np.bincount(present)


def has_identifier_name(name: str) -> bool:
    """Whether `is_identifier` can hold for a column of this name."""
    return any(pattern.fullmatch(_letters(name)) for pattern in (_POSSIBLE_IDENTIFIER, _IDENTIFIER))


def is_identifier(column: Column) -> bool:
    """Whether the column's name suggests that it identifies a person."""
    name = _letters(column.name)
    if _POSSIBLE_IDENTIFIER.fullmatch(name):
        return len(column.cells()[0]) > MAX_CATEGORY_VALUES
    return _IDENTIFIER.fullmatch(name) is not None


def is_named_identifier(column: Column) -> bool:
    """`is_identifier` without names such as `id`, which row numbers have too."""
    return _IDENTIFIER.fullmatch(_letters(column.name)) is not None


def is_personal(column: Column) -> bool:
    """Whether the column seems to hold identifiers, or parts of names, which different persons can share."""
    name = _letters(column.name)
    if name in ("first", "last") and column.texts is not None:
        return len(column.cells()[0]) > MAX_CATEGORY_VALUES
    return is_identifier(column) or name in ("id", "name", "fullname") or _NAME_PART.fullmatch(name) is not None


def likely_persons(table: Table) -> NDArray[np.uint64]:
    """Return `unit_keys` by the declared privacy unit, or else by an identifier that repeats."""
    repeated = _repeated_identifier(table)
    return unit_keys(table.units if repeated is None else hash_identifiers(repeated), table.rows)


def persons_across_sites(table: Table) -> NDArray[np.uint64]:
    """As `likely_persons`, but an identifier counts even if it does not repeat here: it may at another site."""
    column = max(filter(is_identifier, table.columns), key=is_named_identifier, default=None)
    if column is None or table.units is not None or table.is_by_row or _repeated_identifier(table):
        return likely_persons(table)
    return unit_keys(hash_identifiers(column), table.rows)


def unit_candidates(columns: Iterable[Column], variables: Collection[str] = ()) -> list[Column]:
    """The columns that seem to identify persons.

    A name such as `patient_id` always counts, and `patient` or `subject` unless it is a category. A name such as `id`
    counts only if its values repeat, because row numbers change between exports.

    Args:
        columns: of one table.
        variables: the names of its inputs and its target, among which only a name such as `patient_id` counts.
    """
    taken, found = set(map(name_key, variables)), []
    for column in filter(is_identifier, columns):
        hashes, is_named = hash_identifiers(column), is_named_identifier(column)
        hashes = hashes[hashes != BLANK]
        is_likely = _PERSON_WORD.fullmatch(_letters(column.name)) or len(sorted_distinct(hashes)) < len(hashes)
        if len(hashes) and (is_named or (is_likely and name_key(column.name) not in taken)):
            found.append(column)
    return found


def find_unit(table: Table, variables: Collection[str] = ()) -> str:
    """The name of the only one of a table's `unit_candidates`; empty if there is none.

    Raises:
        DatasetError: the unit is doubtful. There are several candidates; or the only one has a single value, as
            anonymisers write it, or few values; or there is none, and another column behaves like an identifier.
    """
    found = unit_candidates(table.columns, variables)
    remedy = (
        f"give --unit COLUMN, or --unit {NO_UNIT} if each row is a different person (in the column mapping file, "
        'unit = "COLUMN" or unit = "")'
    )
    if found[1:]:
        names = printable(", ".join(column.name for column in found))
        raise DatasetError(f"{table.path}: each of the columns {names} may identify the person: {remedy}")
    if not found:
        if evidence := unnamed_identifier(table.columns, variables):
            raise DatasetError(f"{table.path}: {evidence}: {remedy}")
        return ""
    if table.rows > 1 and len(sorted_distinct(hash_identifiers(found[0]))) == 1:
        raise DatasetError(f"{table.path}: {found[0].name!r} gives all rows to one person: {remedy}")
    if doubt := category_doubt(found):
        raise DatasetError(f"{table.path}: {doubt}: {remedy}")
    return found[0].name


def category_doubt(parts: Sequence[Column]) -> str:
    """Why a guessed unit may be a category instead, given its column in one or several tables; empty if it is none."""
    hashes = np.concatenate([hash_identifiers(part) for part in parts])
    persons = len(sorted_distinct(unit_keys(hashes, len(hashes))))
    if persons > MAX_GROUPS or len(hashes) < MIN_GROUP_ROWS * persons:
        return ""
    return f"{parts[0].name!r} has only {persons} values in {len(hashes)} rows, so it may be a category and no person"


def unnamed_identifier(columns: Sequence[Column], variables: Collection[str] = ()) -> str:
    """The evidence for a column of many repeating values that determines other columns; empty if there is none.

    It must determine two columns, or one if its name ends like an identifier's. Columns with nearly as many values do
    not count, since a code determines its label, and neither do its own ranges, such as age groups. Copied rows are
    ignored, since in those every column determines all others.
    """
    taken, columns = set(map(name_key, variables)), columns[:SEARCHED_COLUMNS]
    indices = [_value_indices(column) for column in columns]
    if not indices or len(indices[0]) <= MAX_GROUPS + MIN_REPEATS:
        return ""
    codes = np.stack(indices, axis=1)
    sizes = codes.max(axis=0) + 1
    chance = np.array([np.square(np.unique(one, return_counts=True)[1] / len(one)).sum() for one in codes.T])
    for place, column in enumerate(columns):
        is_measure = column.is_date or (column.numbers is not None and (column.numbers[:SEARCHED_ROWS] % 1 > 0).any())
        has_few_values = sizes[place] <= max(MAX_GROUPS, len(codes) / MAX_PERSON_ROWS)
        if is_measure or has_few_values or quantity_of(column.name) or name_key(column.name) in taken:
            continue
        rows = codes[np.argsort(codes[:, place], kind="stable")]
        is_equal = rows[1:] == rows[:-1]
        repeats = is_equal[is_equal[:, place] & (rows[1:, place] >= 0) & ~is_equal.all(axis=1)]
        if len(repeats) < MIN_REPEATS:
            continue
        is_attribute = (sizes < STABLE_SHARE * sizes[place]) & ((~is_equal).sum(axis=0) > sizes)
        is_stable = (repeats.mean(axis=0) >= STABLE_SHARE) & (chance <= MAX_CHANCE) & is_attribute
        others: list[int] = np.flatnonzero(is_stable).tolist()
        attributes = {_variable_name(columns[other].name, sizes[other]) for other in others}
        if len(attributes) >= (1 if _NUMBER_NAME.fullmatch(_letters(column.name)) else 2):
            stable = printable(", ".join(columns[other].name for other in others))
            return f"{column.name!r} repeats, and its rows agree in {stable}, so it may identify the person"
    return ""


def _variable_name(name: str, values: int) -> str:
    """A column's name, which one-hot columns such as `country_UK` and `country_US` share."""
    return name.rsplit("_", 1)[0] if values <= 2 else name


def _value_indices(column: Column) -> NDArray[np.intp]:
    """For each searched row, the index of its value among the column's distinct values; -1 if it is missing."""
    if column.numbers is not None:
        numbers = column.numbers[:SEARCHED_ROWS]
        return np.where(np.isnan(numbers), -1, np.unique(numbers, return_inverse=True)[1])
    assert column.texts is not None, "a column has numbers or texts"
    indices: dict[str | None, int] = {None: -1}
    return np.array([indices.setdefault(text, len(indices) - 1) for text in column.texts[:SEARCHED_ROWS]], np.intp)


def found_unit_note(table: Table) -> str:
    """Tells the owner of the privacy unit that `find_unit` has chosen."""
    assert table.units is not None, "the table has that unit"
    persons = len(sorted_distinct(unit_keys(table.units, table.rows)))
    return (
        f"{table.unit!r} is taken as the privacy unit: {table.rows} rows belong to {persons} persons. If it does not "
        f"identify the person, give --unit COLUMN or --unit {NO_UNIT}"
    )


def _repeated_identifier(table: Table) -> Column | None:
    """The undeclared identifier column with the fewest persons, if it repeats."""
    if table.units is not None or table.is_by_row:
        return None
    counted = (
        (column, len(sorted_distinct(unit_keys(hash_identifiers(column), table.rows))))
        for column in unit_candidates(table.columns, [one.name for one in table.parsed.values()])
    )
    return min((pair for pair in counted if pair[1] < table.rows), key=lambda pair: pair[1], default=(None,))[0]


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name.casefold()))
