"""The verbs about tables: `data schema` drafts what all sites share, `data check` holds a site's table against it."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import (
    VERIFICATION_FAILED,
    CommandError,
    FiniteRange,
    Function,
    OwnPath,
    command_errors,
    examples,
    json_option,
    require_free,
)
from bflnode.node.cli.console.output import emit, printable, reading_bar
from bflnode.node.cli.console.spellings import RenamedOption

from .text_check import check_texts, class_counts
from .unlisted_values import MappingQuestions, unlisted_option

if TYPE_CHECKING:
    from bflnode.fl.tables.draft.draft_options import DraftOptions
    from bflnode.fl.tables.draft.drafting import Draft
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tables.values.table import Table
    from bflnode.node.config.home import Home

FILE = OwnPath()

_SHOWN_LINES = 12
"""Mapping lines that are printed together: a column may have thousands of unlisted values. JSON has them all."""

answers_option = click.option(
    "--answers",
    type=FILE,
    help="Column mapping file of the table, or /dev/null for none; default: NAME.toml beside the table.",
)

unit_option = click.option(
    "--unit",
    default="",
    metavar="COLUMN",
    help="The column that identifies the person (the privacy unit), or `none` if each row is a different person. "
    "Default: the column with a name such as patient_id.",
)


def table_options(function: Function) -> Function:
    """`--schema`, `--outcome` and `--answers`, for verbs that take any kind of data; `known_table` reads them."""
    schema = click.option(
        "--schema", type=FILE, help="For tables: the shared schema or data dictionary; default: the network's."
    )
    target = click.option(
        "--target",
        "--outcome",
        cls=RenamedOption,
        default="",
        metavar="COLUMN",
        help="For tables: the name of the target column.",
    )
    return schema(target(answers_option(function)))


_COLUMN_LISTS = {
    "columns": "Input columns of the drafted schema, in order; default: all usable columns.",
    "exclude": "Columns that the drafted schema leaves out.",
    "numeric": "Input columns to draft as quantities, however few values they have.",
    "categorical": "Input columns to draft as categories, even if their values are numbers.",
}

EVENT_HELP = (
    "Target value that is the event of survival data, or the positive class of a logistic regression. Needed unless "
    "it is evident, as with 0/1 or alive/dead."
)
REFERENCE_HELP = "Reference level of a categorical input in analyses; repeatable. Default: the first in sorted order."


def draft_options(function: Function) -> Function:
    """The options of commands that draft a schema; `draft_options_of` reads them."""
    for name, text in reversed(_COLUMN_LISTS.items()):
        function = click.option(f"--{name}", metavar="NAME,NAME", help=text)(function)
    kind = click.option(
        "--regression/--classification",
        default=None,
        help="Whether the target is a number or a class; default: a number if it has over 20 distinct values.",
    )
    time = click.option(
        "--time", metavar="COLUMN", help="For survival data: the follow-up time. The target then marks the event."
    )
    event = click.option("--event", metavar="VALUE", help=EVENT_HELP)
    reference = click.option("--reference", multiple=True, metavar="COLUMN=LEVEL", help=REFERENCE_HELP)
    return kind(time(event(reference(function))))


def draft_options_of(given: Mapping[str, Any], *, for_analysis: bool = False) -> "DraftOptions":
    """Read the values of `draft_options`. In a list, a name with a comma stands in double quotes, as in CSV."""
    from bflnode.fl.tables.draft.draft_options import DraftOptions, column_list

    def names(key: str) -> tuple[str, ...]:
        return column_list(given.get(key) or "")

    return DraftOptions(
        regression=given.get("regression"),
        time=given.get("time") or "",
        columns=names("columns"),
        exclude=names("exclude"),
        numeric=names("numeric"),
        categorical=names("categorical"),
        for_analysis=for_analysis,
        for_trees=bool(given.get("for_trees")),
        event=given.get("event") or "",
        reference=tuple(given.get("reference") or ()),
    )


def known_table(
    is_table: bool, near: Path, schema: Path | None, target: str, answers: Path | None, unit: str = ""
) -> "TableOptions":
    """What somebody has said about a table.

    Args:
        is_table: whether the data is one.
        near: the network's file or genesis, with which a schema may come.
        schema: what `--schema` says, as the next two.
        target: may be empty.
        answers: may be None.
        unit: the column that identifies the person; may be empty.
    """
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.fl.tables.schemas.schema_text import schema_file_beside

    if not is_table:
        if schema or target or answers:
            raise click.UsageError(
                "--schema, --outcome and --answers apply only to tables: give your data as table:FILE."
            )
        if unit:
            raise click.UsageError("--unit names a column of a table: name your data as table:FILE.")
        return TableOptions()
    try:
        place = schema or schema_file_beside(near)
        found = None if place is None else _schema(place)
    except DatasetError as error:
        raise CommandError(str(error)) from error
    if place is None and near.suffix == ".json":
        place = near  # the caller takes the schema from this genesis
    return TableOptions(schema=found, target=target, answers=answers, unit=unit, schema_file=place)


@command_errors()
def table_of_task(home: "Home", schema: bytes, known: "TableOptions") -> "TableOptions":
    """A table's options with a task's schema; raises `CommandError` if the home lacks that schema."""
    from bflnode.node.actions.importing import sources

    return sources.table_of_task(home, schema, known)


@click.command(
    "schema",
    epilog=examples(
        "bflnode data schema patients.csv --unit patient_id -o dictionary.toml",
        "bflnode data schema patients.csv --outcome diagnosis -o schema.toml",
        "bflnode data schema visits.csv --outcome diagnosis --unit patient_id",
        "bflnode data schema patients.csv --outcome glucose --cut 100 --cut 126 --classes normal,raised,high",
        "bflnode data schema houses.csv --outcome price --regression --exclude agent",
        "bflnode data schema trial.csv --outcome died --time days --columns age,sex,arm --for-analysis",
        "bflnode data schema trial.csv --outcome status --time days --event 2 --reference arm=placebo --for-analysis",
    ),
)
@click.argument("file", type=FILE)
@click.option(
    "--target",
    "--outcome",
    cls=RenamedOption,
    default="",
    metavar="COLUMN",
    help="Name of the target column, which the model predicts; omit it to draft a data dictionary.",
)
@click.option(
    "--cut",
    "cuts",
    type=FiniteRange(),
    multiple=True,
    metavar="NUMBER",
    help="Threshold for binning a numeric target into classes; repeatable.",
)
@click.option("--classes", metavar="NAME,NAME", help="Class names, in the order of the target's values.")
@draft_options
@click.option(
    "--for-analysis",
    is_flag=True,
    help="Draft for a statistical analysis: list every level, even a rare one, and keep small integers as quantities.",
)
@click.option(
    "--for-trees",
    is_flag=True,
    help="Draft for gradient-boosted trees: keep up to 126 frequent levels of a category instead of 30.",
)
@click.option("-o", "--output", type=FILE, help="Schema file to write; default: standard output.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@answers_option
@unit_option
@json_option
def data_schema(
    file: Path, target: str, cuts: tuple[float, ...], classes: str | None, as_json: bool, **given: Any
) -> None:
    """Draft a network's data dictionary, or one task's schema, from your table.

    A data dictionary defines the columns, their units, scaling and categorical levels. Each site registers its table
    with it once, and tasks name their target. With --outcome, the draft is a schema for one task and has the classes.

    The draft is outside the differential privacy guarantee: it has rounded statistics, and values that at least five
    persons have, without noise. Review and correct it, then give all sites that file.
    """
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.tables.draft.drafting import DRAFT_WARNING
    from bflnode.fl.tables.loading import TableOptions, draft_site
    from bflnode.storage.durable import atomic_file

    output: Path | None = given["output"]
    if output is not None:
        require_free(output, given["force"])
    names = () if classes is None else tuple(name.strip() for name in classes.split(","))
    choices = draft_options_of(given, for_analysis=given.get("for_analysis", False))
    options = TableOptions(target=target, answers=given["answers"], unit=given["unit"], draft=choices)
    try:
        with reading_bar() as progress:
            site, draft = draft_site(file, options, cuts, names, progress)
        found = site.check(draft.schema)
    except DatasetError as error:
        raise CommandError(str(error)) from error
    table = site.table
    if output is not None:
        try:
            with atomic_file(output, is_private=True) as written:  # an unreviewed draft quotes cells
                written.write(draft.to_text().encode())
        except OSError as error:
            raise CommandError(f"cannot write {output}: {error.strerror}") from error
    answer = {
        "path": None if output is None else str(output),
        "schema": draft.schema.to_document(),
        "features": draft.schema.features,
        "left_out": dict(draft.left_out),
        "remarks": dict(draft.remarks),
        "findings": [asdict(finding) for finding in found.findings],
        "unlabelled": found.unlabelled,
        "unit": table.unit,
        "warnings": [*(f"{one.column} {one.text}".strip() for one in site.findings), DRAFT_WARNING],
        **_remarks(table),
    }
    emit(answer, as_json, lambda shown: _render_draft(shown, draft))


def _render_draft(answer: dict[str, Any], draft: "Draft") -> None:
    _render_remarks(answer)
    show_findings(answer["findings"], is_error=True)
    if answer["unlabelled"]:
        lacking = "a class" if draft.schema.classes else "a target value"
        click.echo(f"Rows without {lacking}, which training leaves out: {answer['unlabelled']}", err=True)
    for line in (*draft.decisions(), f"Warning: {answer['warnings'][-1]}."):
        click.echo(printable(line), err=True)
    if answer["path"] is None:
        click.echo(draft.to_text(), nl=False)
        return
    purpose = f"to predict {printable(draft.schema.target)} from" if draft.schema.target else "in a data dictionary"
    click.echo(f"{answer['path']}: {len(draft.schema.columns)} columns {purpose}")
    click.echo("Review the schema and give all sites the same file: `bflnode data check` validates each site's table.")


@click.command(
    "check",
    epilog=examples(
        "bflnode data check patients.csv --schema schema.toml", "bflnode data check patients.csv --accept --json"
    ),
)
@click.argument("file", type=FILE)
@click.option(
    "--schema",
    "place",
    type=FILE,
    help="File that contains the schema; default: genesis.json, schema.toml or network.toml in the current folder.",
)
@click.option(
    "--accept",
    is_flag=True,
    help="Save the safe suggestions in the column mapping file; guesses still need your review.",
)
@unlisted_option
@answers_option
@unit_option
@json_option
def data_check(
    file: Path,
    place: Path | None,
    accept: bool,
    answers: Path | None,
    as_json: bool,
    *,
    unit: str = "",
    accept_unlisted: bool = False,
) -> None:
    """Validate a table against a network's schema.

    Suggests a fix for each mismatch: your column names, units and category labels may differ from the schema's. In a
    terminal you confirm each suggestion. Accepted suggestions are saved in the column mapping file beside the table,
    which `init` and `data add` read and the node never sends. Exit code 4 if a mismatch must be resolved first.

    For a later export of a stored table, first save the dataset's mapping beside it with `bflnode data mapping`.

    If the network file has a text encoder instead of a schema, checks the labels and counts truncated and unreadable
    texts.
    """
    from bflnode.fl.data.duplicate_rows import repeats_warning
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.tables.encoding import encoded
    from bflnode.fl.tables.loading import SiteTable, TableOptions
    from bflnode.fl.tables.schemas.findings import Finding, UnlistedFinding
    from bflnode.fl.tables.schemas.mapping import mapping_beside
    from bflnode.node.ingest.mapping_file import add_to_mapping

    if check_texts(file, place, answers, unit, as_json=as_json):
        return
    kept, accepted = answers or mapping_beside(file), list[str]()

    def save(_site: SiteTable, lines: list[str]) -> TableOptions:
        add_to_mapping(kept, lines)
        accepted.extend(lines)
        return options

    try:
        schema = _schema(place)
        options = TableOptions(schema=schema, answers=answers, unit=unit)
        site, found = MappingQuestions(accept_unlisted=accept_unlisted, accept_safe=accept).resolve(file, options, save)
        if found.fits and (warning := repeats_warning(encoded(site.table, schema, site.answers))):
            found = replace(found, findings=(*found.findings, Finding("", warning)))
    except DatasetError as error:
        raise CommandError(str(error)) from error
    answer = {
        "fits": found.fits,
        "rows": dict(found.rows),
        "unlabelled": found.unlabelled,
        "left_out": site.left_out,
        "findings": [asdict(finding) for finding in found.findings],
        "unit": site.table.unit,
        "answers_file": str(kept),
        "accepted": accepted,
        **_remarks(site.table),
    }
    has_unlisted = any(isinstance(one, UnlistedFinding) for one in found.findings)
    emit(answer, as_json, lambda shown: _render_check(shown, has_unlisted=has_unlisted))
    if not found.fits:
        raise click.exceptions.Exit(VERIFICATION_FAILED)


def _schema(place: Path | None) -> "Schema":
    """The schema in a file, or else in those of this folder: what a genesis says is settled."""
    from bflnode.fl.tables.schemas.schema_text import PLACES, read_schema, schema_beside

    if place is None:
        genesis = Path("genesis.json")
        settled = _settled(genesis) if genesis.is_file() else None
        return settled or schema_beside(genesis) or read_schema(Path(PLACES[0]))
    if place.suffix.lower() != ".json":
        return read_schema(place)
    found = _settled(place)
    if found is None:
        raise CommandError(f"{place} has no table schema: ask the network's operator for it")
    return found


def _settled(genesis: Path) -> "Schema | None":
    """The schema in a genesis."""
    from bflnode.node.membership.founding.founding_file import (
        read_founding_file,  # loads much that most checks don't need
    )

    founding = read_founding_file(genesis)
    return None if founding is None else founding.schema or founding.dictionary


def _remarks(table: "Table") -> dict[str, Any]:
    """What reading the file did, and what it left open."""
    from bflnode.fl.tables.checks.questions import open_doubts

    questions = [
        {"column": doubt.column, "question": doubt.question, "remedy": doubt.remedy} for doubt in open_doubts(table)
    ]
    return {"notes": list(table.notes), "questions": questions}


def _render_remarks(answer: dict[str, Any]) -> None:
    """On standard error: standard output may be the schema itself."""
    for note in answer["notes"]:
        click.echo(printable(note), err=True)
    for question in answer["questions"]:
        click.echo(f"? {printable(question['question'])}\n    {printable(question['remedy'])}", err=True)


def show_findings(findings: list[dict[str, Any]], *, is_error: bool = False) -> None:
    """What doesn't fit, serious things with an exclamation mark, and the lines that settle it."""
    for finding in findings:
        text = " ".join(filter(None, (finding["column"], finding["text"])))
        click.echo(f"{'!' if finding['is_serious'] else '-'} {printable(text)}", err=is_error)
        _show_lines(finding["answers"], is_error=is_error)


