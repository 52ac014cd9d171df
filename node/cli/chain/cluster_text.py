"""A round's clusters in a terminal, step by step: probe, similarity matrices, clusters, centroids and packing queue."""

import sys
from collections.abc import Sequence
from math import ceil
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.members import Labels
from bflnode.node.cli.console.output import facts, paragraph, table, terminal_width
from bflnode.node.cli.console.terminal import text_width
from bflnode.node.reports.cluster_text import EXACT_CLIENTS, Matrix, centroid_facts, evidence_facts, matrices
from bflnode.node.support.formatting import natural_order, printable, short

from .round_text import task_command

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import Clusters

LARGEST_MATRIX = 32
"""The matrix of more clients is printed only with `--full`: it would take hundreds of lines."""


def render_clusters(answer: "Clusters", label: Labels, task: str, *, is_full: bool) -> None:
    """Print a round's clusters with their evidence. `is_full` prints any matrix with all its decimals."""
    count, clients, number = len(answer["clusters"]), len(answer["clients"]), answer["number"]
    paragraph(f"task {task}, learning round {number}: {count} cluster{'s' * (count != 1)} of {clients} clients")
    _print_facts(evidence_facts(answer), label)
    is_exact = is_full or clients <= EXACT_CLIENTS
    for matrix in matrices(answer, label) if is_full or clients <= LARGEST_MATRIX else ():
        click.echo()
        paragraph(matrix.title + ", in hundredths" * (not is_exact))
        click.echo("\n".join(matrix_lines(matrix, label, terminal_width(sys.stdout), is_exact=is_exact)))
        if matrix.caption:
            paragraph(label.in_text(matrix.caption))
    evidence = answer.get("evidence")
    tied = evidence["centroids"] if evidence else [[one["centroid"]] for one in answer["clusters"]]
    table(
        ["cluster", "size", "members", "centroid", "model id"],
        [
            (
                entry["label"],
                entry["size"],
                ", ".join(sorted(map(label, entry["members"]), key=natural_order)),
                label(centroid) + f", tied with {label.listed(ties)}" * bool(ties),
                short(entry["output"]),
            )
            for entry, (centroid, *ties) in zip(answer["clusters"], tied, strict=True)
        ],
    )
    _print_facts(centroid_facts(answer), label)
    if answer["similarities"] and not is_exact:
        paragraph("--full prints the correlations with all four decimals.")
    queue, pay = task_command("queue", answer["task"]), task_command(f"reward explain {number}", answer["task"])
    paragraph(f"Who aggregates next: {queue}. The pay: {pay}.")


def _print_facts(lines: Sequence[tuple[str, str]], label: Labels) -> None:
    if lines:
        facts((topic, label.in_text(text)) for topic, text in lines)


def matrix_lines(matrix: Matrix, label: Labels, width: int | None, *, is_exact: bool) -> list[str]:
    """A matrix whose columns have names or numbers, and are divided into blocks if they exceed `width`.

    Exact values have four decimals, and each cluster's mean row follows its members. Others are whole hundredths.
    """

    def cells(values: Sequence[float | None], diagonal: int | None = None) -> list[str]:
        texts = ["-" if one is None else f"{one:z.4f}" if is_exact else f"{100 * one:z.0f}" for one in values]
        return ["." if at == diagonal and not is_exact else text for at, text in enumerate(texts)]

    size, digits = len(matrix.accounts), len(str(len(matrix.accounts)))
    names = [printable(label(account)) for account in matrix.accounts]
    has_names = is_exact and max(map(text_width, names)) <= len("1.0000")
    rows: list[tuple[str, list[str]]] = []
    for at, cluster in enumerate(matrix.labels):
        rows.append((f"{at + 1:>{digits}} " * (not has_names) + names[at], cells(matrix.rows[at], at)))
        if matrix.labels[at + 1 : at + 2] != (cluster,):
            if is_exact and matrix.mean_rows:
                indent = "" if has_names else " " * (digits + 1)
                rows.append((f"{indent}mean {cluster}", cells(matrix.mean_rows[cluster])))
            rows += [("", [])] * (at + 1 < size)
    cell = max(digits, *(len(text) for _, texts in rows for text in texts))
    rows.insert(0, ("", names if has_names else [str(at + 1) for at in range(size)]))
    margin = max(text_width(name) for name, _ in rows)
    blocks = 1 if width is None else ceil(size / max(1, (width - margin) // (cell + 1)))
    columns, lines = ceil(size / blocks), list[str]()
    for first in range(0, size, columns):
        lines += [""] * bool(first)
        for name, texts in rows:
            padded = (" " * (cell + 1 - text_width(text)) + text for text in texts[first : first + columns])
            lines.append((name + " " * (margin - text_width(name)) + "".join(padded)).rstrip())
    return lines
