"""The command `model importance`: the feature importance of boosted trees, or of a `gam` model's terms."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import examples, reading_options
from bflnode.node.cli.console.output import emit, printable, table

from .chosen_model import choice_options, model_task_option
from .inspected_model import model_file_option, table_model

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


@click.command(
    "importance",
    epilog=examples(
        "bflnode model importance",
        "bflnode model importance --task heart --round 20 --json",
        "bflnode model importance --model model.safetensors",
    ),
)
@model_file_option
@choice_options
@reading_options
@model_task_option
def model_importance(home: "Home", as_json: bool, model_file: Path | None = None, **choice: Any) -> None:
    """Rank the columns of boosted trees, or the terms of a gam model.

    With trees, a column's gain is its part of the reduction in training loss by all splits, over all sites. Gain
    favours columns with many distinct values.

    A gam model's terms are columns and pairs of columns. A term's spread is the typical size of its contribution to the
    log-odds or to the predicted value, and its importance is its part of all spreads.

    Neither shows a cause.
    """
    from bflnode.fl.models.forest import TREES, importances
    from bflnode.fl.models.gam import GAM
    from bflnode.fl.serving.gam_terms import ranked_terms

    found = table_model(home, "feature importance", (TREES, GAM), model_file, choice)
    answer = dict(found.identity)
    if found.kind == GAM:
        answer["terms"] = found.inspect(ranked_terms)
    else:
        ranked = found.inspect(lambda model, schema: importances(model, [one.name for one in schema.columns]))
        answer["columns"] = [{"name": one.column, "gain": one.gain, "splits": one.splits} for one in ranked]
    found.announce(as_json)
    emit(answer, as_json, partial(_render_terms, curves_command=found.curves_command) if "terms" in answer else _render)


def _render_terms(answer: dict[str, Any], curves_command: str) -> None:
    from bflnode.fl.serving.predictions import rounded_text
    from bflnode.node.reports.gam_figures import is_negligible, term_name

    terms = [one for one in answer["terms"] if not is_negligible(one, answer["terms"])]
    rows = [(printable(term_name(one)), f"{one['importance']:.1%}", rounded_text(one["spread"], 3)) for one in terms]
    table(["term", "importance", "spread"], rows)
    if rest := [one["importance"] for one in answer["terms"] if is_negligible(one, answer["terms"])]:
        click.echo(f"Negligible pairs: {len(rest)}, with {sum(rest):.1%} of the importance in all. --json lists them.")
    click.echo(f"\n{curves_command} draws these noisy terms.")


def _render(answer: dict[str, Any]) -> None:
    rows = [(printable(one["name"]), f"{one['gain']:.1%}", one["splits"]) for one in answer["columns"]]
    table(["column", "gain", "splits"], rows)
