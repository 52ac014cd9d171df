"""The summary of a result, as text and as HTML."""

from collections.abc import Iterator
from dataclasses import replace
from html import escape

from bflnode.fl.analyses.results import Findings
from bflnode.node.support.formatting import printable
from bflnode.node.support.result_table import ResultTable

from .cautions import cautions_for
from .sections import Section, report_sections


class Summary:
    """The content of `task result`. It prints as text, and a notebook shows its tables."""

    def __init__(self, found: Findings) -> None:
        self._sections = report_sections(found)
        self._parts = [part for section in self._sections for part in _parts(section)]

    @property
    def tables(self) -> list[ResultTable]:
        """The tables in order, each with its cautions."""
        tables = []
        for section in self._sections:
            if section.covers_one_analysis and section.facts:
                tables.append(replace(_fact_table(section), notes=cautions_for(section.notes, "summary")))
            tables += section.tables
        return tables

    def as_text(self) -> str:
        """Plain text with aligned columns."""
        return "\n\n".join(printable(part) if isinstance(part, str) else part.to_text() for part in self._parts)

    def as_html(self) -> str:
        """An HTML fragment, in which all text is escaped."""
        return "\n".join(f"<p>{escape(part)}</p>" if isinstance(part, str) else part.to_html() for part in self._parts)

    def __repr__(self) -> str:
        return self.as_text()

    def _repr_html_(self) -> str:
        return self.as_html()


def _parts(section: Section) -> Iterator[ResultTable | str]:
    """Tables, and lines of text between them."""
    yield _fact_table(section) if section.facts else section.heading
    if section.obstacle:
        yield section.obstacle
    if section.cautions:
        yield "Cautions:"
        yield from (f"- {text}" for text in section.cautions)
    yield from (replace(table, notes=section.legend(table)) for table in section.tables)
    yield from section.remarks


def _fact_table(section: Section) -> ResultTable:
    return ResultTable(section.heading, ["statistic", "value"], [list(fact) for fact in section.facts], "summary")
