"""Approving a task for which no dataset fits names the command that imports one."""

from pathlib import Path

import pytest

from bflnode.node.ingest.datasets import summary
from tests.consensus.economy.contract_harness import accept, network, publish
from tests.node.command_line import complaint, run
from tests.node.nodes import small_network
from tests.node.stored_homes import home_of


@pytest.mark.parametrize("options", [(), ("--data", "shard")])
def test_a_dataset_of_another_shape_is_refused_with_the_import_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    harness = network()
    task = publish(harness, architecture="mlp/1x1x7/2")
    accept(harness)
    home, shard = home_of(tmp_path / "own", harness), small_network(tmp_path / "other").homes[0].shard
    monkeypatch.setenv("BFLNODE_TRAINING__ENABLED", "true")
    home.shard.parent.mkdir(exist_ok=True)
    home.shard.write_bytes(shard.read_bytes())

    message = complaint(run("task", "approve", "order", *options, "--home", home.root), 1)

    assert f"has inputs of {summary(shard).input_shape}" in message
    assert message.strip().endswith(f"`bflnode data add NAME SOURCE --task {task.hex()[:12]} --home {home.root}`")
