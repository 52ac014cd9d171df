"""The questions that complete a table's column mapping, for `data check` and for imports, and `--accept-unlisted`."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.output import notify, printable, reading_bar

from .questions import has_terminal

if TYPE_CHECKING:
    from bflnode.fl.tables.checks.checking import Checked
    from bflnode.fl.tables.loading import SiteTable, TableOptions
    from bflnode.fl.tables.schemas.findings import Finding
    from bflnode.fl.tables.schemas.schema import Schema

MAX_ASKED_VALUES = 20
"""With more unlisted values in a column, editing the mapping file is easier than one question per value."""

unlisted_option = click.option(
    "--accept-unlisted",
    is_flag=True,
    help='For tables: count categorical values that the schema does not list as "other" (as missing if it has no such '
    "level), and store that in the column mapping. A column in which no value matches is still refused.",
)


class MappingQuestions:
    """One command's questions. Each is asked once, even if the command reads its table twice."""

    def __init__(self, *, accept_unlisted: bool, accept_safe: bool = False) -> None:
        """The arguments are `--accept-unlisted` and `--accept`; with the latter, nothing is asked."""
        context = click.get_current_context(silent=True)
        self._may_ask = context is not None and not context.params.get("as_json") and not accept_safe and has_terminal()
        self._accept_unlisted, self._accept_safe = accept_unlisted, accept_safe
        self._answered: dict[Finding, Sequence[str]] = {}
        self._announced: set[str] = set()

    def for_import(self, options: "TableOptions") -> "TableOptions":
        """Options with which an import applies the flag, and asks before it refuses a table."""
        return replace(options, accepts_unlisted=self._accepts_by_flag, _review=self._review if self._may_ask else None)

    def resolve(
        self, path: Path, options: "TableOptions", save: Callable[["SiteTable", list[str]], "TableOptions"]
    ) -> tuple["SiteTable", "Checked"]:
        """Check a table until no question is left. `save` stores new lines, and returns the options that have them."""
        from bflnode.fl.tables.loading import read_site

        assert options.schema is not None
        schema, asked = options.schema, set[object]()
        while True:  # an answer can lead to the next question
            with reading_bar() as progress:
                site = read_site(path, options, progress)
            found = site.check(schema)
            if not (lines := self._next_lines(site, schema, found.findings, asked)):
                return site, found
            options = save(site, lines)

    def _review(self, path: Path, options: "TableOptions") -> "TableOptions":
        """Save the answers as `data check` does. Without a writable mapping file, only the dataset stores them."""
        from bflnode.fl.data.samples import DatasetError
        from bflnode.fl.tables.schemas.mapping import mapping_beside
        from bflnode.fl.tables.schemas.stored_mapping import StoredMapping, with_lines
        from bflnode.node.ingest.mapping_file import add_to_mapping

        def save(site: "SiteTable", lines: list[str]) -> "TableOptions":
            nonlocal options
            place = options.answers or mapping_beside(path)
            # A new file would replace a stored mapping, and /dev/null asks for no file.
            if isinstance(place, Path) and (place.is_file() or not place.exists()):
                try:
                    add_to_mapping(place, lines)
                except DatasetError as error:
                    notify(f"Only the dataset will store your answers ({printable(str(error))}).")
                else:
                    notify(f"Saved in {printable(str(place))}.")
                    return options
            options = replace(options, answers=StoredMapping(with_lines(site.answers_text, lines)))
            return options

        self.resolve(path, options, save)
        return options

    def _next_lines(
        self, site: "SiteTable", schema: "Schema", findings: Sequence["Finding"], asked: set[object]
    ) -> list[str]:
        from bflnode.fl.tables.schemas.findings import UnlistedFinding, UnmatchedFinding

        unlisted = [one for one in findings if isinstance(one, UnlistedFinding | UnmatchedFinding)]
        lines, rejected = list[str](), set[str]()
        for one in findings:
            if not one.answers or one in unlisted or one.answers in asked or (self._accept_safe and not one.is_safe):
                continue
            asked.add(one.answers)
            if one.column in rejected:
                continue
            if one not in self._answered:
                self._answered[one] = one.answers if self._accept_safe else self._ask_about_suggestion(one)
            lines += self._answered[one]
            if self._answered[one] != one.answers and one.answers[0].startswith("column."):
                rejected.add(one.column)  # Further suggestions are about the wrong column.
        if lines:
            return lines
        for one in findings if self._may_ask else ():  # after the guesses, which take some of the unused columns
            if not one.answers and one not in unlisted:
                if one not in self._answered:
                    self._answered[one] = _ask_without_suggestion(one, site)
                lines += self._answered[one]
        if lines:
            return lines
        for one in unlisted:  # last, since other answers may change these values
            if one.column in site.table.parsed and one not in asked:  # not a column whose name is only guessed
                asked.add(one)
                if one not in self._answered:
                    self._answered[one] = self._ask_about_values(one, site, schema)
                lines += self._answered[one]
        return lines

    def _accepts_by_flag(self, finding: str) -> bool:
        if self._accept_unlisted and finding not in self._announced:
            self._announced.add(finding)
            notify(f"{printable(finding)} Accepted with --accept-unlisted.")
        return self._accept_unlisted

    def _ask_about_suggestion(self, finding: "Finding") -> Sequence[str]:
        from bflnode.fl.tables.schemas.findings import CodeFinding, ZeroFinding, mapping_line

        if not self._may_ask:
            return ()
        if isinstance(finding, ZeroFinding):
            question = (
                f"{printable(finding.column)} has zeros, far from its typical value. The schema treats 0 as a real "
                'value, so answer no unless your site writes 0 for "not measured".\n  Count 0 as missing at this site?'
            )
            is_code = click.confirm(question, default=False, err=True)
            return finding.answers if is_code else (mapping_line("value", finding.column, "0", "0"),)
        lines = "".join(f"\n    {printable(line)}" for line in finding.answers)
        question = f"{printable(f'{finding.column} {finding.text}'.strip())}{lines}\n  "
        question += "Accept?" if finding.is_serious else "Accept? This is optional: no keeps the values as they are"
        is_right = click.confirm(question, default=None if finding.is_serious else False, err=True)
        if not is_right and isinstance(finding, CodeFinding):
            lines = "".join(f"\n    {printable(line)}" for line in finding.unchanged)
            question = f"  If your codebook confirms the codes, keep them:{lines}\n  Keep them? No refuses the file"
            return finding.unchanged if click.confirm(question, default=False, err=True) else ()
        return finding.answers if is_right else ()

    def _ask_about_values(self, finding: "Finding", site: "SiteTable", schema: "Schema") -> Sequence[str]:
        """Offer to count a column's unlisted values as `other`, and otherwise to give each a level."""
        from bflnode.fl.tables.checks.other_values import OtherValues
        from bflnode.fl.tables.schemas.findings import UnlistedFinding

        is_unlisted = isinstance(finding, UnlistedFinding)
        if is_unlisted and self._accepts_by_flag(f"{finding.column} {finding.text}"):
            return finding.answers
        if not self._may_ask:
            return ()
        other = OtherValues.find(site.table, schema, site.answers, finding.column)
        is_few = len(other.values) <= MAX_ASKED_VALUES
        if is_unlisted:
            text, question = other.partial_text(), f"Count them as {other.fate}?"
        else:
            text, question = other.unmatched_text(), f"Count the whole column as {other.fate} at this site?"
        text += " If some are the schema's levels under other names or codes, answer no"
        text += " to assign them one by one." if is_few else ", and map them in the column mapping file."
        if not is_unlisted:
            text += " Answer yes only for a column such as the site's region, and never for an outcome."
        prompt = f"{printable(f'{finding.column} {text}')}\n  {question}"
        if click.confirm(prompt, default=None if is_unlisted else False, err=True):
            return other.lines()
        return list(_ask_for_levels(finding.column, other.values, other.column.levels)) if is_few else ()


