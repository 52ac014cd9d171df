"""A command whose help lists its options under headings."""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

import click

OptionGroups = Mapping[str, Sequence[click.Parameter]]


class GroupedCommand(click.Command):
    """Takes further options from `groups`, which is called on first use so that it may import slow modules."""

    def __init__(self, *arguments: Any, groups: Callable[[], OptionGroups], **options: Any) -> None:
        self._load_groups = groups
        super().__init__(*arguments, **options)
        self._ungrouped: list[click.Parameter] = vars(self).pop("params")

    @cached_property
    def groups(self) -> OptionGroups:
        """The grouped options by heading."""
        return self._load_groups()

    @cached_property
    def params(self) -> list[click.Parameter]:  # type: ignore[override]  # click's attribute, made lazy
        """All parameters, grouped or not."""
        return [*self._ungrouped, *(option for group in self.groups.values() for option in group)]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command's own options, then each group."""
        own = [*self._ungrouped, *filter(None, [self.get_help_option(ctx)])]
        for heading, options in {"Options": own, **self.groups}.items():
            with formatter.section(heading):
                formatter.write_dl([record for option in options if (record := option.get_help_record(ctx))])
