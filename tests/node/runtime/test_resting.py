"""A node ends its workers between tasks."""

from pathlib import Path

import pytest
import trio

from bflnode.node.runtime import resting
from tests.node.duties.test_label_check import BUILT_IN, succeed
from tests.node.networks import eventually
from tests.node.nodes import running, small_network, until_done


@pytest.mark.slow
async def test_a_node_ends_all_workers_after_a_task_and_warms_one_up_for_the_next(tmp_path, monkeypatch):
    monkeypatch.setattr(resting, "REST_S", 0.3)
    (tmp_path / "task.toml").write_text(f'name = "colours"\nreward = 0.1\nparticipants = 2\n{BUILT_IN}')
    async with running(small_network(tmp_path, validators=1, control=True).homes) as [node]:

        def workers():
            return {trainer.status().process_id for trainer in (node.workers, node._background)} - {None}

        await until_done([node])
        await eventually(node.pending.is_empty)
        await eventually(lambda: not workers())
        assert list(node.home.own_models.glob("*.local"))

        await succeed(node, "task", "publish", tmp_path / "task.toml", "--yes")
        await eventually(lambda: workers() and node.workers.status().job is None)
        warm = node.workers.status().process_id
        await trio.sleep(2 * resting.REST_S)
        assert Path(f"/proc/{warm}").exists(), "the open task keeps it"
