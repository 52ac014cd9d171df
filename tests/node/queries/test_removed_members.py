"""Commands do not count a removed member, and say that it was removed."""

from pathlib import Path

import click
import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.node.commands.training.task_plan import draft_for_chain
from bflnode.node.queries.tasks import expected_sites
from bflnode.node.tasks.task_file import read_order
from tests.consensus.deciding import decision, member, new_actor, removal, replace_key
from tests.consensus.economy.contract_harness import ordered
from tests.consensus.harness import Harness, learned
from tests.node.command_line import read, run
from tests.node.stored_homes import home_of

from .test_tasks import inspector


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_new_task_expects_only_the_present_members(tmp_path: Path, is_replaced: bool) -> None:
    harness = learned(rounds=1, architecture="mlp/1x8x8/2")
    assert (harness.task.status, harness.task.clients) == (TaskStatus.DONE, 4)
    members = [0, 1, 2]
    if is_replaced:
        members.append(replace_key(harness, 3))
    else:
        harness.block(decision(harness, removal(harness, 3)))
    file = tmp_path / "task.toml"
    file.write_text('name = "next"\narchitecture = "mlp/1x8x8/2"\nreward = 1\nsecure_aggregation = true\n')

    with click.Context(click.Command("publish")):
        order = draft_for_chain(read_order(file), tmp_path, home_of(tmp_path / "own", harness), True, {})
    with inspector(tmp_path, harness) as asked:
        candidates = asked.publishing(harness.task.specification.architecture)["candidates"]

    assert order.body.specification.clients_start == len(members)
    assert {one["account"] for one in candidates} == {account_text(harness.account(actor)) for actor in members}


def test_account_and_validator_commands_name_the_removal(tmp_path: Path) -> None:
    harness = Harness(specifications=())
    harness.block(decision(harness, removal(harness, 3)))
    account, home = account_text(harness.account(3)), home_of(tmp_path, harness).root

    assert "a decision has removed or replaced this key" in run("account", account, "--home", home).stdout
    assert "does not exist yet" in run("account", account_text(bytes(32)), "--home", home).stdout
    assert read("validator", "show", account, "--home", home)["standing"] == "removed"


def test_a_validator_that_let_a_task_pass_is_not_expected_but_a_new_one_is() -> None:
    harness = ordered(clients=(0, 1, 2), rounds=1)
    assert expected_sites(harness.tree, harness.genesis, {}) == len(harness.validators) > 3
    harness.play_round()
    assert expected_sites(harness.tree, harness.genesis, {}) == 3
    harness.block(decision(harness, member(harness, new_actor(harness), 10)))
    assert expected_sites(harness.tree, harness.genesis, {}) == 4
