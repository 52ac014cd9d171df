"""Foreign text stays text in a command's output and in the log, and passwords stay out of messages."""

import json
import logging
import sys

import click
import pytest
from click.testing import CliRunner

from bflnode.node.api.client import fetch_model
from bflnode.node.api.errors import UnreachableError
from bflnode.node.cli.console.options import CommandError, Root
from bflnode.node.cli.console.output import emit, facts
from bflnode.node.cli.console.terminal import unfiltered
from bflnode.node.logs import set_up_logging
from bflnode.node.testnets.folder import free_ports
from tests.node.command_line import run

NAME = "study\x1b]0;x\x07\x9b\r\u202eé"
SHOWN = "study?]0;x????é"


def output_of(action):
    root = Root()
    root.command("show")(lambda: action())
    return CliRunner().invoke(root, ["show"], color=True).output_bytes.decode()


def fail():
    raise CommandError(NAME.replace("\r", "\b"))


@pytest.mark.parametrize(
    ("action", "expected"),
    [
        (lambda: click.echo(NAME), SHOWN),
        (lambda: click.echo(NAME, err=True), SHOWN),
        (lambda: print(NAME), SHOWN),
        (lambda: facts([(f"{NAME}\nbalance", 1)]), f"{SHOWN}?balance  1"),
        (lambda: emit({"tasks": ["a\nbalance 9"]}, False, lambda one: click.echo(one["tasks"][0])), "a?balance 9"),
        (fail, f"bflnode: {SHOWN}"),
    ],
)
def test_no_output_of_a_command_controls_the_terminal(action, expected):
    assert output_of(action) == f"{expected}\n"


def test_json_and_binary_output_and_own_escape_sequences_are_unchanged():
    assert json.loads(output_of(lambda: emit([f"{NAME}\n"], True, print))) == [f"{NAME}\n"]
    assert output_of(lambda: click.echo(b"\x1b\x00", nl=False)) == "\x1b\x00"
    assert output_of(lambda: click.echo("\x1b[K", file=unfiltered(sys.stderr), nl=False)) == "\x1b[K"


def test_a_name_cannot_forge_a_line_of_the_log(tmp_path, capsys):
    set_up_logging("info", tmp_path / "node.log")
    logging.getLogger("duties").info("task %s began", f"{NAME}\nERROR")
    assert capsys.readouterr().err.endswith(f" duties: task {SHOWN}?ERROR began\n")


@pytest.mark.parametrize("password", ["invented", "in@vented", "invented/x", "invented#x"])
@pytest.mark.parametrize("scheme", ["http", "htp"])
def test_errors_do_not_show_the_password_in_a_url(scheme, password):
    address = f"127.0.0.1:{free_ports(0, 1)[0]}/bflnode/"
    result = run("chain", "head", "--rpc", f"{scheme}://operator:{password}@{address}")
    with pytest.raises(UnreachableError) as raised:
        fetch_model(f"{scheme}://operator:{password}@{address}")
    for message in (result.stderr, str(raised.value)):
        assert (f"{scheme}://{address}" in message, "vented" in message) == (True, False), message
