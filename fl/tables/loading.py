"""A site's file as data to learn from, or to predict from: read, held against the schema, encoded."""

import logging
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.file_tree import Progress, silent
from bflnode.fl.samples import DatasetError, LabelledData
from bflnode.fl.text_file import TextFileError, read_text

from .answers import MAX_BYTES, NOTHING_ANSWERED, Answers, answers_beside, parse_answers
from .checking import Finding, checked
from .drafting import drafted
from .encoding import encoded, encoded_inputs
from .reading import read_table
from .schema import Schema
from .table import Table
from .translation import Translated, translated, without_left_out

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class TableOptions:
    """What is known about a table besides its file.

    Attributes:
        schema: of the network; None drafts one from the file.
        target: the column to predict, by its name in the file; needed without a schema.
        answers: the site's file of answers; None takes the one beside the data, if there is one.
        unit: the column that identifies the person (the privacy unit); empty takes `unit` from the answers file.
    """

    schema: Schema | None = None
    target: str = ""
    answers: Path | None = None
    unit: str = ""


UNKNOWN = TableOptions()


@dataclass(frozen=True, slots=True)
class SiteTable:
    """A site's file, read as its answers say.

    Attributes:
        table: what it holds, without the rows that the answers leave out.
        left_out: how many these are.
        answers: what the site says about it.
        answers_text: the file of these; empty if there is none.
    """

    table: Table
    left_out: int
    answers: Answers
    answers_text: bytes


@dataclass(frozen=True, slots=True)
class SiteData:
    """The rows of a site's file that have a class.

    Attributes:
        data: encoded.
        schema: by which.
        answers_text: the site's file of answers; empty if there is none.
        unit: the column that identifies the person; empty if each row is its own privacy unit.
    """

    data: LabelledData
    schema: Schema
    answers_text: bytes
    unit: str = ""


class MisfitError(DatasetError):
    """A table doesn't fit the schema, for the reasons in `findings`."""

    def __init__(self, text: str, findings: tuple[Finding, ...]) -> None:
        super().__init__(text)
        self.findings = findings
        for finding in findings:  # for programs, whose traceback is all that their person sees
            self.add_note("\n    ".join([f"{finding.column} {finding.text}".strip(), *finding.answers]))


@dataclass(frozen=True, slots=True)
class Rows:
    """All rows of a table, to predict from: a class isn't needed.

    Attributes:
        table: as the file has it.
        columns: those of the schema, with the table's values.
        inputs: (rows, 1, 1, features).
        remarks: what a person should know about them, a sentence each.
    """

    table: Table
    columns: tuple[Translated, ...]
    inputs: NDArray[np.float32]
    remarks: tuple[str, ...]


def load_rows(path: Path, schema: Schema, answers: bytes = b"", progress: Progress = silent) -> Rows:
    """Read a table to predict from.

    Args:
        path: of the file.
        schema: of the model.
        answers: what the site has said about an earlier table; a file of answers beside this one counts more.
        progress: of long reading.

    Raises:
        MisfitError: something must be settled first.
        DatasetError: it can't be read.
    """
    place = answers_beside(path)
    own, earlier = parse_answers(_answers(place, is_needed=False), place), parse_answers(answers, place)
    table = read_table(path, own.after(earlier).reading, progress)
    # Columns that are called otherwise here than in the earlier table are looked for again.
    here = {name: column for name, column in earlier.column.items() if not column or table.has(column)}
    site = own.after(replace(earlier, column=here))
    site = replace(site, column={**site.column, schema.target: ""})
    findings = checked(table, schema, site).findings
    faults = tuple(finding for finding in findings if finding.is_serious)
    if faults:
        raise MisfitError(f"{path} doesn't fit what the model knows: write what is right of this into {place}", faults)
    columns = tuple(translated(table, column, site) for column in schema.columns)
    remarks = (*(doubt.question for doubt in table.doubts), *(f"{one.column} {one.text}" for one in findings))
    return Rows(table, columns, encoded_inputs(table, schema, site), remarks)


def read_site(path: Path, options: TableOptions = UNKNOWN, progress: Progress = silent) -> SiteTable:
    """Read a site's file.

    Raises:
        DatasetError: it can't be read, or there is something wrong with the answers.
    """
    place = options.answers or answers_beside(path)
    text = _answers(place, is_needed=options.answers is not None)
    answers = parse_answers(text, place)
    if options.schema is not None and options.target:
        answers = replace(answers, column={**answers.column, options.schema.target: options.target})
    whole = read_table(path, answers.reading, progress)
    used = without_left_out(whole, answers)
    return SiteTable(used, whole.rows - used.rows, answers, text)


def load_table(path: Path, options: TableOptions, progress: Progress = silent) -> SiteData:
    """Read a site's file as data to learn from.

    Raises:
        DatasetError: it can't be read or doesn't fit the schema; says what to do.
    """
    if options.schema is None and not options.target:
        raise DatasetError(f"{path}: give the network's --schema, or without one the column to predict as --target")
    site = read_site(path, options, progress)
    if options.schema is None:
        # What else the answers say is about a schema that others share.
        schema, answers = drafted(site.table, options.target).schema, NOTHING_ANSWERED
    else:
        schema, answers = options.schema, site.answers
    serious = [finding for finding in checked(site.table, schema, answers).findings if finding.is_serious]
    if serious:
        questions = "this" if len(serious) == 1 else f"this and {len(serious) - 1} more"
        raise DatasetError(
            f"{path} doesn't fit the schema: {f'{serious[0].column} {serious[0].text}'.strip()} "
            f"(`bflnode data check` asks {questions}, and keeps your answers)"
        )
    data = encoded(site.table, schema, answers)
    unlabelled = site.table.rows - len(data)
    if unlabelled or site.left_out:
        _log.warning(
            "%s: %d rows; left out: %d without %s, %d by your answers",
            *(path, len(data), unlabelled, schema.target, site.left_out),
        )
    return SiteData(data, schema, site.answers_text)


def _answers(place: Path, *, is_needed: bool) -> bytes:
    """A file of answers; empty where there is none and none is needed."""
    if not is_needed and not place.is_file():
        return b""
    try:
        return read_text(place, MAX_BYTES).encode()
    except OSError as error:
        raise DatasetError(f"{place}: {error.strerror}: check the path of the answers") from error
    except TextFileError as error:
        raise DatasetError(f"{place} {error}") from error
