"""Small sites take more steps by default, unless the requester has chosen how long they train."""

from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.task_model import RecipeModel
from bflnode.fl.tensors.weights import DType, TensorSpec
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.config.home import Home, HomeError
from bflnode.node.task_profile import site_training
from bflnode.node.tasks.min_steps import model_min_steps
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from tests.node.command_line import run
from tests.node.nodes import by_command, running, small_network
from tests.node.tasks.test_modules import CLASSIFIER, LOOP, OWN_LOSS

PAA = {"rule": "paa", "similarity": "updates"}


def steps_at_sites(given):
    settings = parse_settings({"name": "a", "architecture": "mlp/1x8x8/10", "reward": 1, "participants": 4, **given})
    body = build_draft(settings, Path()).body
    return site_training(body.specification, terms_in_force(body.terms, rules_of(LATEST_EDITION))).min_steps


@pytest.mark.parametrize(
    ("given", "steps"),
    [
        ({}, 20),
        ({"training": {"epochs": 5, "learning_rate": 0.01, "batch_size": 8}}, 20),
        ({"local_training": "plain"}, 20),
        ({"architecture": "convnet/1x8x8/10"}, 20),
        (PAA, 100),
        ({"secure_aggregation": True, "architecture": "cnn/1x8x8/10"}, 100),
        ({"server_optimiser": "adam"}, 100),
        ({**PAA, "architecture": "convnet/1x8x8/10"}, 0),
        ({**PAA, "training": {"epochs": 4}}, 0),
        ({**PAA, "min_steps": 0}, 0),
        ({**PAA, "training": {"epochs": 1}, "min_steps": 9}, 9),
        ({"epsilon": 2}, 0),
    ],
)
def test_the_minimum_follows_the_strategy_and_the_model(given, steps):
    assert steps_at_sites(given) == steps


def test_private_training_refuses_a_minimum():
    with pytest.raises(HomeError, match="min_steps cannot be used with epsilon"):
        steps_at_sites({"epsilon": 2, "min_steps": 9})


LARGE = (TensorSpec("weight", DType.F32, (3_000_000,)),)


@pytest.mark.parametrize(
    ("description", "steps"),
    [
        ({"module": CLASSIFIER}, (20, 100)),
        ({"module": OWN_LOSS}, (100, 100)),
        ({"loop": ModuleSpec()}, (100, 100)),
        ({"loop": ModuleSpec(), "tensors": LARGE, "statistics": ()}, (0, 0)),
        ({}, (0, 0)),
    ],
    ids=["classifier", "own loss", "own loop", "large", "app"],
)
def test_a_recipe_gets_a_minimum_if_its_model_is_a_small_module(description, steps):
    spec = replace(LOOP, **description)
    model = RecipeModel(spec, spec.table)

    assert tuple(model_min_steps(model, has_prior=has_prior, is_tabular=False) for has_prior in (True, False)) == steps


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("", (5, 20)),
        ("--epochs 5", (5, 20)),
        ("--epochs 4", (4, 0)),
        ("--demo", (5, 20)),
        ("--rule paa", (5, 100)),
        ("--rule paa --probe-mode aggregator", (5, 100)),
        ("--secure-aggregation", (5, 100)),
    ],
)
def test_a_testnet_on_the_digits_has_the_same_rule(tmp_path, flags, expected):
    assert run("testnet", "init", "-o", tmp_path / "net", "-v", 3, *flags.split()).exit_code == 0
    (task,) = Home(tmp_path / "net" / "node0").load_genesis().tasks
    assert (task.specification.epochs, task.terms.min_steps) == expected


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
