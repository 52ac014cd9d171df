"""Messages on a terminal break between words."""

import io
import sys

import click

from bflnode.node.cli.console.terminal import filtered_output


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_standard_error_wraps_prose_and_keeps_commands_whole(monkeypatch):
    monkeypatch.setenv("COLUMNS", "20")
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with filtered_output():
        click.echo("the node has stopped: run `bflnode start --join testnet`\nnext: bflnode testnet down", err=True)
    expected = ["the node has", "stopped: run", "`bflnode start --join testnet`", "next: bflnode testnet down"]
    assert terminal.getvalue().splitlines() == expected


def test_standard_output_wraps_hints_and_leaves_data_whole(monkeypatch):
    monkeypatch.setenv("COLUMNS", "20")
    monkeypatch.setattr(sys, "stdout", terminal := Terminal())
    data = ['{"advice": "it has stopped: run `bflnode start`"}', 'Educ = { levels = ["high school", "college"] }']
    with filtered_output():
        for line in ("get the whole result with `bflnode task`", "The supply grows by 400 tokens.", *data):
            click.echo(line)
    hints = ["get the whole result", "with `bflnode task`", "The supply grows by", "400 tokens."]
    assert terminal.getvalue().splitlines() == hints + data
