"""The command `model importance`: the feature importance of boosted trees, or of a `gam` model's terms."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import click

from bflnode.node.commands.console.advice import with_home
from bflnode.node.commands.console.options import CommandError, examples, reading_options, rpc_url
from bflnode.node.commands.console.output import emit, printable, table

from .chosen_model import announce_model, choice_options, find_model, model_task_option

if TYPE_CHECKING:
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tensors.weights import Tensors
    from bflnode.node.api.learning_types import Model
    from bflnode.node.config.home import Home

_Result = TypeVar("_Result")


@click.command(
    "importance", epilog=examples("bflnode model importance", "bflnode model importance --task heart --round 20 --json")
)
@choice_options
@reading_options
@model_task_option
def model_importance(home: "Home", as_json: bool, **choice: Any) -> None:
    """Rank the columns of boosted trees, or the terms of a gam model.

    With trees, a column's gain is its part of the reduction in training loss by all splits, over all sites. Gain
    favours columns with many distinct values.

    A gam model's terms are columns and pairs of columns. A term's spread is the typical size of its contribution to the
    log-odds or to the predicted value, and its importance is its part of all spreads.

    Neither shows a cause.
    """
    from bflnode.fl.models._gam import GAM
    from bflnode.fl.models.forest import TREES, importances
    from bflnode.fl.serving._gam_terms import ranked_terms

    found = _table_model(home, "feature importance", (TREES, GAM), choice)
    answer: dict[str, Any] = {"id": found["id"], "task": found["task"], "origin": found["origin"]}
    if found["architecture"].startswith(f"{GAM}/"):
        answer["terms"] = _inspected(found, ranked_terms)
    else:
        ranked = _inspected(found, lambda model, schema: importances(model, [one.name for one in schema.columns]))
        answer["columns"] = [{"name": one.column, "gain": one.gain, "splits": one.splits} for one in ranked]
    announce_model(found, as_json)
    emit(answer, as_json, _render_terms if "terms" in answer else _render)


def _table_model(home: "Home", purpose: str, kinds: Sequence[str], choice: Mapping[str, Any]) -> "Model":
    """The chosen model, which must have one of these architectures."""
    from bflnode.node.data.model_files import task_model_of

    if rpc_url() is not None:
        raise click.UsageError("this command reads the model from this home: leave out --rpc.")
    found = find_model(home, **choice)
    if not (found["architecture"].partition("/")[0] in kinds and found.get("schema")):
        wanted = " or ".join(f'"{kind}"' for kind in kinds)
        raise CommandError(
            f"{purpose} needs architecture = {wanted}, and task {printable(found['task_name'])} has "
            f"{printable(task_model_of(found).label)}: choose another with --task"
        )
    return found


def _inspected(found: "Model", inspect: "Callable[[Tensors, Schema], _Result]") -> _Result:
    from bflnode.node.data._table_model import read_table_model

    try:
        return inspect(*read_table_model(found))
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot read the {found['origin']}: {error}") from error


def _render_terms(answer: dict[str, Any]) -> None:
    from bflnode.fl.serving.predictions import rounded_text
    from bflnode.node.reports._gam_figures import is_negligible, term_name

    terms = [one for one in answer["terms"] if not is_negligible(one, answer["terms"])]
    rows = [(printable(term_name(one)), f"{one['importance']:.1%}", rounded_text(one["spread"], 3)) for one in terms]
    table(["term", "importance", "spread"], rows)
    if rest := [one["importance"] for one in answer["terms"] if is_negligible(one, answer["terms"])]:
        click.echo(f"Negligible pairs: {len(rest)}, with {sum(rest):.1%} of the importance in all. --json lists them.")
    click.echo(with_home(f"\n`bflnode model curves --task {answer['task'][:12]}` draws these noisy terms."))


def _render(answer: dict[str, Any]) -> None:
    rows = [(printable(one["name"]), f"{one['gain']:.1%}", one["splits"]) for one in answer["columns"]]
    table(["column", "gain", "splits"], rows)
