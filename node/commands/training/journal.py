"""The command `journal`: this node's metrics by learning round."""

import math
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.api.named_metrics import (
    TRAINING,
    format_metric,
    has_baseline_metrics,
    has_custom_metrics,
    metric_names,
    stage_metrics,
    stage_values,
)
from bflnode.node.commands.console.comparison import print_comparison, print_rounds
from bflnode.node.commands.console.event_files import event_files, tensorboard_option
from bflnode.node.commands.console.measures import beside_accuracy
from bflnode.node.commands.console.members import task_labels
from bflnode.node.commands.console.options import (
    examples,
    reading,
    reading_options,
)
from bflnode.node.commands.console.output import emit, paragraph, table
from bflnode.node.formatting import percent, short

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home


@click.command(
    epilog=examples("bflnode journal", "bflnode journal --json", "bflnode journal --tensorboard events/node0")
)
@tensorboard_option
@reading_options
def journal(home: "Home", as_json: bool, tensorboard: Path | None) -> None:
    """Show this node's metrics for each learning round, oldest first.

    Accuracy on the local test set is shown before local training (received), after it (post) and for the local-only
    baseline (local only); global is the accuracy on the global test set. AUC and log loss are measured after local
    training. The last columns are the training loss and time. A recipe task has a row for each of its own metrics.

    A tabular task also compares its global model, the fine-tuned model and the local-only baseline.
    --tensorboard also writes the pooled metrics of all tasks that have them.
    """
    from bflnode.node.commands.console.selection_text import event_rows

    with reading(home) as reader:
        answer = reader.journal()
        titles = {entry["task"]: short(entry["task"]) for entry in answer} | task_labels(reader)
        tasks = [reader.task(reference=task["id"]) for task in reader.tasks()] if tensorboard else []
    with event_files(tensorboard) as update:
        for task in dict.fromkeys(entry["task"] for entry in answer):
            update(f"task-{short(task)}", [entry for entry in answer if entry["task"] == task])
        for found in tasks:
            if selection := found.get("selection"):
                update(f"task-{short(found['id'])}-pooled", event_rows(selection))
    emit(answer, as_json, partial(_render_journal, titles=titles))


def _render_journal(entries: "list[learning_types.JournalEntry]", titles: dict[str, str]) -> None:
    entries = sorted(entries, key=lambda entry: entry.get("settled_height") or math.inf)
    compared = {entry["task"]: entry for entry in entries if entry.get("comparison")}
    newton = compared.keys() - {entry["task"] for entry in entries if entry["loss"] is not None}  # no training loss
    recipes = dict.fromkeys(one["task"] for one in entries if has_custom_metrics(one) and one["task"] not in newton)
    classifiers = [entry for entry in entries if entry["task"] not in recipes and entry["task"] not in newton]
    if not entries:
        _render_accuracies([])
    for task in dict.fromkeys(entry["task"] for entry in classifiers):
        paragraph(f"task {titles[task]}")
        _render_accuracies([entry for entry in classifiers if entry["task"] == task])
    for task in recipes:
        paragraph(f"task {titles[task]}")
        _render_metrics([entry for entry in entries if entry["task"] == task])
    for task in (task for task in compared if task in newton):
        paragraph(f"task {titles[task]}")
        print_rounds([entry for entry in entries if entry["task"] == task])
    for task, last in compared.items():
        assert last["comparison"] is not None, "the entry was chosen for it"
        print_comparison(last["comparison"], f"task {titles[task]}, round {last['number']}")


def _render_metrics(entries: "list[learning_types.JournalEntry]") -> None:
    has_baseline = has_baseline_metrics(entries)
    table(
        ["metric", "round", "attempt", "received", "post", *["local only"] * has_baseline, "training"],
        [
            (
                name,
                entry["number"],
                entry["attempt"] + 1,
                *stage_values(entry, name, has_baseline),
                _training_time(entry),
            )
            for name in metric_names(entries)
            for entry in entries
        ],
        empty="the recipe does not evaluate",
    )
    rows = [
        (name, entry["number"], entry["attempt"] + 1, format_metric(name, value))
        for entry in entries
        for name, value in stage_metrics(entry, TRAINING).items()
    ]
    if rows:
        table(["training metric", "round", "attempt", "value"], sorted(rows))


def _training_time(entry: "learning_types.JournalEntry") -> str:
    return "-" if entry["training_s"] is None else f"{entry['training_s']:.1f} s"


def _render_accuracies(entries: "list[learning_types.JournalEntry]") -> None:
    accuracies = ("received", "post", "local only", "global")
    table(
        ["round", "attempt", *accuracies, "AUC", "log loss", "loss", "time"],
        [
            (
                entry["number"],
                entry["attempt"] + 1,
                percent(entry["received_accuracy"]),
                percent(entry["post_accuracy"]),
                percent(entry["control_accuracy"]),
                percent(entry["global_accuracy"]),
                *beside_accuracy(entry["post"]),
                "-" if entry["loss"] is None else f"{entry['loss']:.4f}",
                _training_time(entry),
            )
            for entry in entries
        ],
        empty="this node has not trained in any learning round yet",
    )
