"""The question of `data add` whether a new dataset holds people of another."""

import sys

import click


def has_terminal() -> bool:
    """Whether somebody can answer a question."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def ask_same_people(other: str) -> bool:
    """Ask the owner where the node cannot tell."""
    question = f"Is anybody in this data also in dataset {other}? It then inherits that dataset's restrictions"
    return click.confirm(question, default=True, err=True)
