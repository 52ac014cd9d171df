"""Writing out a setting at its default gives the same task, at every entry point."""

import shutil

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.fl.train.settings import OPTION_KEYS
from bflnode.node.task_profile import site_training
from bflnode.node.tasks.entry_points import EXPERIMENT, FOUNDING, PUBLISHED, TESTNET
from bflnode.node.tasks.min_steps import MIN_STEPS
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import setting_schemas
from tests.node.tasks.task_files import read_order
from tests.node.tasks.test_entry_points import experiment_run, network_file, partitioned, sites, write
from tests.node.tasks.test_entry_points import folder as folder

RESOLVED = {"local_training": "regularised", "min_steps": MIN_STEPS}
"""The defaults of an image task, which the schema cannot state."""

FIXED = {"seed": 1, "participants": 3, "rounds": 3, "reward": 1}
"""Entry points derive these from their members or data."""


REFUSED = ("colluders", "site_effects", "valued", "split.")
"""These have no effect in a default task, which therefore refuses them. An experiment also refuses deadlines."""


def published(folder, settings):
    return build_draft(read_order(write(folder, settings)), folder).body


def experiment(folder, settings):
    run = experiment_run(folder, settings)
    task = run.chain.task
    terms = terms_in_force(task.terms, rules_of(LATEST_EDITION))
    assert run._method.for_task() == site_training(task.specification, terms), "clients train as nodes would"
    return task


def stored(entry, folder, settings):
    shutil.rmtree(folder / "net", ignore_errors=True)
    task = entry(folder, FIXED | settings)
    return task.specification, terms_in_force(task.terms, rules_of(LATEST_EDITION))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("entry", "venue"),
    [
        (published, PUBLISHED),
        (network_file, FOUNDING),
        (partitioned, TESTNET),
        (sites, FOUNDING),
        (experiment, EXPERIMENT),
    ],
)
def test_a_written_default_gives_the_same_task(folder, entry, venue):
    defaults = {key: schema.get("default") for key, schema in setting_schemas().items()} | venue.defaults | RESOLVED
    refused = (*REFUSED, "times.", "links.") if entry is experiment else REFUSED
    keys = [
        key
        for key in defaults
        if defaults[key] not in (None, "", []) and key not in FIXED and not key.startswith(refused)
    ]
    training = [key for key in keys if key.startswith("training.") or key in OPTION_KEYS]
    alone = training if entry in (partitioned, sites) else keys  # a testnet takes long to create
    expected = stored(entry, folder, {})
    assert expected[1].min_steps == MIN_STEPS
    for written in (*([key] for key in alone), [key for key in keys if key not in training]):
        assert stored(entry, folder, {key: defaults[key] for key in written}) == expected, written


@pytest.mark.parametrize(
    "settings",
    [
        {"local_training": "plain"},
        {"image_shifts": "on", "min_steps": 3},
        {"training.epochs": 2},
        {"probe_mode": "aggregator", "similarity": "prototypes"},
    ],
)
def test_an_experiment_follows_other_values_as_a_node_does(folder, settings):
    assert experiment(folder, settings).terms != experiment(folder, {}).terms
