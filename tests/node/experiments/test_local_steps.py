"""All methods of an experiment take the same local steps, and only `[task]` has a task's own."""

from collections import defaultdict
from math import ceil

import pytest

from bflnode.fl.train import fitting

from .test_own_rules import column, run
from .test_own_rules import make as make
from .test_what_ran import report

SMALL = {"rounds": 1, "clients": 2, "alphas": [0], "data": {"samples": 140}}
"""Each client has two batches."""

METHODS = ["prior-rows", "paa", "fedavg", "fedprox", "fedproto", "local", "mine"]

OWN_TRAINING = """class Mine(Method):
    name = "mine"
    def train(self, local):
        model = local.classifier()
        losses = learn(model, local.shard.train, local.config)
        return Update(sent=get_tensors(model), kept={}, model=model, loss=losses[-1])
"""


def trained_steps(folder, monkeypatch):
    """The optimiser steps of each method's trainings, in the order of the methods."""
    steps, initialise = defaultdict(set), fitting.Fit.__init__

    def noted(fit, module, data, config, *others, **named):
        method = sum(folder.run(plan).path.exists() for plan in folder.plans)
        steps[method].add(config.epochs * ceil(len(data) / config.batch_size))
        initialise(fit, module, data, config, *others, **named)

    monkeypatch.setattr(fitting.Fit, "__init__", noted)
    run(folder)
    return [max(found) for found in steps.values()]


def reported_steps(folder):
    table = report(folder)[0].split("## ")[1].splitlines()
    return [line.removesuffix(" |").rpartition("| ")[2] for line in table if line.startswith("| ")][1:]


@pytest.mark.parametrize(
    ("training", "task_steps", "steps"),
    [pytest.param({}, 20, 100, marks=pytest.mark.slow), ({"epochs": 5}, 20, 10), ({"epochs": 2}, 4, 4)],
)
def test_all_methods_take_the_given_epochs_or_one_minimum(make, monkeypatch, training, task_steps, steps):
    folder = make(OWN_TRAINING, METHODS, task={}, training=training, **SMALL)
    expected = [task_steps, *[steps] * len(METHODS)]

    assert trained_steps(folder, monkeypatch) == expected
    assert reported_steps(folder) == list(map(str, expected))


@pytest.mark.parametrize(("task", "steps"), [({"rule": "paa"}, 100), ({"rule": "paa", "min_steps": 13}, 14)])
def test_a_task_has_its_minimum_under_any_strategy(make, monkeypatch, task, steps):
    folder = make(None, ["fedavg"], task=task, training={"epochs": 5}, **SMALL)

    assert trained_steps(folder, monkeypatch) == [steps, 10]


def test_pooled_training_processes_as_many_samples_as_all_clients(make, monkeypatch):
    folder = make(None, ["centralised"], training={}, **SMALL)

    assert trained_steps(folder, monkeypatch) == [50 * 3]
    assert reported_steps(folder) == ["150"]


def test_an_entrys_own_minimum_only_adds_steps(make):
    methods = [{"name": "prior-rows", "label": f"steps-{steps}", "min_steps": steps} for steps in (0, 12)]

    folder = run(make(None, [*methods, {"name": "private", "steps": 3}], training={"epochs": 2}, **SMALL))

    assert reported_steps(folder) == ["4", "12", "3"]
    assert len(set(column(folder, "rounds.csv", "loss"))) == 3
