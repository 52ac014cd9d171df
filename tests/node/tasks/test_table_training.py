"""A table's linear model without noise gets a higher learning rate and more steps, and is fine-tuned at each site."""

import pytest
import tomli_w

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run_task import with_table_defaults
from bflnode.node.task_profile import site_training, task_profile
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import nest, parse_settings
from tests.node.tasks.test_sums import folder as folder
from tests.node.tasks.test_sums import initialised, table

DEFAULTS = [
    ({}, 0.01, 20),
    ({"training.learning_rate": 0.001}, 0.001, 20),
    ({"training.epochs": 5}, 0.01, 20),
    ({"training.epochs": 2}, 0.01, 0),
    ({"min_steps": 0}, 0.01, 0),
    ({"rule": "paa", "similarity": "updates"}, 0.01, 20),
    ({"architecture": "mlp"}, 0.001, 0),
]


def published(folder, settings, edition=LATEST_EDITION):
    body = build_draft(parse_settings(table({"epsilon": 0, **settings})), folder).body
    return body.specification, terms_in_force(body.terms, rules_of(edition))


@pytest.mark.parametrize(
    ("settings", "rate", "steps"),
    [*DEFAULTS, ({"secure_aggregation": True}, 0.01, 20), ({"epsilon": 2, "solver": "gradient"}, 0.3, 0)],
)
def test_a_published_task_has_the_defaults_unless_it_chooses(folder, settings, rate, steps):
    specification, terms = published(folder, settings)

    assert (specification.learning_rate_micro / 1e6, site_training(specification, terms).min_steps) == (rate, steps)


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "rate_micro"), [("", 10_000), ("--learning-rate 0.001", 1_000)])
def test_a_founding_task_has_the_defaults_and_no_exact_sums(folder, flags, rate_micro):
    _, task = initialised(folder, f"--sites SITES --outcome ill --epsilon 0 {flags}")

    assert (task.specification.learning_rate_micro, task.terms.min_steps, task.terms.sums) == (rate_micro, 20, None)


def experiment_of(folder, document):
    return with_table_defaults(parse_experiment(tomli_w.dumps({"name": "a", **document}).encode(), folder))


@pytest.mark.parametrize(("settings", "rate"), [case[:2] for case in DEFAULTS])
def test_an_experiments_task_has_the_same_learning_rate(tmp_path, settings, rate):
    experiment = experiment_of(tmp_path, {"task": nest(settings)})

    assert (experiment.training.learning_rate, experiment.task_settings.training.learning_rate) == (rate, rate)


@pytest.mark.parametrize(
    ("settings", "before", "now"),
    [
        ({}, "label-prior", "newton-steps"),
        ({"secure_aggregation": True}, "none", "newton-steps"),
        ({"epsilon": 2, "solver": "gradient"}, "fine-tuning", "newton-steps"),
        ({"local_training": "regularised"}, "label-prior", "label-prior"),
        ({"architecture": "mlp"}, "label-prior", "label-prior"),
    ],
)
def test_from_edition_8_every_solvers_linear_model_is_fine_tuned(folder, settings, before, now):
    old, new = (task_profile(*published(folder, settings, edition)) for edition in (7, 8))

    assert (old.personalisation, new.personalisation) == (before, now)
    assert old.trains_with_prior == new.trains_with_prior == new.omits_class_rates == (before == "label-prior")
    assert (old.boosts_small_sites, new.boosts_small_sites) == (False, True)
