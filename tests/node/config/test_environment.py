"""Unknown environment variables are reported, and known ones are not."""

import re
from pathlib import Path

import pytest

from bflnode.node.config.environment import unknown_variables
from tests.node.command_line import run
from tests.node.privacy.sites import founded

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("BFLNODE_TRAINING_EPSILON", "TRAINING__EPSILON"),
        ("BFLNODE_TRANING__EPSILON", "TRAINING__EPSILON"),
        ("bflnode_home", "HOME"),
        ("BFLNODE_XYZ", "SECTION__KEY"),
    ],
)
def test_unknown_variable_is_named_without_its_value(monkeypatch, variable, meant):
    monkeypatch.setenv(variable, "hidden")
    [(text, advice)] = unknown_variables()
    assert text == f"the environment variable '{variable}' is unknown and has no effect"
    assert advice.endswith(f"BFLNODE_{meant}")


def test_every_variable_in_the_source_is_known(monkeypatch):
    source = "".join(file.read_text() for folder in ("fl", "node", "storage") for file in (ROOT / folder).rglob("*.py"))
    for variable in {*re.findall(r"\bBFLNODE_\w+", source), "bflnode_log_level", "BFLNODE_P2P"}:
        monkeypatch.setenv(variable, "1")
    assert list(unknown_variables()) == []


@pytest.mark.slow
def test_start_doctor_and_the_log_warn(tmp_path, monkeypatch):
    [home] = founded(tmp_path, settings="rounds = 1")
    monkeypatch.setenv("BFLNODE_TRAINING__ENABLED", "false")
    monkeypatch.setenv("BFLNODE_TRAINING_EPSILON", "1")
    monkeypatch.setenv("BFLNODE_XYZ", "1")  # a later warning must not hide it
    try:
        texts = [run(*command, "--home", home.root).output for command in (["start", "--background"], ["doctor"])]
    finally:
        run("stop", "--home", home.root)
    assert [text.count("BFLNODE_TRAINING_EPSILON") for text in (*texts, home.log_file.read_text())] == [1, 1, 1]
