"""Stream a workbook's XML for what calamine does not report: number formats, hidden rows, and extents."""

import posixpath
import re
import zipfile
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from xml.parsers import expat

PERCENT = -1
"""The format of a percentage. A positive format is the width of a zero-padded number."""

_LITERAL = re.compile(r'"[^"]*"|[\\_*].|\[[^\]]*\]')
_BUILT_IN = {"9": "0%", "10": "0.00%"}

Attributes = dict[str, str]


@dataclass(slots=True)
class SheetScan:
    """A summary of a sheet.

    Attributes:
        height: rows up to the last filled cell.
        width: columns up to the last filled cell.
        filled: number of filled cells.
        records: number of rows with several filled cells.
        formats: row, column and format of the cells that have one of the formats above.
        hidden_rows: the indices of the rows that a filter or the user has hidden.
    """

    height: int = 0
    width: int = 0
    filled: int = 0
    records: int = 0
    formats: list[tuple[int, int, int]] = field(default_factory=list)
    hidden_rows: list[range] = field(default_factory=list)


class WorkbookScanner:
    """Scans the sheets of an .xlsx, .xlsm or .ods file."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self._archive = archive
        self._members = {name.lower().replace("\\", "/"): name for name in archive.namelist()}
        self.has_formats = bool(self._members.keys() & {"xl/workbook.xml", "content.xml"})
        self.is_malformed = False
        targets = {
            found.get("Id"): posixpath.normpath(posixpath.join("/xl", found.get("Target", ""))).lstrip("/").lower()
            for _, found in self._elements("xl/_rels/workbook.xml.rels")
        }
        self._sheets = {
            found.get("name"): targets.get(found.get("id"), "")
            for tag, found in self._elements("xl/workbook.xml")
            if tag == "sheet"
        }
        self._styles = self._read_styles()
        self.has_percentages = PERCENT in self._styles.values() or "content.xml" in self._members

    def scan(self, sheet: str) -> SheetScan:
        """Scan a sheet of an .xlsx or .xlsm file; the result is empty for other formats."""
        found, row, column, in_row, style = SheetScan(), 0, 0, 0, "0"

        def element(tag: str, attributes: Attributes) -> None:
            nonlocal row, column, in_row, style
            tag = tag.rpartition(":")[2]
            if tag == "c":
                style, reference = attributes.get("s", "0"), attributes.get("r", "")
                letters = reference.rstrip("0123456789")
                row, column = (
                    (int(reference[len(letters) :]), _column_number(letters)) if letters else (row, column + 1)
                )
            elif tag in ("v", "is"):
                in_row += 1
                found.filled += 1
                found.records += in_row == 2
                if row > found.height or column > found.width:
                    found.height, found.width = max(found.height, row), max(found.width, column)
                if style in self._styles:
                    found.formats.append((row - 1, column - 1, self._styles[style]))
            elif tag == "row":
                row, column, in_row = int(attributes.get("r", row + 1)), 0, 0
                if attributes.get("hidden") in ("1", "true"):
                    found.hidden_rows.append(range(row - 1, row))

        self._parse(self._sheets.get(sheet, ""), element)
        return found

    def scan_ods(self, sheet: str, found: SheetScan) -> None:
        """Add the percentages and the hidden rows in a sheet of an .ods file to its scan."""
        is_selected, rows, columns = False, range(0), range(0)

        def element(tag: str, attributes: Attributes) -> None:
            nonlocal is_selected, rows, columns
            if tag == "table:table":
                is_selected, rows = attributes.get("table:name") == sheet, range(0)
            elif tag == "table:table-row":
                rows = range(rows.stop, rows.stop + int(attributes.get("table:number-rows-repeated", 1)))
                columns = range(0)
                if is_selected and attributes.get("table:visibility") in ("filter", "collapse"):
                    found.hidden_rows.append(rows)
            elif is_selected and tag in ("table:table-cell", "table:covered-table-cell"):
                columns = range(columns.stop, columns.stop + int(attributes.get("table:number-columns-repeated", 1)))
                if attributes.get("office:value-type") == "percentage":
                    found.formats.extend((row, column, PERCENT) for row in rows for column in columns)

        self._parse("content.xml", element)

    def _read_styles(self) -> dict[str, int]:
        codes, used, section = dict(_BUILT_IN), [], ""
        for tag, found in self._elements("xl/styles.xml"):
            if tag in ("numFmts", "cellStyleXfs", "cellXfs", "dxfs"):
                section = tag
            elif (section, tag) == ("numFmts", "numFmt"):
                codes[found.get("numFmtId", "")] = found.get("formatCode", "")
            elif (section, tag) == ("cellXfs", "xf"):
                used.append(found.get("numFmtId", ""))
        formats = (_number_format(codes.get(number, "")) for number in used)
        return {str(index): form for index, form in enumerate(formats) if form}

    def _elements(self, member: str) -> list[tuple[str, Attributes]]:
        """List a small member's elements, without namespace prefixes."""
        found = []

        def element(tag: str, attributes: Attributes) -> None:
            found.append((tag.rpartition(":")[2], {key.rpartition(":")[2]: text for key, text in attributes.items()}))

        self._parse(member, element)
        return found

    def _parse(self, member: str, element: Callable[[str, Attributes], None]) -> None:
        if member not in self._members:
            return
        parser = expat.ParserCreate()
        parser.StartElementHandler = element
        with self._archive.open(self._members[member]) as file:
            try:
                parser.ParseFile(file)
            except expat.ExpatError:
                # calamine accepts some malformed XML, such as control characters, so the file may still be readable.
                self.is_malformed = True


def _number_format(code: str) -> int:
    if "%" in _LITERAL.sub("", code).partition(";")[0]:
        return PERCENT
    return len(code) if re.fullmatch("0{2,30}", code) else 0


@lru_cache(2**14)
def _column_number(letters: str) -> int:
    return sum((ord(letter) - 64) * 26**power for power, letter in enumerate(reversed(letters.upper())))
