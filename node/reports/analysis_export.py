"""All tables of a task's result, and the names of their files."""

import unicodedata
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import TypeVar

from bflnode.fl.sums.analyses.results import Findings, analysis_label

from .analysis_tables import curve_label, plan_tables, result_tables, survival_table, title
from .result_table import Record, ResultTable, flat_record

Item = TypeVar("Item")

MAX_PART_BYTES = 48
"""Of each name within a file name. Four of them stay below the 255 bytes that file systems allow."""

OLD_CURVES = (
    "Warning: these curves are from version 1 of the analysis. They can be far too low from the time at which many "
    "patients' follow-up ends, and the last point can lie after that end."
)

_SUMMARY_KEYS = ("analysis", "status", "message", "target", "event", "version", "sites")
_COUNT_KEYS = ("rows_used", "rows_dropped", "rows_excluded", "events", "intervals")


def members(found: Findings) -> list[tuple[str, Findings]]:
    """Each analysis of a task with its label. A task's only analysis has an empty label."""
    return [(analysis_label(one["name"], one["by"], one["level"]), one) for one in found.get("analyses", ())] or [
        ("", found)
    ]


def warnings(found: Findings, *, has_curves: bool = False) -> list[str]:
    """The cautions that must stay with an analysis' figures when they leave the full result."""
    cautions = [note for note in found["notes"] if note.startswith("Warning: ") and "from version 1" not in note]
    return [*cautions, OLD_CURVES] if has_curves and found.get("version", 1) == 1 else cautions


def export_tables(found: Findings) -> dict[str, ResultTable]:
    """The tables of all finished analyses by file stem, with "summary", which also has the failed ones, and "notes"."""
    named = [(["summary"], _summary_table(found)), (["notes"], _notes_table(found))]
    for label, one in members(found):
        for table in _analysis_tables(one) if one["status"] == "finished" else ():
            cautions = warnings(one, has_curves=table.name == "survival")
            named.append(([label, table.name], _marked(table, cautions)))
    for table in plan_tables(found):
        sources = (one for one in found["analyses"] if table.name.startswith(f"{one['name']}-subgroups"))
        named.append(
            ([table.name], _marked(table, list(dict.fromkeys(note for one in sources for note in warnings(one)))))
        )
    return by_stem((parts, table) for parts, table in named if table.rows)


def by_stem(named: Iterable[tuple[Iterable[str], Item]]) -> dict[str, Item]:
    """Items by file names without a suffix, made of users' names. They differ also where letter case is ignored."""
    items: dict[str, Item] = {}
    taken: set[str] = set()
    for parts, item in named:
        stem = first = "-".join(filter(None, map(_file_part, parts)))
        number = 1
        while stem.casefold() in taken:
            stem = f"{first}-{(number := number + 1)}"
        taken.add(stem.casefold())
        items[stem] = item
    return items


def _file_part(name: str) -> str:
    """Letters and digits, joined by hyphens. Comparisons are spelt out, because levels may differ only in them."""
    for sign, word in (("<=", "le"), (">=", "ge"), ("<", "lt"), (">", "gt"), ("+", "plus")):
        name = name.replace(sign, f" {word} ")
    letters = (one if one == "_" or unicodedata.category(one)[0] in "LMN" else " " for one in name)
    joined = "-".join(unicodedata.normalize("NFC", "".join(letters)).split())
    return joined.encode()[:MAX_PART_BYTES].decode(errors="ignore").rstrip("-")


def _analysis_tables(found: Findings) -> Iterator[ResultTable]:
    yield from result_tables(found)
    if curves := [(curve_label(curve), survival_table(found, curve)) for curve in found["curves"]]:
        rows = [[label, *row] for label, table in curves for row in table.rows]
        records = [record for _, table in curves for record in table.records]
        yield ResultTable("Kaplan-Meier estimates", ["group", *curves[0][1].headings], rows, "survival", records)
    terms = [one["term"] for one in found["coefficients"]]
    matrix = [[term, *row] for term, row in zip(terms, found.get("covariance", ()), strict=False)]
    yield ResultTable("Covariance matrix", ["term", *terms], [[*map(str, row)] for row in matrix], "covariance")
    bins = [{"column": one["name"], **flat_record(part)} for one in found["variables"] for part in one["histogram"]]
    yield _plain_table("Histograms", "histograms", bins)


def _marked(table: ResultTable, cautions: list[str]) -> ResultTable:
    """With the analysis' warnings in every record, where a program that reads only this file finds them."""
    if not cautions or not table.records:
        return table
    records = [{**record, "warning": " ".join(cautions)} for record in table.records]
    return replace(table, records=records, notes=[*table.notes, *cautions])


def _summary_table(found: Findings) -> ResultTable:
    records = []
    for _, one in members(found):
        values, is_finished = dict(one), one["status"] == "finished"
        keys = (*_SUMMARY_KEYS, *_COUNT_KEYS) if is_finished else _SUMMARY_KEYS
        figures = {key: values[key] for key in keys if key in values} | one["metrics"]
        if "intervals" in one:  # a private analysis does not count these
            figures = {key: value for key, value in figures.items() if key not in ("rows_dropped", "rows_excluded")}
        options = {key: value for key, value in (one.get("options") or {}).items() if key in ("formula", "subset")}
        withheld = {"too_noisy": " ".join(one["too_noisy"])} if "too_noisy" in one else {}
        records.append(_named(one) | {"title": title(one)} | options | flat_record(figures) | withheld)
    return _plain_table("Analyses", "summary", records)


def _notes_table(found: Findings) -> ResultTable:
    each = [*found.get("analyses", ()), found]
    records = []
    for one in each:
        tables = [*result_tables(one), *plan_tables(one)] if one["status"] == "finished" else []
        notes = [*one["notes"], *(f"{table.title}: {note}" for table in tables for note in table.notes)]
        records += [_named(one) | {"note": note} for note in notes]
    return _plain_table("Notes", "notes", records)


def _named(found: Findings) -> dict[str, object]:
    return {"name": found.get("name", ""), "by": found.get("by"), "level": found.get("level")}


def _plain_table(heading: str, name: str, records: Iterable[Record]) -> ResultTable:
    """A table whose cells are its records' values."""
    records = list(records)
    keys = list(dict.fromkeys(key for record in records for key in record))
    values = ([record.get(key) for key in keys] for record in records)
    rows = [
        ["" if one is None else f"{one:.6g}" if isinstance(one, float) else str(one) for one in row] for row in values
    ]
    return ResultTable(heading, keys, rows, name, records)
