"""Repeated options, of which click keeps only the last: lists are joined, and conflicting values are refused.

An option's metavar says what it takes: `NAME,NAME` is a list, and `KEY=VALUE` has one value per key.
"""

from collections.abc import Sequence
from copy import copy
from functools import partial
from typing import Any

import click


def check_repeats(command: click.Command) -> None:
    """Apply these rules to a command and to all commands below it."""
    vars(command)["make_parser"] = partial(_Parser, command)
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            check_repeats(subcommand)


class _Parser:
    """Takes the place of click's parser, which it runs a second time to get every occurrence of each option."""

    def __init__(self, command: click.Command, context: click.Context) -> None:
        self._command, self._context = command, context
        self._parser = type(command).make_parser(command, context)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._parser, name)

    def parse_args(self, args: list[str]) -> tuple[dict[str, Any], list[str], list[click.Parameter]]:
        """The values by parameter name, the remaining words, and the parameters in the order of their use."""
        values, rest, order = self._parser.parse_args(list(args))
        options = {option.name or "": option for option in order if isinstance(option, click.Option)}
        if self._context.resilient_parsing:
            return values, rest, order
        collector = type(self._command).make_parser(self._command, self._context)
        for option in map(copy, filter(lambda one: isinstance(one, click.Option), order)):
            option.multiple = True
            option.add_to_parser(collector, self._context)
        occurrences = collector.parse_args(list(args))[0]
        for name, option in options.items():
            given = list(dict.fromkeys(occurrences[name]))
            if option.multiple:
                self._require_distinct_keys(option, given)
            elif len(given) > 1:
                values[name] = self._joined(option, given)
        return values, rest, order

    def _joined(self, option: click.Option, given: Sequence[Any]) -> str:
        flag = option.opts[-1]
        if option.is_flag:
            opposite = option.secondary_opts[-1] if option.secondary_opts else "another flag"
            raise click.UsageError(f"{flag} contradicts {opposite}: give only one of them.", self._context)
        if "," not in (option.metavar or ""):
            raise click.UsageError(f"{flag} is repeated with different values: give it once.", self._context)
        return ",".join(filter(None, given))

    def _require_distinct_keys(self, option: click.Option, given: Sequence[Any]) -> None:
        if "=" not in (option.metavar or ""):
            return
        keys = [text.partition("=")[0].strip() for text in given]
        for key in keys:
            if keys.count(key) > 1:
                raise click.UsageError(f"{option.opts[-1]} gives {key!r} several values: give one.", self._context)
