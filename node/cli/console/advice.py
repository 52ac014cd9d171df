"""Adds the user's `--home` to advised commands, which would otherwise act on the default home.

Every error is completed. Ordinary output often has commands for other members, so a command calls `with_home` on the
texts that address this node's owner.
"""

import re
import shlex
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import click
from click.core import ParameterSource

from .option_groups import GroupedCommand

_ADVISED = re.compile(r"`bflnode ([^`]+)`")

_FOR_ANOTHER_HOME = frozenset({"init", "join", "found", "health", "keys", "keys admit", "signer init"})
"""Errors advise these commands for a new home, or for another member's."""

_FOR_ANOTHER_MEMBER = _FOR_ANOTHER_HOME | {"status", "decision draft"}
"""`doctor` also advises these commands for another member's node."""


@dataclass(slots=True)
class HomeAdvice:
    """The homes that one command line names; it is the `obj` of click's contexts.

    Attributes:
        root: the command `bflnode`.
        homes: each typed `--home` by its environment variable, which tells a node's home from a signer's.
    """

    root: click.Group
    homes: dict[object, Path] = field(default_factory=dict)

    def completed(self, message: str, skipped: Collection[str] = _FOR_ANOTHER_HOME) -> str:
        """Return the message with `--home` in each advised command that takes it, except the skipped ones."""
        return _ADVISED.sub(lambda advised: self._with_home(advised, skipped), message)

    def _with_home(self, advised: re.Match[str], skipped: Collection[str]) -> str:
        words, path = advised[1].split(), list[str]()
        command: click.Command = self.root
        for word in words:
            if not isinstance(command, click.Group) or word not in command.commands:
                break
            command = command.commands[word]
            path.append(word)
        is_bare = len(path) == len(words) or words[len(path)].startswith("-")
        default = getattr(self.root, "defaults", {}).get(command)
        if isinstance(command, click.Group) and is_bare and default:
            command = command.commands[default]
        options = command.ungrouped if isinstance(command, GroupedCommand) else command.params
        variable = next((option.envvar for option in options if "--home" in option.opts), None)
        if variable not in self.homes or " ".join(path) in skipped or {"--home", "--help"} & set(words):
            return advised[0]
        home = _node_home(self.homes[variable]) if path in (["start"], ["stop"]) else self.homes[variable]
        return f"`bflnode {advised[1]} --home {shlex.quote(str(home))}`"


def _node_home(folder: Path) -> Path:
    """The home that `--home` has meant: `start` and `stop` do not take a testnet's folder for its first node."""
    from bflnode.node.config.home import Home, HomeError
    from bflnode.node.config.testnet_file import node_homes

    with suppress(HomeError, OSError, IndexError):
        return folder if Home(folder).genesis_file.exists() else folder / node_homes(folder)[0].root.name
    return folder


def with_home(text: str, *, is_all_own: bool = False) -> str:
    """Complete the commands in a text that is about to be printed for this node's owner; unchanged with `--json`.

    `is_all_own` also completes the commands that other texts advise for another member, such as `status`.
    """
    context = click.get_current_context(silent=True)
    if context is None or context.params.get("as_json") or (advice := context.find_object(HomeAdvice)) is None:
        return text
    return advice.completed(text, () if is_all_own else _FOR_ANOTHER_MEMBER)


def remember_home(context: click.Context, option: click.Parameter, home: Path) -> None:
    """Record the value of a `--home` option, if the user typed it."""
    advice = context.find_object(HomeAdvice)
    if advice is not None and context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE:
        advice.homes[option.envvar] = home
