"""The command `model curves`: draws the curves and the strongest pairs of a `gam` model."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, OwnPath, examples, reading_options, require_free
from bflnode.node.cli.console.output import emit, printable

from .chosen_model import choice_options, model_task_option
from .inspected_model import model_file_option, table_model

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

DEFAULT_OUTPUT = Path("curves.svg")


@click.command(
    "curves",
    epilog=examples(
        "bflnode model curves",
        "bflnode model curves --task heart --column age --column pain -o age.svg",
        "bflnode model curves --model model.safetensors --json",
    ),
)
@model_file_option
@click.option(
    "-o", "--output", type=OwnPath(), help=f"SVG file to write. Default: {DEFAULT_OUTPUT}, or none with --json."
)
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--column",
    "columns",
    multiple=True,
    metavar="NAME",
    help="Show only this column and its pairs. Repeat for several.",
)
@choice_options
@reading_options
@model_task_option
def model_curves(
    home: "Home",
    as_json: bool,
    output: Path | None,
    force: bool,
    columns: tuple[str, ...],
    model_file: Path | None,
    **choice: Any,
) -> None:
    """Draw each column's curve, and the strongest pairs, of a gam model.

    The figure shows the shared model, or the --model file, in each column's own units. It describes a prediction model
    with privacy noise, not causal effects. --json prints all terms, from which a prediction can be reproduced.
    """
    from bflnode.fl.models.gam import GAM
    from bflnode.fl.serving import gam_terms
    from bflnode.node.reports.gam_figures import CAUTION, Figures
    from bflnode.storage.durable import atomic_file

    if (output := output or (None if as_json else DEFAULT_OUTPUT)) is not None:
        if output.suffix.lower() != ".svg":
            raise click.UsageError(f"the figure is SVG: end {printable(output)} with .svg.")
        require_free(output, force)
    found = table_model(home, "drawing curves", (GAM,), model_file, choice)
    terms = found.inspect(gam_terms.model_curves)
    known = [curve["columns"][0] for curve in terms["curves"]]
    if unknown := [name for name in columns if name not in known]:
        raise CommandError(printable(f"the model has no column {unknown[0]!r}: `bflnode model importance` lists them"))
    figures = Figures(terms, columns)
    if output is not None:
        sheet = figures.sheet(f"Curves of {found.title}", [f"From the {found.source}."])
        try:
            with atomic_file(output, is_private=True) as file:
                file.write(sheet.encode())
        except OSError as error:
            raise CommandError(printable(f"cannot write {output} ({error.strerror}): choose another -o")) from error
    found.announce(as_json)
    pairs = [pair for pair in terms["pairs"] if not columns or {*pair["columns"]} & {*columns}]
    paired = {*columns, *(name for pair in pairs for name in pair["columns"])}  # their curves hold the pairs' axes
    curves = [curve for curve in terms["curves"] if not columns or curve["columns"][0] in paired]
    answer = {**found.identity, "caution": CAUTION, **terms}
    counts = f"{len(figures.curves)} of {len(known)} curves, and {len(figures.pairs)} of {len(terms['pairs'])} pairs"
    emit(
        {**answer, "curves": curves, "pairs": pairs, "output": output and str(output)},
        as_json,
        lambda _: click.echo(f"wrote {printable(output)}: {counts}\n{CAUTION}"),
    )
