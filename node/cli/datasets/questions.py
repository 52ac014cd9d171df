"""Terminal prompts about datasets: whether a new one shares people with another, and which one a task uses."""

import sys
from collections.abc import Sequence

import click


def has_terminal() -> bool:
    """Whether somebody can answer a question."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def ask_same_people(other: str) -> bool:
    """Ask the owner where the node cannot tell."""
    question = f"Is anybody in this data also in dataset {other}? It then inherits that dataset's restrictions"
    return click.confirm(question, default=True, err=True)


def ask_dataset(names: Sequence[str]) -> str:
    """Ask at the terminal. There is no default, so that Enter chooses nothing."""
    return str(
        click.prompt("Several datasets fit the task. Which one should it use?", type=click.Choice(names), err=True)
    )
