"""The root's commands: imported on first use, reached by aliases, and listed by section with whole summaries."""

import inspect
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from functools import partial
from importlib import import_module
from types import MappingProxyType

import click

from .option_groups import help_all_option, shows_all
from .options import Root
from .repeated_options import check_repeats

_MIN_SIMILARITY = 0.7
"""Above difflib's 0.6, at which too many task names would count as misspelt subcommands."""


@dataclass(frozen=True, slots=True)
class CommandSource:
    """The place where a top-level command is defined.

    Attributes:
        path: its module below `node.cli`, and its name there, such as `ledger.chain:block`.
        subcommands: the paths of a group's subcommands that other modules define.
        default: the subcommand that runs if a group is called without one.
    """

    path: str
    subcommands: tuple[str, ...] = ()
    default: str = ""


class _LazyCommands(MutableMapping[str, click.Command]):
    """Commands by name. An entry may be a function that imports the command, which the first lookup calls."""

    def __init__(self, commands: Mapping[str, click.Command]) -> None:
        self._commands = dict(commands)
        self._loaders: dict[str, Callable[[], click.Command]] = {}

    def defer(self, name: str, load: Callable[[], click.Command]) -> None:
        self._loaders[name] = load

    def __getitem__(self, name: str) -> click.Command:
        if name not in self._commands:
            self._commands[name] = self._loaders[name]()
        return self._commands[name]

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._commands[name] = command

    def __delitem__(self, name: str) -> None:
        if self._loaders.pop(name, None) is None or name in self._commands:
            del self._commands[name]

    def __iter__(self) -> Iterator[str]:
        return iter({**self._loaders, **self._commands})

    def __len__(self) -> int:
        return len(self._loaders.keys() | self._commands.keys())


