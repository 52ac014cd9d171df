"""Formats values for the dashboard's templates: amounts, times, task states, gains and similarity matrices."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from markupsafe import Markup, escape

from bflnode.consensus.codec.types import TOKEN
from bflnode.node.api.learning_types import OPEN, JournalEntry, TaskLine
from bflnode.node.api.named_metrics import metric_names, stage_metrics
from bflnode.node.api.round_view import shown_lines
from bflnode.node.api.site_model_types import Verdict
from bflnode.node.api.statement import Statement
from bflnode.node.privacy.budget_text import budget_text, cost_text, public_text
from bflnode.node.reports.cluster_text import EXACT_CLIENTS, Matrix
from bflnode.node.reports.comparison_text import (
    METRICS,
    baseline,
    is_withheld,
    lead_text,
    main_metrics,
    score_and_baseline,
    verdict_label,
)
from bflnode.node.reports.record_text import items_text
from bflnode.node.support.formatting import (
    duration,
    percent,
    plain_tokens,
    short,
    size_text,
    task_label,
    task_title,
    title_of_task_in,
)

MIN_SQUARE, LETTER_WIDTH = 14, 8
"""In pixels. The squares of a large similarity matrix are as high as its names."""

NUMBERED_CLIENTS = 30
"""Up to this many clients, a matrix fits the page with a number in each square."""

SCALE = (-1, -0.5, 0, 0.5, 1)
"""The correlations in a matrix's legend."""

STRONGEST_FILL = 0.75
"""The opacity of a correlation of 1, on which the number is still legible."""

BIDI_CONTROLS = frozenset(map(chr, (*range(0x202A, 0x202F), *range(0x2066, 0x206A))))


def moment(time_ms: int | None) -> str:
    """A time in UTC; the script puts that of the reader's zone in its place."""
    if time_ms is None:
        return "-"
    found = datetime.fromtimestamp(time_ms / 1000, UTC)
    return Markup('<time datetime="{}">{}</time>').format(
        found.isoformat(timespec="seconds"), found.strftime("%Y-%m-%d %H:%M UTC")
    )


def sentence(text: str) -> str:
    """A text that begins a sentence."""
    return text[:1].upper() + text[1:]


def prose(text: object) -> Markup:
    """A message with its `commands` as code. Invisible characters, which could reorder the text, are replaced."""
    visible = "".join("?" if one in BIDI_CONTROLS else one for one in str(text))
    parts = visible.split("`") if visible.count("`") % 2 == 0 else [visible]
    return Markup().join(Markup("<code>{}</code>").format(part) if odd % 2 else part for odd, part in enumerate(parts))


def tokens(amount: int | None) -> str:
    """An amount in tokens, without decimals that are nought."""
    if amount is None:
        return "-"
    whole, _, decimals = plain_tokens(amount).partition(".")
    return f"{whole}.{decimals.rstrip('0')}" if decimals.strip("0") else whole


@dataclass(frozen=True, slots=True)
class Gain:
    """This site's result on the first page. `tone` is a CSS class, and empty unless the difference is clear."""

    figure: str
    detail: str
    tone: str = ""


def gain(journal: Sequence[JournalEntry], found: Verdict | None = None) -> Gain:
    """The verdict's lead over the local-only baseline; without a verdict, the lead in the last measured round."""
    value, alone = score_and_baseline(journal, found)
    if found is not None:
        tone = {"better": "good", "worse": "warn", "cannot tell": ""}[found["outcome"]]
        figure = "-" if is_withheld(found) else lead_text(found, as_change=True)
        return Gain(figure, f"{verdict_label(found)}: {value}, alone {alone}", tone)
    if not value:
        return Gain("-", "no metrics to show")
    if not alone:
        return Gain("-", f"no local-only baseline to compare with: {value}")
    return Gain(_untested_lead(journal), f"no significance test: {value}, alone {alone}")


