"""Renders a `ResultTable` as Markdown and as LaTeX. A row with only a first cell is the heading of a group of rows."""

import re
import textwrap
import unicodedata
from collections.abc import Sequence

from bflnode.node.support.formatting import printable
from bflnode.node.support.result_table import ResultTable

NO_VALUE = "-"

HEADING_WIDTH = 13
"""Characters in one line of a LaTeX column heading: the width of a mean with its deviation."""

MAX_NARROW_COLUMNS = 3
"""A table with more columns spans both columns of a two-column paper."""

_LATEX = {
    **{character: f"\\{character}" for character in "#$%&_{}"},
    **{character: f"{{{character}}}" for character in "[]*"},  # a line break would read them as its arguments
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "`": r"\textasciigrave{}",
    '"': "''",
    "±": r"$\pm$",
    "\N{MINUS SIGN}": "$-$",
    "≤": r"$\leq$",
    "≥": r"$\geq$",
    "≠": r"$\neq$",
    "≈": r"$\approx$",
    **{letter: rf"{{\fontencoding{{T1}}\selectfont {letter}}}" for letter in "«»„ÐÞðþĄąĐđĘęĮįŊŋŲų"},
}
"""Characters that need a command. The last ones are missing from LaTeX's default font encoding."""

_LATEX_INPUT = re.compile(r"(?![ĦħĸĿŀŉŦŧ\u017f])[ -\u017f\u0218-\u021b\u2013\u2014\u2018\u2019“”†…‰€←→]")
"""Characters that pdflatex reads as UTF-8 without a package: Europe's Latin letters, and common punctuation."""

_GREEK = re.compile(r"GREEK (SMALL|CAPITAL) LETTER ((?:FINAL )?\w+)")

_GREEK_AS_LATIN = dict(zip("ΑΒΕΖΗΙΚΜΝΟΡΤΧο", "ABEZHIKMNOPTXo", strict=True))
"""TeX has no commands for these letters."""


def markdown_text(text: str) -> str:
    """Text that Markdown shows literally. An underscore inside a word needs no escape."""
    return re.sub(r"[\\`*\[\]<|$~&]|(?<![^\W_])_|_(?![^\W_])", r"\\\g<0>", printable(text))


def latex_text(text: str) -> str:
    """Text that pdflatex shows literally. Scripts for which it needs a package, such as Chinese, become code points."""
    escaped = "".join(map(_latex_character, unicodedata.normalize("NFC", printable(text))))
    return re.sub("-(?=-)", "-{}", escaped)


def _latex_character(one: str) -> str:
    if one in _LATEX or _LATEX_INPUT.match(one):
        return _LATEX.get(one, one)
    if (greek := _GREEK.fullmatch(unicodedata.name(one, ""))) and "\u0391" <= one <= "ω":
        name = greek[2].replace("LAMDA", "LAMBDA").replace("FINAL ", "VAR")
        return _GREEK_AS_LATIN.get(one, f"$\\{name.lower() if one.islower() else name.title()}$")
    kind, parts = unicodedata.decomposition(one).partition(" ")[0], unicodedata.normalize("NFKD", one)
    if kind in ("<super>", "<sub>"):
        return rf"\text{kind[1:-1]}script{{{latex_text(parts)}}}"
    if parts != one and (one.isalpha() or one.isspace()):  # a rare accent is dropped
        return "".join(_latex_character(part) for part in parts if not unicodedata.combining(part))
    return f"(U+{ord(one):04X})"


def to_markdown(table: ResultTable) -> list[str]:
    """The lines of the cells and the notes, without the title."""

    def line(row: Sequence[str]) -> str:
        cells = list(map(markdown_text, row))
        return f"| {' | '.join([f'**{cells[0]}**', *cells[1:]] if _is_group(row) else cells)} |"

    lines = [line(table.headings), "|" + "---|" * len(table.headings), *map(line, table.rows)]
    return [*lines, "", markdown_text(" ".join(table.notes))] if table.notes else lines


def to_latex(table: ResultTable, label: str) -> str:
    """A floating table with its caption and notes, which shrinks if it is wider than the text."""
    columns = len(table.headings)
    environment = "table*" if columns > MAX_NARROW_COLUMNS else "table"
    body = []
    for row in table.rows:
        if _is_group(row):
            body += [r"\midrule", rf"\multicolumn{{{columns}}}{{@{{}}l}}{{\textit{{{latex_text(row[0])}}}}} \\"]
        else:
            cells = ("--" if cell == NO_VALUE else latex_text(cell) for cell in row)
            body += [*([] if body else [r"\midrule"]), " & ".join(cells) + r" \\"]
    lines = [
        r"% Needs \usepackage{booktabs,graphicx}.",
        rf"\begin{{{environment}}}[tp]",
        r"\centering",
        rf"\caption{{{latex_text(table.title)}}}",
        rf"\label{{tab:{re.sub('[^A-Za-z0-9.]', '-', label)}}}",
        r"\smallskip\footnotesize\setlength{\tabcolsep}{4pt}",
        r"\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%",
        rf"\begin{{tabular}}{{@{{}}l{'c' * (columns - 1)}@{{}}}}",
        r"\toprule",
        " & ".join(map(_heading, table.headings)) + r" \\",
        *body,
        r"\bottomrule",
        r"\end{tabular}}",
        rf"\par\smallskip\parbox{{\linewidth}}{{\scriptsize {latex_text(' '.join(table.notes))}}}",
        rf"\end{{{environment}}}",
    ]
    return "\n".join(lines) + "\n"


def _is_group(row: Sequence[str]) -> bool:
    return not any(row[1:])


def _heading(text: str) -> str:
    parts = text.split(", ")
    lines = [latex_text(line) for part in parts for line in textwrap.wrap(part, HEADING_WIDTH, break_long_words=False)]
    return lines[0] if len(lines) == 1 else r"\begin{tabular}[b]{@{}c@{}}" + r"\\".join(lines) + r"\end{tabular}"
