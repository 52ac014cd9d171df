"""The options that say how to read a dataset, for `init` and `data add`."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import TYPED_WORDS, CommandError, Function, OwnPath

from .tables import known_table, table_options
from .unlisted_values import MappingQuestions, unlisted_option

if TYPE_CHECKING:
    from bflnode.node.ingest.source import DataSource

SOURCE_OPTIONS = ("schema", "target", "answers", "unit", "text", "labels", "image_column", "accept_unlisted")

MAX_LISTED_CLASSES = 20
"""Class names that a command prints; a task may have 1,000, and --json has them all."""


confirm_option = click.option(
    "--confirm",
    "confirmed",
    multiple=True,
    metavar="CHANGE",
    help="Accept a change that has stopped this command, by the name in its message, such as values:age. Repeatable.",
)


@contextmanager
def confirmation_advice() -> Iterator[None]:
    """Complete a refusal of unconfirmed changes with the command that confirms them."""
    from bflnode.node.owner.import_changes import UnconfirmedChangesError

    try:
        yield
    except UnconfirmedChangesError as error:
        words = click.get_current_context().meta[TYPED_WORDS]
        end = words.index("--") if "--" in words else len(words)
        command = shlex.join(["bflnode", *words[:end], *error.options, *words[end:]])
        raise CommandError(f"{error.description}. If that is intended, run `{command}`") from error


def source_options(function: Function) -> Function:
    """The options named in `SOURCE_OPTIONS`; `parse_source` reads them."""
    unit = click.option(
        "--unit",
        default="",
        metavar="COLUMN",
        help="The column that identifies the person (the privacy unit), or `none` if each row or image is a different "
        "person. Default: the column with a name such as patient_id, the folders in CLASS/PATIENT/, or DICOM's "
        "patient ID.",
    )
    text = click.option(
        "--text", default="", metavar="COLUMN", help="For a text encoder: the column of the table that has the text."
    )
    labels = click.option(
        "--labels", type=OwnPath(), help="For images: a table with each image's file name and class (see --outcome)."
    )
    image_column = click.option(
        "--image-column", default="", metavar="COLUMN", help="For images: the labels table's column of file names."
    )
    return table_options(unlisted_option(unit(text(labels(image_column(function))))))


def parse_source(data: tuple[str, Path | None] | None, classes: str | None, near: Path, **given: Any) -> "DataSource":
    """Check the options of `source_options` against the kind of data.

    Args:
        data: kind and path.
        classes: the value of `--classes`.
        near: the network file or genesis, with which a schema may come.
        **given: the options.
    """
    from bflnode.fl.images.labels import NO_LABELS, LabelOptions
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.node.ingest.datasets import IMAGES, TABLE
    from bflnode.node.ingest.source import DataSource

    kind, text = data and data[0], given.pop("text", "")
    labels = LabelOptions(table=given.pop("labels", None), image_column=given.pop("image_column", ""))
    accepts_unlisted = given.pop("accept_unlisted", False)
    if accepts_unlisted and (kind != TABLE or text):
        raise click.UsageError("--accept-unlisted applies only to a table with a schema: leave it out.")
    if text and (kind != TABLE or given.get("schema")):
        raise click.UsageError("--text names a column of a table, and takes no --schema: give your data as table:FILE.")
    if kind == IMAGES:
        labels = replace(labels, target=given["target"], unit=given.get("unit", ""))
        given |= {"target": "", "unit": ""}
    elif labels != NO_LABELS:
        raise click.UsageError("--labels and --image-column apply only to images: give them as imagefolder:FOLDER.")
    table = TableOptions(**given) if text else known_table(kind == TABLE, near, **given)
    if kind == TABLE and not text:
        table = MappingQuestions(accept_unlisted=accepts_unlisted).for_import(table)
    names = None if classes is None else tuple(name.strip() for name in classes.split(","))
    return DataSource(data=data, class_names=names, table=table, text=text, labels=labels)


def class_list(names: list[str]) -> str:
    """Class names in one line."""
    more = len(names) - MAX_LISTED_CLASSES
    return ", ".join(names[:MAX_LISTED_CLASSES]) + (f" and {more} more" if more > 0 else "")


def split_facts(answer: dict[str, Any]) -> list[tuple[str, str]]:
    """The line about an imported dataset's random train/test split, if it has one."""
    from bflnode.fl.loaders.options import FILE_SPLIT_ADVICE, RANDOM_SPLIT

    return [("split", f"{RANDOM_SPLIT}: {FILE_SPLIT_ADVICE}")] if answer.get("has_random_split") else []
