"""Whether a node takes part in a task is its owner's choice: by settings, by command, or by what data there are."""

import re
from pathlib import Path

import pytest

from bflnode.consensus.chain.task import Participant
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.node.config.home import Home
from bflnode.node.duties import client as limits
from bflnode.node.privacy.ledger import bound_dataset
from bflnode.node.runtime.node import Node
from tests.node.command_line import complaint
from tests.node.networks import eventually
from tests.node.nodes import by_command, learning_round, running, small_network, until

MANUAL = {"tasks": {"automatic": False}}


def part(node: Node) -> Participant | None:
    """The node's part in the only task."""
    return PARTICIPANTS.get(node.chain.tree, participant_key(all_tasks(node.chain.tree)[0].id, node.key.account))


def lone_home(directory: Path) -> Home:
    """The home of a network's only validator, whose task has far more rounds than any test waits for."""
    (home,) = small_network(directory, validators=1, rounds=1000).homes
    return home


async def test_a_node_takes_part_by_command_where_it_should_not_by_itself(tmp_path: Path) -> None:
    async with running([lone_home(tmp_path)], **MANUAL) as [node]:
        shown = await by_command(node, "task", "show")
        assert "register with `bflnode task register`" in shown.stdout
        assert part(node) is None

        result = await by_command(node, "task", "register")

        assert result.exit_code == 0, result.output
        found = part(node)
        assert found is not None
        assert found.samples > 0
        assert "already takes part in task digits" in complaint(await by_command(node, "task", "register"), 1)


async def test_who_leaves_a_task_is_not_back_a_block_later(tmp_path: Path) -> None:
    def is_back() -> bool:
        found = part(node)
        return found is not None and not found.is_leaving

    async with running([lone_home(tmp_path)]) as [node]:
        await until(node, is_back)
        left = await by_command(node, "task", "leave")
        assert left.exit_code == 0, left.output
        await until(node, lambda: learning_round(node) is None)
        assert not is_back()
        assert "Register" not in node.duty_runner.activity
        assert "does not take part" in complaint(await by_command(node, "task", "leave"), 1)
        assert (await by_command(node, "task", "register")).exit_code == 0
        assert is_back()


@pytest.mark.slow
async def test_following_the_advice_changes_a_tasks_dataset(tmp_path: Path) -> None:
    home = lone_home(tmp_path)
    async with running([home]) as [node]:
        await until(node, lambda: part(node) is not None)
        assert (await by_command(node, "data", "add", "mine", "digits")).exit_code == 0
        refusal = complaint(await by_command(node, "task", "approve", "0", "--data", "mine"), 1)
        for command in re.findall("`bflnode (.*?)`", refusal):
            result = await by_command(node, *command.split(" --home")[0].split())
            assert result.exit_code == 0, result.output
        assert bound_dataset(home, all_tasks(node.chain.tree)[0].id.hex()) == "mine"


async def test_a_running_node_takes_part_once_it_has_data_that_fit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "NEW_DATA_S", 0.05)
    home = lone_home(tmp_path)
    home.shard.unlink()
    async with running([home]) as [node]:
        task = all_tasks(node.chain.tree)[0].id
        await eventually(lambda: "`bflnode data add`" in node.duty_runner.reason_against(task))
        added = await by_command(node, "data", "add", "mine", "digits")
        assert added.exit_code == 0, added.output
        await until(node, lambda: part(node) is not None)
