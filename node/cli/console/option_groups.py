"""A command whose help lists its options under headings."""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

import click

OptionGroups = Mapping[str, Sequence[click.Parameter]]

_SHOWS_ALL = f"{__name__}.shows_all"
"""Key in the context's `meta`."""


def _help_all(context: click.Context, _option: click.Parameter, is_given: bool) -> None:
    if is_given and not context.resilient_parsing:
        context.meta[_SHOWS_ALL] = True
        click.echo(context.get_help(), color=context.color)
        context.exit()


def help_all_option(text: str) -> click.Option:
    """`--help-all`, which prints the help while `shows_all` holds."""
    return click.Option(["--help-all"], is_flag=True, is_eager=True, expose_value=False, callback=_help_all, help=text)


def shows_all(context: click.Context) -> bool:
    """Whether the help was asked for with `--help-all`."""
    return bool(context.meta.get(_SHOWS_ALL))


class GroupedCommand(click.Command):
    """Takes further options from `groups`, which is called on first use so that it may import slow modules.

    If `common` names some of them, `--help` lists only those, and `--help-all` lists all groups. `ungrouped` has
    the command's own parameters, which need no import. Advice looks for `--home` only there.
    """

    def __init__(
        self, *arguments: Any, groups: Callable[[], OptionGroups], common: Sequence[str] = (), **options: Any
    ) -> None:
        self._common = common
        self._load_groups = groups
        super().__init__(*arguments, **options)
        self.ungrouped: list[click.Parameter] = vars(self).pop("params")
        if common:
            self.ungrouped.append(help_all_option("Show all options, by topic, and exit."))

    @cached_property
    def groups(self) -> OptionGroups:
        """The grouped options by heading."""
        return self._load_groups()

    @cached_property
    def params(self) -> list[click.Parameter]:  # type: ignore[override]  # click's attribute, made lazy
        """All parameters, grouped or not."""
        return [*self.ungrouped, *(option for group in self.groups.values() for option in group)]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command's own options, then the common ones or each group."""
        own = [*self.ungrouped, *filter(None, [self.get_help_option(ctx)])]
        groups = self.groups
        if self._common and not shows_all(ctx):
            by_name = {option.name: option for option in self.params}
            groups = {"Common options (--help-all shows the rest)": [by_name[name] for name in self._common]}
        for heading, options in {"Options": own, **groups}.items():
            with formatter.section(heading):
                formatter.write_dl([record for option in options if (record := option.get_help_record(ctx))])
