"""The names by which commands print tasks."""

from types import SimpleNamespace

import pytest

from bflnode.node.cli.console.members import task_labels


@pytest.mark.parametrize(
    ("status", "is_cancelled", "expected"),
    [("done", False, False), ("cancelled", False, True), ("valuing", True, True), ("valuing", False, False)],
)
def test_a_label_says_that_its_task_was_cancelled_also_while_it_is_valued(status, is_cancelled, expected):
    task = {"id": "ab" * 32, "number": 3, "name": "risk", "status": status, "is_cancelled": is_cancelled}

    label = task_labels(SimpleNamespace(tasks=lambda: [task]))[task["id"]]

    assert (label.startswith("3 (risk)"), label.endswith(", cancelled")) == (True, expected)
