"""The command `journal`: this node's metrics by learning round."""

import math
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from bflnode.node.api.dataset_choice import ChoiceFacts, choice_text
from bflnode.node.api.errors import QuestionError
from bflnode.node.api.learning_types import ENDED
from bflnode.node.api.named_metrics import (
    TRAINING,
    format_metric,
    has_baseline_metrics,
    has_custom_metrics,
    metric_names,
    stage_metrics,
    stage_values,
)
from bflnode.node.api.site_model_types import SHARED, Verdict
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.comparison import print_comparison, print_rounds
from bflnode.node.cli.console.event_files import event_files, tensorboard_option
from bflnode.node.cli.console.measures import beside_accuracy
from bflnode.node.cli.console.members import task_labels
from bflnode.node.cli.console.options import examples, full_option, reading, reading_options, rpc_url
from bflnode.node.cli.console.output import emit, paragraph, table
from bflnode.node.reports.comparison_text import gain_text, score, side_by_side, steps_text, verdict_text
from bflnode.node.reports.site_model_text import baseline_text, model_name, shown_step
from bflnode.node.support.formatting import percent, short

from .model_summary import print_next_step, serves_last_model

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


SHOWN_ROUNDS, SHOWN_TASKS = 8, 3
"""Rows of the latest task, and earlier tasks with a line each, that fit one screen."""

SHOWN_TABLE_ROUNDS = 4
"""A tabular task needs more lines for its headings, its verdict and the privacy cost of trees."""

_TRAINING_KEYS: Final = ("loss", "global_accuracy")
"""An entry's figures beside its test metrics. A round that only sends sums has neither."""

_NO_ROUNDS = "this node has no learning round to show yet: a round appears after its training and personalisation"


@click.command(
    epilog=examples("bflnode journal", "bflnode journal --task 2 --full", "bflnode journal --tensorboard events/node0")
)
@click.option("--task", "reference", metavar="TASK", help="Show only this task: its number, name or id prefix.")
@tensorboard_option
@full_option
@reading_options
def journal(
    home: "Home", as_json: bool, tensorboard: Path | None, is_full: bool = False, reference: str | None = None
) -> None:
    """Show this node's metrics by learning round, and compare them with training alone.

    One screen has a sample of the latest task's rounds. Accuracy on the local test set is shown before local training
    (received), after it (post) and for the local-only baseline (local only). The column common test has the received
    model's accuracy on the test set that all sites share, if there is one. A tabular task compares its global model,
    the personalised model and the local-only baseline.

    --full shows every round of every task, oldest first, with all metrics. AUC and log loss are measured after local
    training; the last columns are the training loss and time.
    --tensorboard also writes the pooled metrics of all tasks that have them.
    """
    from bflnode.node.cli.console.selection_text import event_rows

    with reading(home) as reader:
        chosen = reader.task(reference=reference) if reference else None
        only = chosen["id"] if chosen else None
        answer = reader.journal(task=only) if only else reader.journal()
        titles = {entry["task"]: short(entry["task"]) for entry in answer} | task_labels(reader)
        listed = reader.tasks() if tensorboard else []
        tasks = [reader.task(reference=task["id"]) for task in listed if only in (None, task["id"])]
        absence = _absence_text(reader, chosen) if chosen and not answer else ""
        by_task = _by_task(answer)
        latest = served = None
        verdicts: dict[str, Verdict] = {}
        if by_task and not as_json:
            served = _current_model(reader, "")
            for task in by_task if is_full else _summarised(answer):
                latest = _current_model(reader, task)
                if latest is not None and "site" in latest and (verdict := latest["site"].get("verdict")):
                    verdicts[task] = verdict
    with event_files(tensorboard) as update:
        for task in dict.fromkeys(entry["task"] for entry in answer):
            update(f"task-{short(task)}", [entry for entry in answer if entry["task"] == task])
        for found in tasks:
            if selection := found.get("selection"):
                update(f"task-{short(found['id'])}-pooled", event_rows(selection))
    if only and not answer and not as_json:
        paragraph(f"this node has no learning round of task {titles[only]} to show{absence}")
        return
    choices = _dataset_choices(home, by_task if is_full or as_json else _summarised(answer) or list(by_task)[-1:])
    render = partial(_render_journal if is_full else _render_summary, answer, titles, verdicts)
    entries = [{**one, "dataset_choice": choices[one["task"]]} if one["task"] in choices else one for one in answer]
    emit(entries, as_json, lambda _: render())
    for task, choice in () if as_json else choices.items():
        paragraph(f"task {titles[task]}: {choice_text(choice)}")
    if (
        latest is not None
        and "site" in latest
        and latest["task"] not in verdicts
        and (text := baseline_text(latest["site"]))
    ):
        paragraph(text)
    if served is not None:
        site = served.get("site")
        kind = site["served"] if site and (site["status"] != "none" or serves_last_model(served)) else SHARED
        paragraph(f"In service: the {model_name(kind)} of task {titles[served['task']]}.")
    if latest is not None and (site := latest.get("site")) and shown_step(site):
        print_next_step(site)
    elif served is not None:
        paragraph(with_home("Next step: see its scores with `bflnode model`."))


