"""Pending tasks show where a scored model comes from, and include those that no dataset fits."""

import json

import pytest
from safetensors import safe_open
from safetensors.numpy import load_file, save_file

from bflnode.node.owner.model_origins import UNKNOWN_ORIGIN
from tests.node.nodes import by_command, running, until_done
from tests.node.privacy.sites import SCHEMA, founded

TASKS = {
    "trained": 'evaluate = "first"',
    "crafted": 'evaluate = "model.safetensors"',
    "unfit": SCHEMA.replace("pulse", "height"),
}


@pytest.mark.slow
async def test_pending_tasks_tell_a_result_from_changed_weights_and_name_a_missing_import(tmp_path):
    [home] = founded(tmp_path, settings="rounds = 1", join=("--yes", "--approval", "manual"))
    async with running([home], training={"control": False}) as [node]:

        async def ask(*words):
            result = await by_command(node, *words)
            assert result.exit_code == 0, result.output
            return result.stdout

        await until_done([node])
        await ask("model", "get", "--task", "0", "--described", "-o", path := tmp_path / "model.safetensors")
        with safe_open(path, "np") as file:
            metadata = file.metadata()
        save_file({name: 1000 * values for name, values in load_file(path).items()}, path, metadata)
        for name, text in TASKS.items():
            (tmp_path / "task.toml").write_text(f'name = "{name}"\nreward = 0.001\nparticipants = 3\n{text}')
            await ask("task", "publish", tmp_path / "task.toml", "--yes")
        trained, crafted, unfit = json.loads(await ask("task", "pending", "--json"))
    assert trained["query"]["model_origin"].startswith("from task 'first'")
    assert crafted["query"]["model_origin"] == UNKNOWN_ORIGIN
    assert "bflnode data add" in unfit["obstacle"]
