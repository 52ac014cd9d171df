"""Which rows belong to the same person, the privacy unit of a table with several rows per person."""

import hashlib
import re
from collections.abc import Sequence
from decimal import Decimal

import numpy as np
from numpy.typing import NDArray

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
from bflnode.fl.tables.values.table import Column, Table

from .schema_text import toml_value

BLANK = 0
"""The hash of a missing identifier."""


MAX_CATEGORY_VALUES = 10
"""A column that is only called "student" or "subject" is a category if it has no more distinct values than this."""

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
    return unit_keys(table.units if repeated is None else hash_identifiers(repeated[0]), table.rows)


def persons_across_sites(table: Table) -> NDArray[np.uint64]:
    """As `likely_persons`, but an identifier counts even if it does not repeat here: it may at another site."""
    column = max(filter(is_identifier, table.columns), key=is_named_identifier, default=None)
    if column is None or table.units is not None or _repeated_identifier(table):
        return likely_persons(table)
    return unit_keys(hash_identifiers(column), table.rows)


def repetition_warning(table: Table) -> str:
    """Return a warning if an identifier repeats although no privacy unit is declared; otherwise an empty string."""
    repeated = _repeated_identifier(table)
    if repeated is None:
        return ""
    column, persons = repeated
    return (
        f"{column.name!r} repeats: {table.rows} rows seem to belong to {persons} persons. Differential privacy and "
        "the train/test split apply per row, so a person with several rows is protected less. Analyses assume "
        "one row per person, and would report intervals that are too narrow. Give --unit, or write "
        f"unit = {toml_value(column.name)} in the column mapping file"
    )


def _repeated_identifier(table: Table) -> tuple[Column, int] | None:
    """The undeclared identifier column with the fewest persons, and their number, if it repeats."""
    if table.units is not None:
        return None
    counted = (
        (column, len(sorted_distinct(unit_keys(hash_identifiers(column), table.rows))))
        for column in table.columns
        if is_identifier(column)
    )
    return min((pair for pair in counted if pair[1] < table.rows), key=lambda pair: pair[1], default=None)


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name.casefold()))