def _show_lines(lines: Sequence[str], *, is_error: bool = False) -> None:
    for line in lines[:_SHOWN_LINES]:
        click.echo(f"    {printable(line)}", err=is_error)
    if len(lines) > _SHOWN_LINES:
        click.echo(f"    and {len(lines) - _SHOWN_LINES} more lines", err=is_error)


def _render_check(answer: dict[str, Any], *, has_unlisted: bool = False) -> None:
    _render_remarks(answer)
    from bflnode.fl.tables.schemas.schema import ROWS

    counts = str(answer["rows"][ROWS]) if list(answer["rows"]) == [ROWS] else class_counts(answer["rows"])
    without = [f"{answer['unlabelled']} without a label"] if answer["unlabelled"] else []
    without += [f"{answer['left_out']} excluded by the column mapping file"] if answer["left_out"] else []
    click.echo(f"rows: {', '.join([counts, *without])}")
    show_findings(answer["findings"])
    if answer["accepted"]:
        click.echo(f"Added to {answer['answers_file']}:")
        _show_lines(answer["accepted"])
    if answer["fits"]:
        click.echo("The table fits the schema.")
    else:
        is_suggested = any(finding["is_serious"] and finding["is_safe"] for finding in answer["findings"])
        remedy = f"add the correct mappings to {answer['answers_file']}{', or give --accept' if is_suggested else ''}"
        click.echo(f"Resolve the findings marked with ! first: {remedy}.")
        if has_unlisted:
            click.echo('--accept-unlisted counts the values that the schema does not list as "other", or as missing.')
