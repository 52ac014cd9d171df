"""The open questions about a table, worded the same way for every command that reads one."""

import logging
from collections.abc import Iterable

from .checking import Finding
from .table import Table

_log = logging.getLogger(__name__)


def open_questions(table: Table, findings: Iterable[Finding] = ()) -> tuple[str, ...]:
    """Return the reader's questions and the findings, one line each, with the mapping entries that resolve them."""
    doubts = [f"{doubt.question} {doubt.remedy}" for doubt in table.doubts]
    return (*doubts, *(" ".join([one.column, one.text, "; ".join(one.answers)]).strip() for one in findings))


def log_questions(table: Table, findings: Iterable[Finding] = ()) -> None:
    """Log the reader's notes and the open questions as warnings, which commands print on standard error."""
    for line in (*table.notes, *open_questions(table, findings)):
        _log.warning("%s: %s", table.path, line)
