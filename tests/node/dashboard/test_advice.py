"""The steward's pages reword the advice that the source really gives."""

import ast
from pathlib import Path

import pytest

from bflnode.node.dashboard import advice
from bflnode.node.privacy.disclosure.differencing import _ACCEPT


def test_each_reworded_phrase_is_part_of_a_message():
    node = Path(advice.__file__).parents[1]
    files = (*node.glob("privacy/**/*.py"), *node.glob("owner/*.py"), *node.glob("membership/decisions/*.py"))
    parts = (part for file in files for part in ast.walk(ast.parse(file.read_text())))
    texts = "\n".join(str(part.value) for part in parts if isinstance(part, ast.Constant))

    assert [phrase for phrase in advice._PHRASES if phrase not in texts] == []


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        (_ACCEPT, "to accept the risk, approve the next task with consent to overlapping-groups"),
        ("approve the next task with `--exact --allow-differencing`", "approve the next task with the override"),
        ("run `bflnode task approve 1f --allow a --allow b`", "approve the task with consent to a and b"),
    ],
)
def test_options_become_consents(message, shown):
    assert advice.page_advice(message) == shown
