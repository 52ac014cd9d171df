"""Experiments choose the number of clusters as the chain does, with and without a ledger."""

from itertools import islice

import pytest

from bflnode.consensus.state.task_tables import CLUSTER_HISTORIES
from bflnode.fl.aggregate import paa_prototypes
from bflnode.fl.aggregate.paa_prototypes import choose_probe
from bflnode.fl.simulation.population import make_population
from bflnode.node.experiments import classifier_run
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.pool import InProcessPool
from bflnode.node.experiments.run import make_configured_method, population_options, read_data

from .test_run import folder as folder
from .test_run import rows, run

FILE = 'name = "groups"\nclients = 6\nrounds = 4\nalphas = [0]\narchitecture = "mlp"\ndata = { samples = 600 }\n'
SHIFT = 'shift = { name = "rotation", groups = 3 }\n'
METHOD = 'methods = [{ name = "prior-rows" }]\n'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "first", "last"),
    [
        ("task = {}", 1, 1),
        (f"{SHIFT}task = {{}}", 1, 3),
        (f"{SHIFT}{METHOD}", 1, 3),
        (f'{SHIFT}{METHOD}chain = {{ use = "never" }}', 1, 3),
        ("task = { clusters = 2 }", 1, 2),
        ("task = { clusters = 2, shared = 0.3 }", 2, 2),
        ('methods = [{ name = "prior-rows", clusters = 2 }]', 1, 2),
    ],
)
def test_the_number_of_clusters_in_the_first_round_and_after_a_resume(folder, text, first, last):
    made = folder(f"{FILE}training.epochs = 10\n{text}" if "methods" in text else FILE + text)
    (plan,) = made.plans
    population = make_population(read_data(made), population_options(made.experiment, plan.alpha, plan.seed))
    interrupted = Run(made, plan, make_configured_method(plan.entry), population, InProcessPool(population))
    list(islice(interrupted.rounds(), 3))
    interrupted.save()
    run(made)
    labels = [row["cluster"] for row in rows(made, "clients.csv")]
    assert (len(set(labels[:6])), len(set(labels[-6:]))) == (first, last)


@pytest.mark.slow
def test_clients_that_are_not_sampled_stay_in_the_history_of_a_ledger(folder):
    made = folder(FILE + "sample = 4\ntask = {}")
    (plan,) = made.plans
    population = make_population(read_data(made), population_options(made.experiment, plan.alpha, plan.seed))
    sampled = Run(made, plan, make_configured_method(plan.entry), population, InProcessPool(population))
    next(sampled.rounds())
    ((_, history),) = CLUSTER_HISTORIES.scan(sampled.chain.tree)
    assert sampled._clients(1) != sampled._clients(2)
    assert tuple(sampled.chain.number_of(site.account) for site in history.sites) == sampled._clients(1)


@pytest.mark.slow
def test_returning_clients_get_the_same_models_with_and_without_the_ledger(folder, monkeypatch):
    for module in (classifier_run, paa_prototypes):  # a ledger would draw other probes
        monkeypatch.setattr(module, "choose_probe", lambda _, labels, psi: choose_probe(bytes(32), labels, psi))
    text = FILE.replace("clients = 6\nrounds = 4", "clients = 9\nsample = 3\nrounds = 7") + SHIFT
    text += 'training = { epochs = 1 }\n[[methods]]\nname = "paa"\nclusters = 2\nsimilarity = "updates"\n'
    text += '[[methods]]\nname = "prior-rows"\nclusters = 2\nshared = 0.3\nsimilarity = "prototypes"\n'
    variants = {"on": text, "without": f'{text}[chain]\nuse = "never"\n'}
    losses = {}
    for name, content in variants.items():
        run(made := folder(content, name))
        found = rows(made, "clients.csv")
        losses[name] = [[row["loss"] for row in found if row["method"] == one] for one in ("paa", "prior-rows")]
    assert losses["on"] == losses["without"]
