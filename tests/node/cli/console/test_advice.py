"""Commands that an error advises keep the user's home."""

from pathlib import Path

import pytest

from bflnode.node.cli.console.advice import HomeAdvice
from bflnode.node.cli.root import bflnode

ADVICE = HomeAdvice(bflnode, {"BFLNODE_HOME": Path("my home")})


def test_home_is_added_to_every_command_that_takes_one() -> None:
    assert ADVICE.completed("run `bflnode encoder fetch minilm`, `bflnode task leave 3` or `bflnode data list`") == (
        "run `bflnode encoder fetch minilm`, `bflnode task leave 3 --home 'my home'` or "
        "`bflnode data list --home 'my home'`"
    )


@pytest.mark.parametrize("command", ["start --home x", "data schema a.csv", "signer start", "keys", "init"])
def test_commands_without_this_home_stay(command: str) -> None:
    assert ADVICE.completed(f"`bflnode {command}`") == f"`bflnode {command}`"


def test_a_group_that_runs_its_default_subcommand_gets_the_home():
    advice = HomeAdvice(bflnode, {"BFLNODE_HOME": Path("net")})

    assert advice.completed("`bflnode model`") == "`bflnode model --home net`"
    assert advice.completed("`bflnode model --task 1`") == "`bflnode model --task 1 --home net`"
