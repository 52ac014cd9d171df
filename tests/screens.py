"""Commands as a terminal of 80 columns by 24 lines shows them."""

import io
import os
import re
from contextlib import redirect_stderr, redirect_stdout
from unittest.mock import patch

import pytest
from rich.cells import cell_len

from bflnode.node.cli.root import bflnode

COLUMNS, LINES = 80, 24


class _Terminal(io.StringIO):
    def isatty(self):
        return True


def on_terminal(*arguments):
    """Run a command that succeeds in this process; returns both of its streams as the terminal shows them."""
    terminal = _Terminal()
    with (
        patch.dict(os.environ, COLUMNS=str(COLUMNS), LINES=str(LINES)),
        redirect_stdout(terminal),
        redirect_stderr(terminal),
        pytest.raises(SystemExit) as ended,
    ):
        bflnode.main([str(argument) for argument in arguments], "bflnode")
    assert ended.value.code == 0, terminal.getvalue()
    return terminal.getvalue()


def assert_fits(text, *, columns=COLUMNS, lines=LINES):
    """Assert that a text fits the screen, and that neither the terminal nor an ellipsis cuts a word."""
    shown = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", text).splitlines()
    too_wide = [line for line in shown if cell_len(line) > columns]
    assert not too_wide, f"wider than {columns} columns: {too_wide}\n{text}"
    assert not re.search(r"\w…", text), f"a word is cut:\n{text}"
    assert len(shown) <= lines, f"{len(shown)} lines instead of at most {lines}:\n{text}"


def one_screen(*arguments):
    """Run a command in the terminal, assert that its output fits, and return the output."""
    text = on_terminal(*arguments)
    assert_fits(text)
    return text
