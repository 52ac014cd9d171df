"""`data check` for a table of texts, whose network file names an encoder instead of a schema."""

from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import click

from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.console.output import emit, printable

NETWORK_FILE = "network.toml"


def check_texts(file: Path, place: Path | None, answers: Path | None, unit: str, *, as_json: bool) -> bool:
    """Check and report a table if the network file has a text encoder; return whether it has one.

    Args:
        file: the table.
        place: the network file; by default `NETWORK_FILE` in the current folder.
        answers: the column mapping file, if it is not beside the table.
        unit: the column that identifies the person; may be empty.
        as_json: whether to print JSON.
    """
    from bflnode.fl.tables.schemas.schema_text import PLACES
    from bflnode.node.config.home import HomeError
    from bflnode.node.config.toml_file import parse_table, read_bytes

    network = place or Path(NETWORK_FILE)
    if network.suffix.lower() != ".toml" or (place is None and Path(PLACES[0]).is_file()):
        return False
    try:
        stated = parse_table(read_bytes(network, "network"), network)
    except HomeError:
        return False  # the check against a schema reports it
    if not (stated.get("encoder") and stated.get("text")):
        return False
    emit(_checked(file, stated, network.parent, answers, unit), as_json, _render)
    return True


def _checked(file: Path, stated: dict[str, Any], folder: Path, answers: Path | None, unit: str) -> dict[str, Any]:
    """Read and tokenise the texts as `init` does, without encoding them. The keys are those of a check by a schema."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.data.text_flags import text_warnings
    from bflnode.fl.encoders import load_encoder
    from bflnode.fl.loaders.texts import classes_of, read_texts
    from bflnode.fl.tables.checks.questions import open_doubts
    from bflnode.fl.tables.schemas.findings import Finding
    from bflnode.fl.tables.schemas.mapping import mapping_beside
    from bflnode.node.membership.founding.sites import model_settings
    from bflnode.node.tasks.inputs import load_options

    options = load_options(model_settings(stated), folder)
    options = replace(options, table=replace(options.table, answers=answers, unit=unit))
    assert options.preprocessing.encoder is not None, "the settings name one"
    try:
        encoder, rows = load_encoder(options.preprocessing.encoder), read_texts(file, options)
        names = options.class_names or classes_of(rows.labels, file)
        labels = rows.numbered(names, options.table.target).tolist()
        warnings = text_warnings(encoder.text_flags(rows.texts))
    except DatasetError as error:
        raise CommandError(str(error)) from error
    return {
        "fits": True,
        "rows": {name: labels.count(label) for label, name in enumerate(names)},
        "unlabelled": rows.unlabelled,
        "left_out": rows.left_out,
        "findings": [asdict(finding) for finding in (*rows.findings, *(Finding("", text) for text in warnings))],
        "unit": rows.table.unit,
        "answers_file": str(answers or mapping_beside(file)),
        "accepted": [],
        "notes": list(rows.table.notes),
        "questions": [asdict(doubt) for doubt in open_doubts(rows.table)],
    }


def class_counts(rows: Mapping[str, int]) -> str:
    """The number of rows of each class. Names such as `0` or `<5` would read as part of the count."""
    return ", ".join(
        f"{count} {'' if name[:1].isalpha() else 'of class '}{printable(name)}" for name, count in rows.items()
    )


def _render(answer: dict[str, Any]) -> None:
    for line in (*answer["notes"], *(f"? {one['question']} {one['remedy']}" for one in answer["questions"])):
        click.echo(printable(line), err=True)
    click.echo(f"rows: {class_counts(answer['rows'])}")
    for finding in answer["findings"]:
        click.echo(f"- {printable(finding['text'])}")
    click.echo("The table fits the task.")
