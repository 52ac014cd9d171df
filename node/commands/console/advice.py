"""Adds the user's `--home` to the commands that an error advises, which would otherwise act on the default home."""

import re
import shlex
from dataclasses import dataclass, field
from pathlib import Path

import click
from click.core import ParameterSource

_ADVISED = re.compile(r"`bflnode ([^`]+)`")

_FOR_ANOTHER_HOME = frozenset({"init", "join", "found", "health", "keys", "keys admit", "signer init"})
"""Errors advise these commands for a new home, or for another member's."""


@dataclass(slots=True)
class HomeAdvice:
    """The homes that one command line names; it is the `obj` of click's contexts.

    Attributes:
        root: the command `bflnode`.
        homes: each typed `--home` by its environment variable, which tells a node's home from a signer's.
    """

    root: click.Group
    homes: dict[object, Path] = field(default_factory=dict)

    def completed(self, message: str) -> str:
        """Return the message with `--home` in each advised command that takes it."""
        return _ADVISED.sub(self._with_home, message)

    def _with_home(self, advised: re.Match[str]) -> str:
        words, path = advised[1].split(), list[str]()
        command: click.Command = self.root
        for word in words:
            if not isinstance(command, click.Group) or word not in command.commands:
                break
            command = command.commands[word]
            path.append(word)
        variable = next((option.envvar for option in command.params if "--home" in option.opts), None)
        if variable not in self.homes or " ".join(path) in _FOR_ANOTHER_HOME or {"--home", "--help"} & set(words):
            return advised[0]
        return f"`bflnode {advised[1]} --home {shlex.quote(str(self.homes[variable]))}`"


def remember_home(context: click.Context, option: click.Parameter, home: Path) -> None:
    """Record the value of a `--home` option, if the user typed it."""
    advice = context.find_object(HomeAdvice)
    if advice is not None and context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE:
        advice.homes[option.envvar] = home
