"""Generates the command reference from the command tree.

`make docs` writes an index with one line per command into docs/reference/cli.md, and the site shows `full_page`
in its place. Both keep the handwritten text above MARKER, and have the same anchors.
"""

import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from copy import copy
from pathlib import Path

import click

from bflnode.node.cli.console.option_groups import GroupedCommand
from bflnode.node.cli.console.spellings import RenamedOption
from bflnode.node.cli.root import bflnode

PAGE = Path(__file__).parents[1] / "reference" / "cli.md"
MARKER = "<!-- `make docs` generates the rest of this page from the commands' help texts. -->"
COLUMNS = 100

COMMON_OPTIONS = ("--home", "--json", "--rpc")
"""Explained once at the top of the page. A command that gives one another meaning than `status` lists it in full."""

CODE_SPAN = re.compile(r"(`[^`]+`)")
OPTION_NAME = re.compile(r"(?<![\w-])(--[a-z][a-z0-9-]*[a-z0-9])")


def _markdown(text: str) -> str:
    """Help text on one line, with its special characters escaped and option names as code."""
    parts = CODE_SPAN.split(" ".join(text.split()))
    for index in range(0, len(parts), 2):
        escaped = re.sub(r"[\\*]|(?<!\w)_|\](?=\()", r"\\\g<0>", parts[index])
        escaped = re.sub(r"<(?=[A-Za-z/])", "&lt;", escaped)
        parts[index] = OPTION_NAME.sub(r"`\1`", escaped)
    return "".join(parts)


def _wrapped(text: str) -> str:
    """Wrap a paragraph, but not inside code, nor before a word that would begin a list or a heading."""
    text = CODE_SPAN.sub(lambda span: span[0].replace(" ", "\0"), text)
    text = re.sub(r" (?=\d+\.|[-+|#>])", "\0", text)
    return textwrap.fill(text, COLUMNS, break_long_words=False, break_on_hyphens=False).replace("\0", " ")


def _paragraphs(text: str) -> Iterator[str]:
    """The paragraphs of a help text. Indented ones, and those that click does not wrap, become code blocks."""
    for paragraph in filter(None, inspect.cleandoc(text).partition("\f")[0].split("\n\n")):
        if paragraph.startswith(("\b", " ")):
            yield f"```\n{textwrap.dedent(paragraph.removeprefix(chr(8))).strip()}\n```"
        else:
            yield _wrapped(_markdown(paragraph))


def _record(option: click.Option, context: click.Context) -> tuple[str, str]:
    """An option's names and description, also if `--help` hides it."""
    shown = copy(option)
    shown.hidden = False
    record = shown.get_help_record(context)
    assert record is not None, "only hidden options lack a record"
    return record


def _row(names: str, description: str) -> str:
    # Renderers disagree about `|` in a table's code spans, so choices are separated by commas.
    names = re.sub(r"\[([^\]]*\|[^\]]*)\]", r"{\1}", names).replace("|", ",")
    return f"| `{names}` | {_markdown(description).replace('|', '&#124;')} |"


def _option_tables(command: click.Command, context: click.Context) -> Iterator[str]:
    usual = [_record(option, context) for option in _options(bflnode.commands["status"].params)]
    groups = command.groups if isinstance(command, GroupedCommand) else {}
    grouped = [option for group in groups.values() for option in group]
    own = [option for option in _options(command.params) if option not in grouped]
    common = [option for option in own if option.opts[0] in COMMON_OPTIONS and _record(option, context) in usual]
    for heading, options in {"option": [option for option in own if option not in common], **groups}.items():
        if rows := [_row(*_record(option, context)) for option in _options(options)]:
            yield "\n".join([f"| {heading} | description |", "|---|---|", *rows])
    for option in command.params:
        if isinstance(option, RenamedOption):
            for flags in (option.opts, option.secondary_opts):
                yield from (f"`{flag}` is another spelling of `{flags[-1]}`." for flag in flags[:-1])
    if common:
        yield f"[Common options](#common-options): {', '.join(sorted(f'`{option.opts[0]}`' for option in common))}."


def _options(parameters: list[click.Parameter]) -> list[click.Option]:
    return [parameter for parameter in parameters if isinstance(parameter, click.Option)]


def _tree(command: click.Command, parent: click.Context) -> Iterator[click.Context]:
    context = click.Context(command, parent, command.name)
    yield context
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _tree(command.commands[name], context)


def _summaries(commands: list[click.Command], path: str) -> str:
    rows = [
        f"| [`{command.name}`](#{path.replace(' ', '-')}-{command.name}) "
        f"| {_markdown(command.get_short_help_str(sys.maxsize))} |"
        for command in commands
    ]
    return "\n".join(["| command | purpose |", "|---|---|", *rows])


def _command(context: click.Context) -> Iterator[str]:
    command, path = context.command, context.command_path
    yield f"{'###' if path.count(' ') == 1 else '####'} `{path}`"
    yield f"```\nUsage: {path} {' '.join(command.collect_usage_pieces(context))}\n```"
    yield from _paragraphs(command.help or "")
    yield from _option_tables(command, context)
    if isinstance(command, click.Group):
        yield _summaries([command.commands[name] for name in command.list_commands(context)], path)
    else:
        yield from _paragraphs(command.epilog or "")


def _reference(commands: list[click.Command], root: click.Context) -> Iterator[str]:
    yield _summaries(commands, root.command_path)
    for command in commands:
        for context in _tree(command, root):
            yield from _command(context)


def _index(commands: list[click.Command], root: click.Context) -> Iterator[str]:
    rows = [
        f'| <a id="{context.command_path.replace(" ", "-")}"></a>`{context.command_path.partition(" ")[2]}` '
        f"| {_markdown(context.command.get_short_help_str(sys.maxsize))} |"
        for command in commands
        for context in _tree(command, root)
    ]
    yield "\n".join(["| command | purpose |", "|---|---|", *rows])


def _page(section: Callable[[list[click.Command], click.Context], Iterator[str]]) -> str:
    introduction, marker, _ = PAGE.read_text(encoding="utf-8").partition(MARKER)
    assert marker, f"{PAGE} has lost its marker"
    root = click.Context(bflnode, info_name="bflnode")
    blocks = [introduction + MARKER]
    aliases = (f"| `{typed.replace(', ', '`, `')}` | `{words}` |" for typed, words in bflnode.alias_rows)
    blocks += ["## Aliases", "\n".join(["| typed | runs |", "|---|---|", *aliases])]
    for heading, commands in bflnode.sections:
        blocks += [f"## {heading}", *section(list(commands), root)]
    return "\n\n".join(blocks) + "\n"


def index_page() -> str:
    """The page in the repository, with one line per command."""
    return _page(_index)


def full_page() -> str:
    """The page on the site, with every command's help text and options."""
    return _page(_reference)


if __name__ == "__main__":
    PAGE.write_text(index_page(), encoding="utf-8")
