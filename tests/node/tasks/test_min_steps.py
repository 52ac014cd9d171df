"""Small sites take more steps by default, unless the requester has chosen how long they train."""

import pytest
import tomli_w

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.config.home import Home
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run_task import with_task_defaults
from bflnode.node.tasks.assembly import masked_steps_warning, resolve_settings
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.tasks.venues import TESTNET
from tests.node.command_line import run
from tests.node.nodes import by_command, running, small_network


@pytest.mark.parametrize(
    ("given", "steps"),
    [
        ({"training": {"epochs": 5}}, 20),
        ({"training": {"learning_rate": 0.01, "batch_size": 8}}, 20),
        ({"training": {"epochs": 4}}, 0),
        ({"min_steps": 0}, 0),
        ({}, 20),
        ({"local_training": "plain"}, 0),
        ({"training": {"epochs": 1}, "min_steps": 9}, 9),
    ],
)
def test_tasks_and_experiments_have_the_same_default(tmp_path, given, steps):
    settings = parse_settings({"name": "a", "architecture": "mlp/1x8x8/10", "reward": 1, "participants": 4, **given})
    assert resolve_settings(settings, TESTNET).min_steps == steps

    experiment = parse_experiment(tomli_w.dumps({"name": "a", "task": given}).encode(), tmp_path)
    (entry,) = experiment.methods
    assert with_task_defaults(PriorRows(**entry.settings), experiment, entry, is_tabular=False).min_steps == steps


@pytest.mark.parametrize(
    ("flags", "steps"), [((), 20), (("--epochs", 5), 20), (("--epochs", 4), 0), (("--rule", "paa"), 0)]
)
def test_a_flag_with_the_default_value_changes_nothing(tmp_path, flags, steps):
    assert run("testnet", "init", "-o", tmp_path / "net", "-v", 2, *flags).exit_code == 0
    assert Home(tmp_path / "net" / "node0").load_genesis().tasks[0].terms.min_steps == steps


@pytest.mark.parametrize(("samples", "epochs", "shifts"), [(10, 20, False), (129, 7, False), (400, 5, True)])
def test_only_small_sites_add_epochs(samples, epochs, shifts):
    network = architecture("cnn/1x16x16/2")
    config = SiteTraining(image_shifts="auto", min_steps=20).configured(TrainingConfig(), network, samples)
    assert (config.epochs, config.shifts_images) == (epochs, shifts)


@pytest.mark.slow
async def test_a_dry_run_and_task_show_print_the_resolved_settings(tmp_path):
    file = tmp_path / "task.toml"
    file.write_text('name = "a"\narchitecture = "mlp/1x8x8/10"\nreward = 0.1\ntraining.learning_rate = 0.01')
    expected = "epochs 5, batch size 64, learning rate 0.01; "
    expected += "regularised; image shifts auto; local label prior; min_steps 20"
    homes = small_network(tmp_path, validators=1, edition=LATEST_EDITION, epochs=5, learning_rate_micro=10_000).homes
    async with running(homes) as [node]:
        planned = (await by_command(node, "task", "publish", file, "--dry-run")).output
        shown = (await by_command(node, "task", "show", 0, "--full")).output
    assert expected in planned
    assert expected in shown


@pytest.mark.parametrize(
    ("given", "is_warned"),
    [
        ({"secure_aggregation": True}, True),
        ({"secure_aggregation": True, "training": {"epochs": 20}}, False),
        ({"secure_aggregation": True, "epsilon": 2}, False),
        ({"rule": "paa"}, False),
        ({}, False),
    ],
)
def test_a_plan_says_when_masks_cost_a_task_its_minimum_of_steps(given, is_warned):
    settings = parse_settings({"name": "a", "architecture": "mlp/1x8x8/10", "reward": 1, "participants": 4, **given})
    warning = masked_steps_warning(resolve_settings(settings, TESTNET))
    assert ("only 5 optimiser steps per round, instead of at least 20" in warning) == is_warned