def _absence_text(reader: "Reader", task: "learning_types.Task") -> str:
    """Continues the line about a task without entries with the reason."""
    from bflnode.node.models.retention import KEPT_REPETITIONS

    own = reader.account()["account"]
    included = next((one.get("included", 0) for one in task["participants"] if one["account"] == own), None)
    if included is None:
        return ": it is not registered for that task"
    if not included or task["status"] not in ENDED:
        return ""
    text = (
        f", although it trained in {included} round{'s' * (included > 1)}. A node deletes the journals of older tasks"
    )
    text += f", and keeps only the last {KEPT_REPETITIONS} ended repetitions of a testnet's task"
    return with_home(f"{text}. The chain still has the rounds: `bflnode rounds --task {task['number']}`")


def _dataset_choices(home: "Home", tasks: Iterable[str]) -> dict[str, ChoiceFacts]:
    """The choices among several datasets, by task. A node at --rpc has another ledger than this home."""
    from bflnode.node.config.home import HomeError
    from bflnode.node.privacy.dataset_choices import recorded_choice
    from bflnode.node.privacy.ledger import PrivacyLedger

    if rpc_url() is None:
        with suppress(HomeError):  # `status` reports a damaged ledger
            ledger = PrivacyLedger(home.privacy_ledger)
            return {task: choice for task in tasks if (choice := recorded_choice(ledger, task))}
    return {}


def _current_model(reader: "Reader", task: str) -> "learning_types.Model | None":
    """A task's current model, by default that of the served task; None if there is none."""
    try:
        return reader.model(task=task)
    except QuestionError:
        return None


def _by_task(entries: "list[learning_types.JournalEntry]") -> "dict[str, list[learning_types.JournalEntry]]":
    """Each task's entries in order. The task with the latest round comes last."""
    tasks: dict[str, list[learning_types.JournalEntry]] = {}
    for entry in sorted(entries, key=lambda entry: entry.get("settled_height") or math.inf):
        tasks[entry["task"]] = tasks.pop(entry["task"], [])
        tasks[entry["task"]].append(entry)
    return tasks


def _summarised(entries: "list[learning_types.JournalEntry]") -> "dict[str, list[learning_types.JournalEntry]]":
    """The measured entries of the tasks that fit one screen."""
    tasks = _by_task([entry for entry in entries if entry.get("comparison") or metric_names([entry])])
    return dict(list(tasks.items())[-SHOWN_TASKS - 1 :])


