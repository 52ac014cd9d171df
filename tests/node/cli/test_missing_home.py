"""A mistyped home is an error wherever no home is made."""

from pathlib import Path

import click
import pytest

from bflnode import client, load_model, studies
from bflnode.consensus.codec.keys import account_text
from bflnode.node.cli.root import bflnode
from tests.consensus.setups import make_keys
from tests.node.command_line import complaint, run

OTHER_HOMES = ("init", "signer")
ACCOUNT = account_text(make_keys(1)[0].account)
ARGUMENTS = {
    "found": "--continue --founders north -o new",
    "recipe check": ".",
    "recipe add": ". --validate",
    "recipe diff": ".",
    "task publish": "--name t --set recipe=. --dry-run",
    "model get": "-o new",
    "chain export": "new",
    "chain upgrade approve": "-o new",
    "decision draft": "--retire-admission --send",
    "transfer": f"--to {ACCOUNT} --amount 1",
    "keys admit": f"{ACCOUNT} --admission-key admission.key --out new",
}


def commands(command: click.Command, path: str = ""):
    if any("--home" in option.opts for option in command.params) and not path.startswith(OTHER_HOMES):
        yield path, command
    for name, child in getattr(command, "commands", {}).items():
        yield from commands(child, f"{path} {name}".strip())


@pytest.mark.slow
def test_every_command_refuses_a_home_that_does_not_exist(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("1").touch()
    accepted = {}
    for path, command in commands(bflnode):
        required = " ".join("1" for one in command.params if one.required and isinstance(one, click.Argument))
        result = run(*path.split(), *ARGUMENTS.get(path, required).split(), "--home", "nroth")
        if not result.exit_code or "nroth" not in result.output or Path("nroth").exists():
            accepted[path] = result.output
    assert accepted == {}
    assert "correct BFLNODE_HOME" in complaint(run("recipe", "check", ".", BFLNODE_HOME="nroth"), 1)


@pytest.mark.parametrize("entry", [client.connect, studies.connect, lambda home: load_model(b"", home=home)])
def test_every_python_entry_point_refuses_it_too(tmp_path, entry):
    with pytest.raises(Exception, match="nroth is not the home of a node"):
        entry(tmp_path / "nroth")