def _untested_lead(journal: Sequence[JournalEntry]) -> str:
    """The difference of the figures that `score_and_baseline` gives; `-` for a metric whose direction is unknown."""
    comparison = next(filter(None, (entry.get("comparison") for entry in reversed(journal))), None)
    name: str
    if comparison and (best := baseline(comparison)):
        name = metric = main_metrics(comparison)[0]
        own, alone = (comparison["fine_tuned"] or comparison["global_model"])[metric], best["score"][metric]
    else:
        entries = [entry for entry in journal if stage_metrics(entry, "control")]
        name = next(iter(metric_names(entries)), "")
        last: Any = next((entry for entry in reversed(entries) if name in stage_metrics(entry, "post")), {})
        own, alone = (stage_metrics(last, stage).get(name) for stage in ("post", "control"))
    if own is None or alone is None or name not in ("accuracy", *METRICS):
        return "-"
    if name == "accuracy":
        return f"{100 * (own - alone):+.1f} points"
    return f"{abs(own - alone):#.2g} {'higher' if own > alone else 'lower'} {METRICS[name]}"


def progress(task: TaskLine) -> str:
    """A task's round. One that is done may have needed fewer rounds than its limit."""
    if task["status"] == "done":
        return f"{task['round']} round{'s' * (task['round'] != 1)}"
    return f"round {task['round']} of {'' if task['has_model'] else 'at most '}{task['rounds']}"


def rounded_tokens(amount: int) -> str:
    """An amount with two decimals, unless that would hide it."""
    return f"{amount / TOKEN:,.2f}" if amount >= TOKEN // 10 else tokens(amount)


def kind(name: str) -> str:
    """A transaction's kind in words."""
    return name.lower().replace("_", " ")


def counted_kinds(names: Sequence[str]) -> str:
    """A block's transactions, such as `4 commit, 1 reveal`."""
    return ", ".join(f"{count} {kind(name)}" for name, count in Counter(names).items()) or "none"


def ranked(tasks: Sequence[TaskLine]) -> dict[str, Any]:
    """The open tasks by their estimated pay, those with an obstacle last, then the ended ones; and the best."""

    def rank(task: TaskLine) -> tuple[bool, bool, int]:
        is_open = task["status"] in OPEN
        return (False, bool(task["obstacle"]), -task["client_reward"]) if is_open else (True, False, 0)

    found = sorted(tasks, key=rank)
    return {"tasks": found, "best": found[0] if found and rank(found[0])[:2] == (False, False) else None}


def by_cause(warnings: Sequence[Mapping[str, Any]]) -> list[list[Mapping[str, Any]]]:
    """Health warnings in groups of one cause and addressee. Each group has the latest task's warning first."""
    groups: dict[tuple[str, str], list[Mapping[str, Any]]] = {}
    for warning in warnings:  # in the order of the tasks' numbers
        groups.setdefault((warning["cause"], warning["whose"]), []).insert(0, warning)
    return list(groups.values())


@dataclass(frozen=True, slots=True)
class Absence:
    """The reason why a task's participant was no client of a round. `style` is a CSS class."""

    text: str
    style: str = "faint"


def absence(statement: Statement | None, account: str, number: int) -> Absence:
    """The reason for round `number`, by the rounds that the task's pay statement counts as lost."""
    text = "The client was not registered when the round opened"
    site = next((one for one in statement["sites"] if one["account"] == account), None) if statement else None
    if statement is None or site is None:
        return Absence(f"{text}.")
    late, rounds = site["lost_rounds"].get("late", 0), statement["rounds"]
    if site["status"] == "expelled" and number > rounds - site["lost_rounds"].get("expelled", 0):
        return Absence("The task had expelled this client.", "bad")
    if number <= late or late == rounds:
        return Absence("The round opened before the client joined this task.")
    return Absence(f"{text}: it had left, or had missed three consecutive rounds.")


def titled(record: Mapping[str, Any]) -> str:
    """The title of a task, or of the task that a record belongs to."""
    if "task" not in record:
        return task_title(record["number"], record["name"])
    has_number = "task_number" in record  # a pending task has none
    return title_of_task_in(record) if has_number else task_label(record["name"], record["task"])


