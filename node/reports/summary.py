"""The summary of a result, as text and as HTML."""

from collections.abc import Iterator
from html import escape

from bflnode.fl.sums.analyses.results import Findings

from .analysis_export import members
from .analysis_tables import plan_tables, result_tables, summary, survival_table, title
from .result_table import ResultTable, visible_text


class Summary:
    """The content of `task result`. It prints as text, and a notebook shows its tables."""

    def __init__(self, found: Findings) -> None:
        self._parts = list(_parts(found))

    @property
    def tables(self) -> list[ResultTable]:
        """The tables, in order."""
        return [part for part in self._parts if isinstance(part, ResultTable)]

    def as_text(self) -> str:
        """Plain text with aligned columns."""
        return "\n\n".join(visible_text(part) if isinstance(part, str) else part.to_text() for part in self._parts)

    def as_html(self) -> str:
        """An HTML fragment, in which all text is escaped."""
        return "\n".join(f"<p>{escape(part)}</p>" if isinstance(part, str) else part.to_html() for part in self._parts)

    def __repr__(self) -> str:
        return self.as_text()

    def _repr_html_(self) -> str:
        return self.as_html()


def _parts(found: Findings) -> Iterator[ResultTable | str]:
    """Tables, and lines of text between them."""
    for label, one in members(found):
        heading = f"{label}: {title(one)}" if label else title(one)
        if one["status"] != "finished":
            yield f"{heading}: failed: {one['message']}"
            continue
        yield ResultTable(heading, ["statistic", "value"], [list(line) for line in summary(one)], "summary")
        yield from result_tables(one)
        if not one["coefficients"]:
            yield from (survival_table(one, curve) for curve in one["curves"][:1])
        yield from one["notes"]
    if found.get("analyses"):
        yield from plan_tables(found)
        yield from found["notes"]
