"""Validators of 0.8.0 cannot compute a validation loss that a recipe calls `eval_loss`. That must not split a chain."""

import json

import pytest

from bflnode.client import connect
from bflnode.node.testnets import processes
from tests.fl.recipes.tiny import tiny_recipe
from tests.fork_server import fork_launcher

from .released import FORMAT_9, has
from .shared_releases import preloaded_release
from .test_frozen_consortium import wait_for_tasks
from .test_old_nodes import split

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(FORMAT_9), reason="needs the repository's history")]

RENAMING = "if (config.state / 'validation.npz').exists(): metrics = {'eval_loss': metrics['loss']}"
"""Only in validation: with that name in its own test, a site of 0.8.0 would refuse to train."""


@pytest.mark.release
@pytest.mark.parametrize(("outdated", "by_rounds"), [(2, False), (3, True)])
def test_shapley_pay_needs_over_a_third_of_validators_updated(outdated, by_rounds, tmp_path, short_path, launch):
    old, theirs, ours = preloaded_release(FORMAT_9), short_path / "old", short_path / "new"
    starting = launch(theirs, old)
    fork_launcher(ours / "run")
    recipe = tiny_recipe(tmp_path / "own", in_evaluate=RENAMING)
    task = ("--recipe", recipe, "--rounds", 1, "--pay", "shapley", "--set", "times.valuation=15")
    old.cli("testnet", "init", "-v", 4, "-o", theirs, "--no-control", *task)
    networks, pay = split(theirs, ours, stay=outdated), []
    homes = [home.root for network in networks for home in network.homes]
    starting.wait()

    try:
        old.cli("testnet", "up", theirs)
        processes.up(networks[1])
        wait_for_tasks(homes, ("0",))
        for home in homes:
            with connect(home) as node:
                values = [node.reward(client=one["account"])["worth"] for one in node.task("0")["participants"]]
            pay.append([(one["by_rounds"], one["amount"]) for one in values])
    finally:
        for network in networks:
            processes.down(network)

    assert any("must report 'loss'" in path.read_text() for path in theirs.glob("*/data/recipes/*/logs/*"))
    assert pay == pay[:1] * 4
    assert {bool(reason) for reason, _ in pay[0]} == {by_rounds}
    assert json.loads(old.cli("chain", "verify", "--json", "--home", homes[0]))["is_valid"]
