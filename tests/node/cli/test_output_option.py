"""The option that names a file or folder to write is spelt the same in every command."""

from collections.abc import Iterator

import click

from bflnode.node.cli.root import bflnode


def output_options(command: click.Command = bflnode, path: str = "") -> Iterator[tuple[str, set[str]]]:
    for parameter in command.params:
        if {"-o", "--out", "--output"} & set(parameter.opts):
            yield path.strip(), set(parameter.opts)
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            yield from output_options(subcommand, f"{path} {name}")


def test_every_output_option_has_the_short_and_the_long_spelling() -> None:
    found = list(output_options())

    assert len(found) >= 17
    assert [path for path, spellings in found if not {"-o", "--output"} <= spellings] == []


def test_commands_released_with_out_keep_it() -> None:
    kept = {path for path, spellings in output_options() if "--out" in spellings}

    assert kept == {"keys admit", "decision draft", "decision approve", "chain upgrade approve"}
