"""The command `model importance`: the feature importance of boosted trees."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.commands.console.options import CommandError, examples, reading_options, rpc_url
from bflnode.node.commands.console.output import emit, printable, table

from .chosen_model import announce_model, choice_options, find_model, model_task_option, path_of

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


@click.command(
    "importance", epilog=examples("bflnode model importance", "bflnode model importance --task heart --round 20 --json")
)
@choice_options
@reading_options
@model_task_option
def model_importance(home: "Home", as_json: bool, **choice: Any) -> None:
    """Rank the columns of a boosted-trees model by feature importance.

    A column's gain is its part of the reduction in training loss by all splits, over all sites. Gain favours columns
    with many distinct values, and does not show a cause.
    """
    from bflnode.fl.models.forest import importances
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tensors.weights import parse
    from bflnode.node.data.model_files import complete_description, task_model_of

    if rpc_url() is not None:
        raise click.UsageError("this command reads the model from this home: leave out --rpc.")
    found = find_model(home, **choice)
    model = task_model_of(found)
    if not (found["defines_inputs"] and model.network.trees and found.get("schema")):
        raise CommandError(
            f'feature importance needs architecture = "trees", and task {printable(found["task_name"])} has '
            f"{printable(model.label)}: choose another with --task"
        )
    try:
        names = [column.name for column in Schema.from_bytes(complete_description(found, ()).schema.encode()).columns]
        ranked = importances(parse(Path(path_of(found)).read_bytes(), model.table), names)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot read the {found['origin']}: {error}") from error
    announce_model(found, as_json)
    columns = [{"name": one.column, "gain": one.gain, "splits": one.splits} for one in ranked]
    emit({"id": found["id"], "task": found["task"], "origin": found["origin"], "columns": columns}, as_json, _render)


def _render(answer: dict[str, Any]) -> None:
    rows = [(printable(one["name"]), f"{one['gain']:.1%}", one["splits"]) for one in answer["columns"]]
    table(["column", "gain", "splits"], rows)