def task_state(task: TaskLine) -> str:
    """What a task does, in words."""
    status = task["status"]
    if status == "registration" and task["clients"]:
        return "queued"
    if status == "running" and task["is_cancelled"]:
        return "cancelling"
    return STATES.get(status, status)


STATES = {
    "proposed": "waiting for validators",
    "registration": "waiting for clients",
    "running": "training",
    "valuing": "evaluating contributions",
}


def matrix_figure(matrix: Matrix, said: Callable[[str], str]) -> Markup:
    """An SVG with a square for each two clients: blue if positive, orange if negative. Clusters have a frame.

    It is put together here, since a template takes 60 ms for 64 clients.
    """
    plain, size = [said(short(account)) for account in matrix.accounts], len(matrix.accounts)
    is_exact = size <= EXACT_CLIENTS
    width, height = (56, 32) if is_exact else (30, 26) if size <= NUMBERED_CLIENTS else (MIN_SQUARE, MIN_SQUARE)
    names = list(map(escape, plain))
    rows = [(name, y * height, row) for y, (name, row) in enumerate(zip(names, matrix.rows, strict=True))]
    for label, means in enumerate(matrix.mean_rows if is_exact else ()):
        rows.append((Markup("mean {}").format(label), (size + label) * height + 8, means))
    middles = [x * width + width // 2 for x in range(size)]
    parts = [f'<text x="6" y="{middles[x]}" transform="rotate(-90)">{name}</text>' for x, name in enumerate(names)]
    for name, top, row in rows:
        parts.append(f'<text x="-6" y="{top + height // 2}" text-anchor="end">{name}</text>')
        for x, value in enumerate(row):
            title = "not compared" if value is None else f"{value:z.4f}"
            parts.append(
                f'<rect x="{x * width}" y="{top}" width="{width}" height="{height}" {_fill(value or 0)}>'
                f"<title>{name} and {names[x]}: {title}</title></rect>"
            )
            if size <= NUMBERED_CLIENTS:
                text = "-" if value is None else title if is_exact else f"{100 * value:z.0f}"
                parts.append(f'<text class="value" x="{middles[x]}" y="{top + height // 2}">{text}</text>')
    for label, count in Counter(matrix.labels).items():
        first = matrix.labels.index(label)
        box = f'x="{first * width}" y="{first * height}" width="{count * width}" height="{count * height}"'
        parts.append(f'<rect class="cluster" {box}/>')
    scale_top, margin = rows[-1][1] + height + 12, LETTER_WIDTH * (max(6, *map(len, plain)) + 1)
    for step, value in enumerate(SCALE):
        text = f"{value:g}" if is_exact else f"{100 * value:g}"
        parts.append(f'<rect x="{40 * step}" y="{scale_top}" width="40" height="20" {_fill(value)}/>')
        parts.append(f'<text class="value" x="{40 * step + 20}" y="{scale_top + 10}">{text}</text>')
    whole = margin + max(width * size, 40 * len(SCALE)) + 2
    frame = f'width="{whole}" viewBox="-{margin} -{margin} {whole} {margin + scale_top + 20}"'
    label_text = escape(f"{matrix.title}, ordered by cluster")
    return Markup(f'<svg class="map" {frame} role="img" aria-label="{label_text}">{"".join(parts)}</svg>')


def _fill(value: float) -> str:
    return f'class="{"below" if value < 0 else "above"}" fill-opacity="{abs(value) * STRONGEST_FILL:.2f}"'


FILTERS: Mapping[str, Callable[..., object]] = {
    "absence": absence,
    "by_cause": by_cause,
    "counted_kinds": counted_kinds,
    "kind": kind,
    "progress": progress,
    "rounded_tokens": rounded_tokens,
    "budget": budget_text,
    "privacy_cost": cost_text,
    "disclosed": items_text,
    "spent": public_text,
    "shown_lines": shown_lines,
    "moment": moment,
    "duration": duration,
    "percent": percent,
    "prose": prose,
    "short": short,
    "sentence": sentence,
    "size": size_text,
    "task_state": task_state,
    "task_title": titled,
    "tokens": tokens,
}
