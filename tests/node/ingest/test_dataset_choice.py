"""`data add` says which of two similar datasets tasks will use."""

from tests.node.command_line import read, run
from tests.node.privacy.sites import founded, patients


def test_a_second_dataset_that_tasks_will_not_use_is_pointed_out(tmp_path):
    [home] = founded(tmp_path)
    source = (patients(tmp_path, "later"), "--task", 0, "--home", home.root)
    assert read("data", "add", "shard", *source, "--force", "--confirm", "records")["note"] == ""
    assert "otherwise automatic approval prefers shard" in run("data", "add", "later", *source).stdout
