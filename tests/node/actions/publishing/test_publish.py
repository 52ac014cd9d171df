"""Drafting, reviewing and publishing without a command line."""

import pytest

from bflnode.node.actions.errors import NodeStoppedError
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.actions.publishing.publish import cancel_task, require_publishable
from bflnode.node.actions.publishing.quote import plan_text
from bflnode.node.actions.publishing.review import review_draft
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import open_reader
from tests.node.command_line import complaint, run
from tests.node.tasks.task_files import read_order

TASK = """
name = "digits"
architecture = "mlp/1x8x8/10"
rounds = 1
reward = 1000000
epsilon = 2
"""


def test_a_review_names_its_obstacle_and_only_the_front_end_prints_it(tmp_path, capfd):
    assert run("testnet", "init", "-v", 1, "--samples", 200, "-o", tmp_path / "net").exit_code == 0
    home, file = Home(tmp_path / "net" / "node0"), tmp_path / "task.toml"
    file.write_text(TASK)
    capfd.readouterr()

    draft = draft_task(home, read_order(file), tmp_path)
    with open_reader(home) as reader:
        plan = review_draft(reader, home, draft)
        with pytest.raises(NodeStoppedError):
            require_publishable(reader, home, draft, plan)
        with pytest.raises(NodeStoppedError):
            cancel_task(reader, home, "0")

    assert capfd.readouterr() == ("", "")
    assert plan["obstacle"].startswith("insufficient-funds")
    shown = run("task", "publish", file, "--dry-run", "--home", home.root).stdout.splitlines()
    own = ("own budget", "pacing")  # the command adds this site's dataset
    assert [line for line in shown if not line.startswith(own)] == [
        line for line in plan_text(plan).splitlines() if not line.startswith(own)
    ]
    assert "no node runs" in complaint(run("task", "publish", file, "--yes", "--home", home.root), 3)
