"""The open questions about a table, worded the same way for every command that reads one."""

import logging
from collections.abc import Iterable

from bflnode.fl.tables.readers.gaps import CODE_QUESTION
from bflnode.fl.tables.schemas.derived import operands
from bflnode.fl.tables.schemas.findings import Finding, UnitFinding, UnlistedFinding
from bflnode.fl.tables.values.table import Ambiguity, Table, name_key

_log = logging.getLogger(__name__)


def open_doubts(table: Table) -> tuple[Ambiguity, ...]:
    """Return the reader's questions that still matter.

    Once a table is parsed by a schema, unused columns do not matter, and `checking` reports missing value codes with
    knowledge of the schema and the column mapping.
    """
    if not table.parsed:
        return table.doubts
    used = {name_key(name) for column in table.parsed.values() for name in (column.name, *operands(column.name))}
    return tuple(
        doubt
        for doubt in table.doubts
        if doubt.column is None or (name_key(doubt.column) in used and CODE_QUESTION not in doubt.question)
    )


def open_questions(table: Table, findings: Iterable[Finding] = ()) -> tuple[str, ...]:
    """Return the reader's questions and the findings, one line each, with the mapping entries that resolve them."""
    doubts = [f"{doubt.question} {doubt.remedy}" for doubt in open_doubts(table)]
    return (*doubts, *map(_line, findings))


def _line(finding: Finding) -> str:
    mapping = finding.answers
    if isinstance(finding, UnlistedFinding) and mapping[1:]:
        mapping = (mapping[0], "…")
    if isinstance(finding, UnitFinding) and mapping:
        return f"{finding.column} {finding.text} (to convert: {'; '.join(mapping)})"
    return " ".join([finding.column, finding.text, "; ".join(mapping)]).strip()


def log_questions(table: Table, findings: Iterable[Finding] = ()) -> None:
    """Log the reader's notes and the open questions as warnings, which commands print on standard error."""
    for line in (*table.notes, *open_questions(table)):
        _log.warning("%s: %s", table.path, line)
    for finding in findings:
        _log.warning("%s: %s", table.path, _line(finding), extra={"finding": finding, "table_path": table.path})
