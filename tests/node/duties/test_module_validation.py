"""Validators and audits of a task whose model is a user's module, on running nodes."""

import json

import pytest

from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.fl.recipes import own_model
from bflnode.node.ingest.recipes import RecipeStore
from tests.fl.recipes.modules import module_recipe
from tests.node.nodes import by_command, running, settled_rounds, small_network, until_done

TASK = """
name = "own"
recipe = "own"
reward = 0.1
rounds = 1
participants = 2
rule = "paa"
clusters = 1
pay = "shapley"
probe = "{samples}"
validation = "{samples}"
"""


async def audit(node):
    return json.loads((await by_command(node, "chain", "verify", "--reexecute", "--json")).stdout)


@pytest.mark.slow
async def test_prototypes_and_losses_are_recomputed_exactly_where_the_code_is_approved(tmp_path, monkeypatch):
    homes, folder = small_network(tmp_path, validators=4, alpha=0).homes, module_recipe(tmp_path / "own")
    for home, datasets in zip(homes, (["shard"], ["shard"], []), strict=False):
        RecipeStore(home).add(folder, datasets, validates=True)
    (tmp_path / "task.toml").write_text(TASK.format(samples=homes[0].test_set))
    async with running(homes) as nodes:
        first, without_code = nodes[0], nodes[3]
        await until_done(nodes)
        published = await by_command(first, "task", "publish", tmp_path / "task.toml", "--yes")
        assert published.exit_code == 0, published.output
        await until_done(nodes, 300)
        task, (settled,) = all_tasks(first.chain.tree)[1], settled_rounds(first, 1)
        assert settled.aggregation.aggregator != without_code.key.account
        assert all(SHAPLEY_VALUES.get(first.chain.tree, task.id + node.key.account).amount for node in nodes[:2])

        complete = (await audit(first))["reexecution"][1]
        assert (complete["reexecuted"], complete["not_recomputed"]) == (1, [])
        assert complete["recomputed"] == complete["losses"] > 0
        partial = " ".join((await by_command(without_code, "chain", "verify", "--reexecute")).output.split())
        for words in ("0 of 1 learning rounds", "its prototypes", "its losses", "--validate", "the chain is valid"):
            assert words in partial

        monkeypatch.setattr(own_model, "prototype", lambda _, tensors, *__: tensors["1.bias"] * 0)
        assert (await audit(first))["fault"]["check"] == "matrix"
