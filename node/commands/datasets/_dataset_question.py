"""The question which of several fitting datasets a task should use."""

from collections.abc import Sequence

import click


def ask_dataset(names: Sequence[str]) -> str:
    """Ask at the terminal. There is no default, so that Enter chooses nothing."""
    return str(
        click.prompt("Several datasets fit the task. Which one should it use?", type=click.Choice(names), err=True)
    )
