"""A reviewer sees the code that Python reads."""

import ast

import pytest

from bflnode.fl.recipes.difference import recipe_changes, visible
from bflnode.fl.recipes.source_text import review_warnings, source_lines, source_text

HIDDEN = b"# a remark \\u000aVALUE = 2\n"
DECLARATION = b"# coding: raw_unicode_escape"


@pytest.mark.parametrize(
    ("content", "is_run", "is_warned"),
    [
        (DECLARATION + b"\n" + HIDDEN, True, True),
        (b"#!/bin/python\r\n" + DECLARATION + b"\r\n" + HIDDEN, True, True),
        (b"\r" + DECLARATION + b"\r" + HIDDEN, True, True),
        (b"\f" + DECLARATION + b" \xff\n" + HIDDEN, True, True),
        (b"# vim: fileencoding=utf-7\n# a remark +AAo-VALUE = 2\n", True, True),
        (b"# coding: unicode_escape\n# a remark \\\nVALUE = 2\n", False, True),
        (b"#\r#\r" + DECLARATION + b"\n" + HIDDEN, False, False),
        (b"pass\n" + DECLARATION + b"\n" + HIDDEN, False, False),
        (b"# coding: latin-1\r\nVALUE = 2\r\n", True, False),
        (b"\xef\xbb\xbf# coding: utf-8\nVALUE = 2", True, False),
        (b"# a remark\rVALUE = 2\n", True, False),
        ("# a remark\f\v\x1c\x85\u2028VALUE = 2\n".encode(), False, False),
    ],
)
def test_a_statement_has_a_line_of_its_own_exactly_if_python_runs_it(content, is_run, is_warned):
    run = [statement.lineno for statement in ast.parse(content).body if isinstance(statement, ast.Assign)]
    lines = source_lines(source_text("recipe.py", content))

    assert [number for number, line in enumerate(lines, 1) if line.startswith("VALUE")] == run
    assert (bool(run), bool(review_warnings("recipe.py", content))) == (is_run, is_warned)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("pyproject.toml", DECLARATION + b"\n" + HIDDEN),
        ("script.py", DECLARATION + b" \\u\n" + HIDDEN),  # an import fails, but a script's first line is not decoded
        ("recipe.py", b"# coding: hex\n"),
    ],
)
def test_a_declaration_that_no_import_follows_changes_nothing_but_is_named(name, content):
    [warning] = review_warnings(name, content)
    assert (source_text(name, content), warning.endswith("shown as UTF-8")) == (content.decode(), True)


def test_ignored_indentation_reordered_text_and_blank_letters_are_shown():
    code = "\fif False:\n    pass\n    \fsteal()\nx = '\u05d0' * 100\n"
    assert review_warnings("recipe.py", code.encode()) == [
        "has a form feed in line 3, and Python ignores the indentation before it",
        "has right-to-left letters in line 4, which a screen may show in another order",
    ]
    assert visible("é\u3164\ufe0f\u2066\t") == "é<U+3164><U+FE0F><U+2066>\t"


def test_a_difference_shows_the_code_that_a_new_declaration_uncovers(tmp_path):
    for name, content in (("old", b"#\n" + HIDDEN), ("new", DECLARATION + b"\n" + HIDDEN)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "recipe.py").write_bytes(content)
    [change] = recipe_changes(tmp_path / "old", tmp_path / "new")
    assert (change.lines[-1], "raw_unicode_escape" in change.warnings[0]) == ("+VALUE = 2", True)
