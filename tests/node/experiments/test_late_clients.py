"""Under `paa`, a client that is first sampled after round 1 starts from the cluster model that fits it.

The label check must spare a minority cluster, or there would be none to choose.
"""

from dataclasses import replace

import pytest

from bflnode.fl.simulation.population import Population
from bflnode.node.experiments.round import Simulation
from tests.fl.recipes.modules import CLASSIFIER, module_recipe

from .test_recipe_run import make as recipe_experiment
from .test_run import folder as folder
from .test_run import rows, run
from .test_task import make as make
from .test_task import play

FILE = """name = "late"
clients = 6
sample = 4
rounds = 2
alphas = [0]
architecture = "mlp"
data = { samples = 900 }
shift = { name = "rotation", groups = 2 }
training = { epochs = 20, learning_rate = 0.01 }
methods = [{ name = "paa", clusters = 2 }]
"""


@pytest.mark.slow
@pytest.mark.parametrize("use", ["auto", "never"], ids=["ledger", "no ledger"])
def test_late_clients_of_both_groups_receive_a_model_that_reads_their_digits(folder, monkeypatch, use):
    monkeypatch.setattr(Simulation, "_clients", lambda _, number: tuple(range(4 if number == 1 else 6)))
    run(made := folder(f'{FILE}chain = {{ use = "{use}" }}\n'))
    late = [float(row["received"]) for row in rows(made, "clients.csv")[-2:]]
    assert min(late) > 0.6


@pytest.mark.slow
@pytest.mark.parametrize(("odd", "included"), [((3, 4), 5), ((4,), 4)], ids=["a cluster", "one client"])
def test_the_label_check_accepts_labels_that_the_clients_cluster_confirms(make, monkeypatch, odd, included):
    shard = Population.shard

    def reversed_labels(self, clients):
        found = shard(self, clients)
        is_odd = len(clients) == 1 and clients[0] in odd
        return replace(found, train=replace(found.train, labels=9 - found.train.labels)) if is_odd else found

    monkeypatch.setattr(Population, "shard", reversed_labels)
    made = make({"rule": "paa", "similarity": "updates"}, data={"kind": "digits"}, clients=5, rounds=3, alphas=[0])
    assert len(play(made, 3).included) == included


@pytest.mark.slow
def test_late_clients_with_their_own_loss_choose_their_groups(tmp_path, monkeypatch):
    monkeypatch.setattr(Simulation, "_clients", lambda _, number: tuple(range(4 if number < 4 else 6)))
    module_recipe(tmp_path / "recipe", f"{CLASSIFIER}loss = nn.CrossEntropyLoss()")
    settings = {"clients": 6, "sample": 4, "rounds": 4, "alphas": [0], "data": {"samples": 900}}
    settings |= {"shift": {"name": "rotation", "groups": 2}, "training": {"learning_rate": 0.03}}
    run(made := recipe_experiment(tmp_path, **settings, methods=[{"name": "prior-rows", "clusters": 2}]))
    assert min(float(row["received"]) for row in rows(made, "clients.csv")[-2:]) > 0.6
