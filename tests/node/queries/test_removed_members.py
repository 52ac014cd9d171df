"""Commands do not count a removed member, and say that it was removed."""

from pathlib import Path

import click
import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.node.cli.training.task_publish import draft_for_chain
from bflnode.node.queries.tasks import Roster, expected_sites
from tests.consensus.deciding import decision, member, new_actor, removal, replace_key
from tests.consensus.economy.contract_harness import accept, network, ordered, publish
from tests.consensus.harness import Harness, learned
from tests.node.command_line import read, run
from tests.node.stored_homes import home_of
from tests.node.tasks.task_files import read_order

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
        order = draft_for_chain(read_order(file), tmp_path, home_of(tmp_path / "own", harness), {})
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


def waiting_for_four(edition=LATEST_EDITION, registered=(0, 1, 2), **changes):
    harness = network(edition=edition, actors=4)
    harness.registers = False
    publish(harness, actor=0, clients_start=4, **changes)
    accept(harness)
    harness.block(*(harness.register(actor) for actor in registered))
    return harness


def start_of(harness):
    return Roster(harness.tree, harness.genesis, {}).attendance(harness.task)["start"]


@pytest.mark.parametrize(("edition", "status"), [(7, TaskStatus.REGISTRATION), (8, TaskStatus.RUNNING)])
def test_a_waiting_task_starts_when_the_missing_member_is_removed(edition, status):
    harness = waiting_for_four(edition)
    harness.block(decision(harness, removal(harness, 3)))
    assert harness.task.status is status


def test_a_waiting_task_still_waits_for_the_remaining_members_and_for_an_heir():
    harness = waiting_for_four(registered=(0, 1))
    heir = replace_key(harness, 3)
    assert start_of(harness).startswith("The task waits for 2 more sites: 2 of 4 have registered")
    harness.block(decision(harness, removal(harness, heir)))
    assert start_of(harness).startswith("The task waits for 1 more site: 2 of 3 have registered")


def test_a_removal_never_lowers_the_minimum_and_the_task_names_the_next_step():
    harness = waiting_for_four(clients_min=4)
    harness.block(decision(harness, removal(harness, 3)))
    assert start_of(harness) == (
        "The task waits for 1 more site: 3 of 4 have registered (the network has 3 members with a vote). "
        "Unless more sites join, its requester must cancel it and publish it for fewer."
    )
