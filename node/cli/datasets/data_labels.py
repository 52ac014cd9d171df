"""The command `data labels`: shows the label check's findings, and lets the operator overrule them."""

from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import command_errors, examples, local_options
from bflnode.node.cli.console.output import emit, paragraph, printable
from bflnode.node.support.formatting import short

from .data import data_sets, named

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.findings.label_status import LabelStatus
    from bflnode.node.privacy.datasets.store import DatasetStore


@click.command(
    "labels",
    epilog=examples(
        "bflnode data labels",
        "bflnode data labels photos --confirm",
        "bflnode data labels photos --undo --json",
    ),
)
@click.argument("name", required=False)
@click.option("--confirm", is_flag=True, help="State that the dataset's labels are right.")
@click.option("--undo", is_flag=True, help="Take the confirmation back.")
@local_options
@command_errors()
def data_labels(name: str | None, confirm: bool, undo: bool, home: "Home", as_json: bool) -> None:
    """Show the open findings about a dataset, or confirm its labels.

    The label check cannot tell wrong labels from a population that differs. A confirmed dataset passes it in every
    task, from the next round until the data changes, and approvals no longer ask about its findings. The node may be
    running. `bflnode data report` records who confirmed.
    """
    from bflnode.node.findings.label_status import CONFIRMED, UNDONE, label_status
    from bflnode.node.privacy.datasets.confirmed_labels import confirm_labels, undo_confirmation
    from bflnode.node.privacy.datasets.store import DatasetStore

    if confirm and undo:
        raise click.UsageError("give either --confirm or --undo.")
    if (confirm or undo) and name is None:
        raise click.UsageError("give the dataset's NAME: `bflnode data labels` lists the datasets.")
    home.require()
    store = DatasetStore.of(home)
    if name is not None:
        named(data_sets(home), name)
        if confirm:
            confirm_labels(store, name, store.recipe_version(name))
        if undo:
            undo_confirmation(store, name)
    datasets = [label_status(store, one) for one in (store.names() if name is None else [name])]
    emit(datasets, as_json, lambda _: _render(datasets, store))
    if (confirm or undo) and not as_json:
        paragraph(CONFIRMED if confirm else UNDONE)


def _render(datasets: "list[LabelStatus]", store: "DatasetStore") -> None:
    from bflnode.consensus.codec.types import Hash
    from bflnode.node.findings.label_status import status_text
    from bflnode.node.findings.label_warnings import remedy_text

    if not datasets:
        paragraph(with_home("This node has no dataset: import one with `bflnode data add`."))
    for labels in datasets:
        name, findings = labels["dataset"], labels["findings"]
        paragraph(printable(f"{name}: labels {status_text(labels)}"))
        for one in findings:
            paragraph(printable(f"Warning: round {one['round']} of task {short(one['task'])}: {one['text']}."))
        if findings:
            task = Hash(bytes.fromhex(findings[-1]["task"]))
            paragraph(with_home(f"Next step: {remedy_text(name, task, store)}."))
