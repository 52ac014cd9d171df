"""A requester on a running node: its task is accepted by who can judge it, and cancelled by nobody else."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.rounds.publication import PUBLISHING_PRICE
from bflnode.consensus.state.tables import ACCOUNTS, all_tasks
from bflnode.node.runtime.node import Node
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import complaint
from tests.node.nodes import by_command, running, small_network, until, until_done

ORDER = 'name = "order"\narchitecture = "mlp/1x9x9/3"\nreward = 0.1\nrounds = 4\nparticipants = 2\n'


def order(node: Node) -> Task:
    return all_tasks(node.chain.tree)[-1]


def balance(node: Node) -> int:
    account = ACCOUNTS.get(node.chain.tree, node.key.account)
    assert account is not None
    return account.balance


@pytest.mark.slow
async def test_a_task_that_nobody_has_data_for_can_be_cancelled_for_its_price(tmp_path: Path) -> None:
    file = tmp_path / "order.toml"
    file.write_text(ORDER)
    async with running(small_network(tmp_path, validators=1).homes) as [node]:
        await until_done([node])
        before = balance(node)
        published = await by_command(node, "task", "publish", file, "--yes", "--json")
        assert published.exit_code == 0, published.output
        assert json.loads(published.stdout)["task"]["status"] == "registration"
        assert balance(node) == before - 400_000 - PUBLISHING_PRICE
        assert "has inputs of (1, 8, 8)" in (await by_command(node, "task", "show", "order")).stdout

        cancelled = await by_command(node, "task", "cancel", "order")

        assert cancelled.exit_code == 0, cancelled.output
        assert order(node).status is TaskStatus.CANCELLED
        assert balance(node) == before - PUBLISHING_PRICE
        assert "task order is over: cancelled" in complaint(await by_command(node, "task", "cancel", "order"), 1)


async def test_a_task_whose_models_are_too_large_for_a_validator_is_not_accepted_by_it(tmp_path: Path) -> None:
    file = tmp_path / "order.toml"
    file.write_text(ORDER)
    homes = small_network(tmp_path, validators=1).homes
    async with running(homes, tasks={"largest_model": 1000}) as [node]:
        await until_done([node])
        published = await by_command(node, "task", "publish", file, "--yes", "--no-wait")
        assert published.exit_code == 0, published.output
        await until(node, lambda: len(all_tasks(node.chain.tree)) == 2)
        assert order(node).status is TaskStatus.PROPOSED
        shown = (await by_command(node, "task", "show", "order")).stdout
        assert "tasks.largest_model is 1000" in shown
        assert re.search("not accepted by +node0", shown)


@pytest.mark.slow
async def test_the_requester_learns_why_an_unapproved_shapley_recipe_task_was_refunded(tmp_path: Path) -> None:
    tiny_recipe(tmp_path / "code")
    np.savez(tmp_path / "held.npz", x=np.ones((4, 64)), y=np.arange(4))
    file = tmp_path / "order.toml"
    file.write_text(
        'name = "order"\nrecipe = "code"\nreward = 0.1\npay = "shapley"\nvalidation = "held.npz"\n'
        "times.registration = 1"
    )
    async with running(small_network(tmp_path, validators=1).homes) as [node]:
        await until_done([node])
        before = balance(node)
        for command in (("publish", file, "--yes"), ("show", "order"), ("result", "order", "--wait")):
            output = (await by_command(node, "task", *command)).output
            assert "too few validators approved the recipe in time" in output
            assert "have accepted" not in output
        assert balance(node) == before - PUBLISHING_PRICE