class SectionedRoot(Root):
    """A root command whose help lists its commands under section headings.

    Attributes:
        aliases: the words that run in place of a command line's first one or two. The second word `*` stands for an
            argument: any word that is no option and resembles no subcommand. It stays, like the rest of the line.
        hints: advice for guesses that no single command answers, with keys as for `aliases`. The argument replaces
            `{}` in the advice.
    """

    aliases: Mapping[str, str] = MappingProxyType({})
    hints: Mapping[str, str] = MappingProxyType({})
    defaults: Mapping[click.Command, str] = MappingProxyType({})
    _sections: tuple[tuple[str, tuple[str, ...]], ...] = ()
    _main_commands: tuple[str, ...] = ()

    @property
    def sections(self) -> tuple[tuple[str, tuple[click.Command, ...]], ...]:
        """Each heading with its commands, all of which this imports."""
        return tuple((heading, tuple(self.commands[name] for name in names)) for heading, names in self._sections)

    def add_section(self, heading: str, *commands: click.Command) -> None:
        """Register commands, to be listed under `heading` in the given order."""
        self._sections += ((heading, tuple(command.name or "" for command in commands)),)
        for command in commands:
            self.add_command(command)

    def add_lazy_section(self, heading: str, sources: Mapping[str, CommandSource]) -> None:
        """Like `add_section`, but a command's modules are imported only when it is used."""
        self._sections += ((heading, tuple(sources)),)
        if not isinstance(self.commands, _LazyCommands):
            self.commands = _LazyCommands(self.commands)
        for name, source in sources.items():
            self.commands.defer(name, partial(self._load, source))

    def _load(self, source: CommandSource) -> click.Command:
        command = _import_command(source.path)
        command.short_help = command.get_short_help_str(sys.maxsize)
        if isinstance(command, click.Group):
            for path in source.subcommands:
                command.add_command(_import_command(path))
            if source.default:
                self.set_default(command, source.default)
            keep_summaries_whole(command)
        check_repeats(command)
        return command

    def set_default(self, group: click.Group, subcommand: str) -> None:
        """Run a subcommand if the group is called without one."""
        self.defaults = {**self.defaults, group: subcommand}
        group.help = f"{inspect.cleandoc(group.help or '')}\n\nWithout a subcommand, runs `{group.name} {subcommand}`."

    def set_main_commands(self, *names: str) -> None:
        """Limit `--help` to these commands and the first two paragraphs, and add `--help-all` for the rest."""
        self._main_commands = names
        self.params.append(help_all_option("Show all commands and aliases, and exit."))

    def expand_alias(self, words: Sequence[str]) -> list[str]:
        """A command line with any alias replaced. `help COMMAND` stands for `COMMAND --help`."""
        if words and words[0] == "help":
            return [*self.expand_alias(words[1:]), "--help"]
        if (key := self._matching_key(self.aliases, *words[:2])) is None:
            return list(words)
        return [*self.aliases[key].split(), *words[len(key.removesuffix(" *").split()) :]]

    def _matching_key(self, table: Mapping[str, str], first: str = "", second: str = "") -> str | None:
        """The most specific key of `aliases` or `hints` for a line's first words."""
        if second and not second.startswith("-"):
            if f"{first} {second}" in table:
                return f"{first} {second}"
            is_known = f"{first} {second}" in self.hints
            if f"{first} *" in table and not (is_known or _resembles_subcommand(self.commands.get(first), second)):
                return f"{first} *"
        return first if first in table and " " not in first and first not in self.commands else None

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Replace an alias first, since it may stand for an option of the root."""
        return super().parse_args(ctx, self.expand_alias(args))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command, and insert its default subcommand if at most options follow."""
        if not ctx.resilient_parsing:
            self._refuse_guess(ctx, *args[:2])
        name, command, rest = super().resolve_command(ctx, args)
        is_bare = not rest or (rest[0].startswith("-") and rest[0] not in ("--", *ctx.help_option_names))
        if command is not None and command in self.defaults and is_bare and not ctx.resilient_parsing:
            rest = [self.defaults[command], *rest]
        return name, command, rest

    def _refuse_guess(self, context: click.Context, first: str, second: str = "") -> None:
        """Raise a usage error with the hint for a guess, instead of click's suggestion of a similar spelling."""
        if (key := self._matching_key(self.hints, first, second)) is not None:
            guess, hint = key.replace("*", second), self.hints[key].replace("{}", shlex.quote(second))
            raise click.UsageError(f"No such command {guess!r}. {hint}", context)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write one screen with the main commands, or everything for `--help-all`."""
        if not self._main_commands or shows_all(ctx):
            super().format_help(ctx, formatter)
            return
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text("\n\n".join(inspect.cleandoc(self.help or "").split("\n\n")[:2]))
        with formatter.section("Main commands"):
            formatter.write_dl(
                [(one, self.commands[one].get_short_help_str(sys.maxsize)) for one in self._main_commands]
            )
        formatter.write_paragraph()
        formatter.write_text(f"`{ctx.command_path} COMMAND --help` shows a command's options and examples.")
        formatter.write_text(f"`{ctx.command_path} --help-all` lists all commands, aliases and exit codes.")

    @property
    def alias_rows(self) -> list[tuple[str, str]]:
        """The aliases of each command, and that command, as the help and the reference list them."""
        typed: dict[str, list[str]] = {"COMMAND --help": ["help COMMAND"]} if self.aliases else {}
        for key, words in self.aliases.items():
            typed.setdefault(words + " ARG" * key.endswith("*"), []).append(key.replace("*", "ARG"))
        return [(", ".join(keys), words) for words, keys in typed.items()]

    def format_commands(
        self,
        ctx: click.Context,  # noqa: ARG002 - the signature is click's
        formatter: click.HelpFormatter,
    ) -> None:
        """Write the sections, any commands that were registered with `add_command` alone, and the aliases."""
        headings = {command: heading for heading, commands in self.sections for command in commands}
        width = max(map(len, self.commands), default=0)
        rows: dict[str, list[tuple[str, str]]] = {}
        for name, command in self.commands.items():
            if not command.hidden:
                row = (name.ljust(width), command.get_short_help_str(sys.maxsize))
                rows.setdefault(headings.get(command, "Other commands"), []).append(row)
        if self.aliases:
            rows["Aliases"] = self.alias_rows
        for heading, section in rows.items():
            with formatter.section(heading):
                formatter.write_dl(section)


def _resembles_subcommand(group: click.Command | None, word: str) -> bool:
    """Whether a word is a subcommand's name, or a typing error that click corrects."""
    return isinstance(group, click.Group) and bool(get_close_matches(word, group.commands, cutoff=_MIN_SIMILARITY))


def _import_command(path: str) -> click.Command:
    module, _, name = path.partition(":")
    command: click.Command = getattr(import_module(f"bflnode.node.cli.{module}"), name)
    return command


def keep_summaries_whole(group: click.Group) -> None:
    """Set the summary of every command below `group` to its whole first sentence.

    Click truncates a summary that it derives from the docstring, but wraps an explicit one.
    """
    for command in group.commands.values():
        command.short_help = command.get_short_help_str(sys.maxsize)
        if isinstance(command, click.Group):
            keep_summaries_whole(command)