def _render_summary(
    entries: "list[learning_types.JournalEntry]", titles: dict[str, str], verdicts: dict[str, Verdict]
) -> None:
    if not (tasks := _summarised(entries)):
        paragraph("no learning round has test metrics yet: --full lists the rounds" if entries else _NO_ROUNDS)
        return
    *earlier, (task, own) = tasks.items()
    for other, rows in earlier:
        paragraph(f"task {titles[other]}: {score(rows, verdicts.get(other)) or 'no test metrics'}")
    compared = [entry for entry in own if entry.get("comparison")]
    rounds = list({entry["number"]: entry for entry in compared or own}.values())  # the last attempt of each
    caution_lines = 2 if task in verdicts and steps_text(verdicts[task]) else 0
    shown = _evenly_spaced(rounds, SHOWN_TABLE_ROUNDS if compared else SHOWN_ROUNDS - caution_lines)
    paragraph(f"task {titles[task]}, {len(shown)} of {len(rounds)} measured rounds (--full shows everything)")
    if compared:
        _render_compared(shown)
    else:
        _render_main_metric(shown)
    if verdict := gain_text(own, verdicts.get(task)):
        paragraph(verdict)


def _render_compared(entries: "list[learning_types.JournalEntry]") -> None:
    print_rounds(entries)
    if any("-" in side_by_side(found).values() for entry in entries if (found := entry["comparison"])):
        paragraph("A dash marks a model without scores, or a metric that these rows do not define.")


def _evenly_spaced(entries: "list[learning_types.JournalEntry]", count: int) -> "list[learning_types.JournalEntry]":
    """At most `count` entries, with the first and the last."""
    if len(entries) <= count:
        return entries
    return [entries[place * (len(entries) - 1) // (count - 1)] for place in range(count)]


def _render_main_metric(entries: "list[learning_types.JournalEntry]") -> None:
    name, has_own_metrics = metric_names(entries)[0], any(map(has_custom_metrics, entries))
    has_baseline = not has_own_metrics or has_baseline_metrics(entries)
    headings = ["round", "received", "post", *["local only"] * has_baseline]
    rows = [[entry["number"], *stage_values(entry, name, has_baseline)] for entry in entries]
    if has_own_metrics:
        table(["metric", *headings], [[name, *row] for row in rows])
    else:
        on_global = (percent(entry["global_accuracy"]) for entry in entries)
        table([*headings, "common test"], [[*row, cell] for row, cell in zip(rows, on_global, strict=True)])


def _render_journal(
    entries: "list[learning_types.JournalEntry]", titles: dict[str, str], verdicts: dict[str, Verdict]
) -> None:
    entries = sorted(entries, key=lambda entry: entry.get("settled_height") or math.inf)
    compared = {entry["task"]: entry for entry in entries if entry.get("comparison")}
    newton = compared.keys() - {entry["task"] for entry in entries if entry["loss"] is not None}  # no training loss
    recipes = dict.fromkeys(one["task"] for one in entries if has_custom_metrics(one) and one["task"] not in newton)
    classifiers = [entry for entry in entries if entry["task"] not in recipes and entry["task"] not in newton]
    if not entries:
        _render_accuracies([])
    for task in dict.fromkeys(entry["task"] for entry in classifiers):
        paragraph(f"task {titles[task]}")
        own = [entry for entry in classifiers if entry["task"] == task]
        if metric_names(own) or any(entry[key] is not None for entry in own for key in _TRAINING_KEYS):
            _render_accuracies(own)
        else:
            count = len({entry["number"] for entry in own})
            paragraph(f"This node took part in {count} round{'s' * (count > 1)}, and has no test metrics of them.")
    for task in recipes:
        paragraph(f"task {titles[task]}")
        _render_metrics([entry for entry in entries if entry["task"] == task])
    for task in (task for task in compared if task in newton):
        paragraph(f"task {titles[task]}")
        _render_compared([entry for entry in entries if entry["task"] == task])
    for task, last in compared.items():
        assert last["comparison"] is not None, "the entry was chosen for it"
        print_comparison(last["comparison"], f"task {titles[task]}, round {last['number']}")
    for task, verdict in verdicts.items():
        paragraph(f"task {titles[task]}: {verdict_text(verdict)}")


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
    accuracies = ("received", "post", "local only", "common test")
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
        empty=_NO_ROUNDS,
    )
