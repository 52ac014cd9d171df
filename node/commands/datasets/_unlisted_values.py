"""The owner's consent to count values that a schema does not list as "other": a flag, or a question."""

from collections.abc import Callable
from functools import cache

import click

from bflnode.node.commands.console.output import notify, printable

from .data_inheritance import has_terminal

unlisted_option = click.option(
    "--accept-unlisted",
    is_flag=True,
    help='For tables: count categorical values that the schema does not list as "other", and store that in the column '
    "mapping. A column in which no value matches is still refused.",
)


def unlisted_consent(*, is_given: bool) -> Callable[[str], bool]:
    """`TableOptions.accepts_unlisted`. It asks each question once, even if a command reads its table twice."""
    context = click.get_current_context(silent=True)
    may_ask = context is not None and not context.params.get("as_json") and has_terminal()

    @cache
    def accepts(finding: str) -> bool:
        if is_given:
            notify(f'{printable(finding)} With --accept-unlisted, they count as "other".')
            return True
        return may_ask and click.confirm(f'{printable(finding)}\n  Count them as "other"?', default=None, err=True)

    return accepts
