"""Every option of every command, found by walking the command tree, means what was typed or is refused."""

from collections.abc import Iterator

import click
import pytest

from bflnode.node.cli.root import bflnode
from tests.node.command_line import run


def options(command: click.Command = bflnode, path: str = "") -> Iterator[tuple[str, click.Command, click.Option]]:
    for option in command.params:
        if isinstance(option, click.Option) and path:
            yield f"{path} {option.opts[-1]}", command, option
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from options(subcommand, f"{path} {name}")


def parsed(command: click.Command, option: click.Option, *words: str) -> object:
    """The option's text before its conversion, or None if it is refused by name."""
    try:
        return command.make_parser(click.Context(command)).parse_args(list(words))[0][option.name]
    except click.UsageError as error:
        return None if option.opts[-1] in error.message else error


def test_no_repeated_option_loses_a_value():
    for name, command, option in options():
        if not option.is_flag:
            first, second = ([text] * option.nargs for text in ("a", "b"))
            found = parsed(command, option, option.opts[0], *first, option.opts[-1], *second)
            both = [tuple(first), tuple(second)] if option.nargs > 1 else ["a", "b"]
            assert found == (both if option.multiple else "a,b" if "," in (option.metavar or "") else None), name


def test_contradictory_flags_are_refused():
    for name, command, option in options():
        for opposite in option.secondary_opts:
            assert parsed(command, option, option.opts[0], opposite) is None, name


def test_a_key_takes_one_value():
    for name, command, option in options():
        if "=" in (option.metavar or ""):
            flag = option.opts[-1]
            assert parsed(command, option, flag, "a=1", flag, "a =2") is None, name
            assert parsed(command, option, flag, "a=1", flag, "b=1") == ["a=1", "b=1"], name


def test_repeating_the_same_value_is_harmless():
    for name, command, option in options():
        if not option.multiple:
            words = [option.opts[-1], *["a"] * (0 if option.is_flag else option.nargs)]
            assert parsed(command, option, *words, *words) == parsed(command, option, *words), name


def test_no_numeric_option_reads_a_number_in_part():
    accepted = []
    for name, _, option in options():
        kinds = getattr(option.type, "types", [option.type])
        for kind in (one for one in kinds if isinstance(one, click.types.IntParamType | click.types.FloatParamType)):
            is_count = isinstance(kind, click.types.IntParamType)
            for text in ("true", "1,5", "5GB", "500.000.000", "nan", *("10.000", "0.5") * is_count):
                try:
                    accepted.append((name, kind.convert(text, option, None)))
                except click.BadParameter:
                    continue
    assert accepted == []


@pytest.mark.parametrize(
    ("words", "refusal"),
    [
        ("transfer --to a --to b --amount 1", "--to is repeated with different values: give it once."),
        ("data policy shard --exact --no-exact", "--exact contradicts --no-exact: give only one of them."),
        ("task publish --set epsilon=1 --set epsilon=8", "--set gives 'epsilon' several values: give one."),
    ],
)
def test_a_refusal_is_a_usage_error(words, refusal):
    result = run(*words.split())
    assert (result.exit_code, refusal in result.output) == (2, True)