def _ask_without_suggestion(finding: "Finding", site: "SiteTable") -> Sequence[str]:
    """The mapping lines that only the owner knows; empty if the finding has no question, or the owner skips it."""
    from bflnode.fl.tables.schemas.findings import AbsentFinding, UnitFinding

    if isinstance(finding, AbsentFinding):
        return _ask_for_column(finding.column, site)
    if isinstance(finding, UnitFinding) and finding.is_serious and finding.column in site.table.parsed:
        return _ask_for_factor(finding)
    return ()


def _ask_for_factor(finding: "Finding") -> Sequence[str]:
    from bflnode.fl.tables.schemas.columns import MAX_NUMBER
    from bflnode.fl.tables.schemas.findings import mapping_line

    notify(printable(f"{finding.column} {finding.text}"))
    notify("  Type the factor on your values (such as 1000 or 1/60), 1 if the unit is the same, or only Enter to skip.")
    while typed := click.prompt("  The factor is", "", show_default=False, err=True).strip():
        dividend, slash, divisor = typed.partition("/")
        with suppress(ValueError, ZeroDivisionError):
            if 0 < abs(factor := float(dividend) / float(divisor if slash else 1)) < MAX_NUMBER:
                return (mapping_line("factor", finding.column, factor),)
        notify(f"  {printable(typed)} is not a factor: type a number other than 0, with a decimal point.")
    return ()


def _ask_for_column(name: str, site: "SiteTable") -> Sequence[str]:
    """The mapping line for a column that the file lacks or names differently; empty if the owner skips it."""
    from bflnode.fl.tables.schemas.findings import mapping_line

    used = {site.table.unit, *(column.name for column in site.table.parsed.values())}
    unused = [column.name for column in site.table.columns if column.name not in used]
    notify(printable(f"{name} is not in the file. Which column has it?"))
    _show_choices("column", unused)
    own = _choose(name, unused)
    return () if own is None else (mapping_line("column", name, own),)


def _ask_for_levels(name: str, values: Sequence[str], levels: Sequence[str]) -> Iterator[str]:
    """The mapping lines for the values to which the owner assigns a level."""
    from bflnode.fl.tables.schemas.findings import mapping_line

    _show_choices("level", levels)
    for value in values:
        if (level := _choose(value, levels)) is not None:
            yield mapping_line("value", name, level, value)


def _show_choices(kind: str, choices: Sequence[str]) -> None:
    notify(f"  Type a {kind} ({printable(', '.join(choices))}), - for missing, or only Enter to skip.")


def _choose(subject: str, choices: Sequence[str]) -> str | None:
    """One of the choices, typed in any letter case; empty for missing, and None if the owner skips the question."""
    known = {"-": ""} | {choice.casefold(): choice for choice in choices} | {choice: choice for choice in choices}
    while typed := click.prompt(f"  {printable(subject)!r} is", "", show_default=False, err=True).strip():
        if (choice := known.get(typed, known.get(typed.casefold()))) is not None:
            return choice
        notify(f"  {printable(typed)} is not one of the choices.")
    return None
