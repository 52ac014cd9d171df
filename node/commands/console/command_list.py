"""The command lists in `--help`: sections at the top level, and summaries that are never truncated."""

import inspect
import sys
from collections.abc import Mapping
from types import MappingProxyType

import click

from .options import Root


class SectionedRoot(Root):
    """A root command whose help lists its commands under section headings."""

    sections: tuple[tuple[str, tuple[click.Command, ...]], ...] = ()
    defaults: Mapping[click.Command, str] = MappingProxyType({})

    def add_section(self, heading: str, *commands: click.Command) -> None:
        """Register commands, to be listed under `heading` in the given order."""
        self.sections += ((heading, commands),)
        for command in commands:
            self.add_command(command)

    def set_default(self, group: click.Group, subcommand: str) -> None:
        """Run a subcommand if the group is called without one."""
        self.defaults = {**self.defaults, group: subcommand}
        group.help = f"{inspect.cleandoc(group.help or '')}\n\nWithout a subcommand, runs `{group.name} {subcommand}`."

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command, and insert its default subcommand if at most options follow."""
        name, command, rest = super().resolve_command(ctx, args)
        is_bare = not rest or (rest[0].startswith("-") and rest[0] not in ("--", *ctx.help_option_names))
        if command is not None and command in self.defaults and is_bare and not ctx.resilient_parsing:
            rest = [self.defaults[command], *rest]
        return name, command, rest

    def format_commands(
        self,
        ctx: click.Context,  # noqa: ARG002 - the signature is click's
        formatter: click.HelpFormatter,
    ) -> None:
        """Write the sections, followed by any commands that were registered with `add_command` alone."""
        headings = {command: heading for heading, commands in self.sections for command in commands}
        width = max(map(len, self.commands), default=0)
        rows: dict[str, list[tuple[str, str]]] = {}
        for name, command in self.commands.items():
            if not command.hidden:
                row = (name.ljust(width), command.get_short_help_str(sys.maxsize))
                rows.setdefault(headings.get(command, "Other commands"), []).append(row)
        for heading, section in rows.items():
            with formatter.section(heading):
                formatter.write_dl(section)


def keep_summaries_whole(group: click.Group) -> None:
    """Set the summary of every command below `group` to its whole first sentence.

    Click truncates a summary that it derives from the docstring, but wraps an explicit one.
    """
    for command in group.commands.values():
        command.short_help = command.get_short_help_str(sys.maxsize)
        if isinstance(command, click.Group):
            keep_summaries_whole(command)
