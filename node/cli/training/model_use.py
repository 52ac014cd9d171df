"""The command `model use`: show or choose the task whose model this node serves."""

from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, command_errors, examples, home_option, json_option, reading
from bflnode.node.cli.console.output import emit
from bflnode.node.models.model_identity import identity_text
from bflnode.node.reports.site_model_text import status_text
from bflnode.node.support.formatting import short

from .chosen_model import path_of
from .model_summary import print_next_step

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import Model
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


@click.command(
    "use", epilog=examples("bflnode model use", "bflnode model use heart", "bflnode model use --clear --json")
)
@click.argument("reference", metavar="[TASK]", default="")
@click.option("--clear", is_flag=True, help="Clear the chosen task and serve the default task's model.")
@home_option
@json_option
def model_use(reference: str, clear: bool, home: "Home", as_json: bool) -> None:
    """Choose or show the task whose model this node serves.

    TASK is a number, name or id. The choice applies at once to `model predict`, `eval`, `get` and `list`, and to
    /model. The default is the last task that you published, or that this site trained in, if you approved it or it is
    in the genesis or a testnet's series. A running or cancelled task is the default only while none of these has
    finished. Without any of them, the default is the first task that this site trained in.
    """
    from bflnode.node.api.errors import InspectionError, RpcError
    from bflnode.node.models.served_task import read_choice, write_choice

    if reference and clear:
        raise click.UsageError("TASK and --clear contradict each other: give one of them.")
    with reading(home) as reader:
        if reference or clear:
            write_choice(home, "" if clear else _usable_model(reader, reference)["task"])
        try:
            served = reader.model()
        except (InspectionError, RpcError) as error:
            if not clear:
                raise
            click.echo(f"? {error}", err=True)
            served = None
    choice = read_choice(home)
    for caution in served["cautions"] if served else ():
        click.echo(f"? {caution}", err=True)
    emit({"is_chosen": bool(choice), "model": served}, as_json, _render)


@command_errors()
def _usable_model(reader: "Reader", reference: str) -> "Model":
    """A task's model, which must be trained and on this disk: it is about to replace one that works."""
    from bflnode.node.actions.prediction.local_models import current_model

    found = current_model(reader, task=reference)
    if found["round"] == 0:
        task = short(found["task"])
        raise CommandError(f"task {task} has no trained model on this node yet: see `bflnode task show {task}`")
    path_of(found)
    return found


def _render(answer: dict[str, Any]) -> None:
    click.echo(f"serving {'no model' if answer['model'] is None else identity_text(answer['model'])}")
    if (site := (answer["model"] or {}).get("site")) and site["status"] == "scored":
        click.echo("\n".join([status_text(site), *site["warnings"]]))
        print_next_step(site)
    if answer["is_chosen"]:
        click.echo("you chose this task; `bflnode model use --clear` returns to the default")
    else:
        click.echo("by default: the last task that you published, or that this site trained in with your approval")
        click.echo("finished tasks come before running and cancelled ones")
