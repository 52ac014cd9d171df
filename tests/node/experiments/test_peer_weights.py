"""Baselines and example rules against the stored weights of PFLlib and pfl-research, and the key `weighting`."""

from pathlib import Path

import numpy as np
import pytest

from benchmarks import peer_weights as peers
from bflnode.fl.simulation.client_round import read_tensors
from bflnode.node.experiments.file import ExperimentError

from .test_own_rules import MINE, column, run
from .test_own_rules import make as make
from .test_what_ran import global_model, heads, report
from .test_what_ran import recipe as recipe

RULES = (Path(__file__).parents[3] / "examples" / "experiments" / "optimisers" / "rules.py").read_text()


@pytest.mark.parametrize("name", peers.CASES)
def test_a_method_gives_the_weights_of_its_peer(make, recipe, name):
    case = peers.CASES[name]
    model = {"recipe": recipe(peers.BATCH_NORM_RECIPE)} if case.model == "batch-norm" else {"architecture": case.model}
    training = {**case.training, "optimiser": case.optimiser, "device": "cpu"}
    shape = {"rounds": peers.ROUNDS, "clients": peers.CLIENTS, "sample": case.sample, "alphas": [case.alpha]}

    folder = run(make(RULES, [case.entry], data={"samples": peers.SAMPLES}, training=training, **shape, **model))

    files, ours = folder.run(folder.plans[0]), dict(global_model(folder))
    for client, number in files.state().kept.items():
        ours |= {f"{client}/{key}": tensor for key, tensor in read_tensors(files.kept(client, number)).items()}
    with np.load(peers.STORED) as stored:
        theirs = {key.partition(":")[2]: stored[key] for key in stored if key.startswith(f"{name}:")}
    assert len(theirs) >= 4
    largest = max(np.abs(peers.sampled(ours[key]) - values).max() for key, values in theirs.items())
    assert largest < (1e-6 if (case.model, case.optimiser) == ("mlp", "sgd") else 2e-4)
    assert all(tensor.min() > 0 for key, tensor in ours.items() if key.endswith("running_var"))


def test_fedavgm_without_momentum_is_fedavg_by_samples(make):
    folder = run(make(RULES, [{"name": "fedavgm", "momentum": 0}, "fedavg"]))

    first, second = global_model(folder, 0), global_model(folder, 1)
    assert all(np.allclose(first[name], second[name], atol=1e-6) for name in second)


def test_a_rule_that_inherits_fedavgs_aggregation_has_its_weights(make):
    rules = f"""{MINE}
class Wrapped(FedAvg):
    name = "wrapped"
    def aggregate(self, gathered):
        return super().aggregate(gathered)
"""

    folder = run(make(rules, ["fedavg", "mine", "wrapped"], rounds=1))

    assert len({folder.run(plan).state().newcomers for plan in folder.plans}) == 1


def test_scaffold_resumes_and_trains_a_model_with_batch_norm(make, recipe):
    settings = {"recipe": recipe(), "clients": 3, "training": {"optimiser": "sgd", "learning_rate": 0.05, "epochs": 3}}

    whole = run(make(RULES, ["scaffold"], into="whole", **settings))
    resumed = run(run(make(RULES, ["scaffold"], **settings), stop_after=1))

    assert heads(resumed) == heads(whole)
    assert float(column(whole, "rounds.csv", "post")[-1]) > 0.5


@pytest.mark.parametrize("name", ["fedprox", "fedhkd", "fedrod", "apfl", "ifca", "label-clusters", "wang"])
def test_weighting_changes_a_baseline_and_is_reported(make, name):
    settings = {"name": name} | ({"clusters": 2} if name in ("ifca", "label-clusters") else {})
    entries = [settings, *({**settings, "label": one, "weighting": one} for one in ("uniform", "samples"))]

    folder = run(make(None, entries, rounds=1))

    default, uniform, samples = heads(folder)
    assert uniform != samples
    assert default == (uniform if name in ("label-clusters", "wang") else samples)
    assert [list(folder.run(plan).state().usage["weights"]) for plan in folder.plans][1:] == [["equal"], ["samples"]]
    assert "samples" in report(folder)[0]


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ({"name": "fedavg", "weighting": "size"}, 'use "uniform" or "samples"'),
        ({"name": "paa"}, r"set weighting under \[task\]"),
        ({"name": "fedproto"}, "it averages no models"),
        ({"name": "fedavg", "robust": {"name": "median"}}, "median counts clients equally"),
        ({"name": "fedavgm"}, "it has its own aggregate"),
    ],
)
def test_a_weighting_without_effect_is_refused(make, entry, message):
    with pytest.raises(ExperimentError, match=message):
        make(RULES, [{"weighting": "samples", **entry}])


def test_a_rule_keeps_its_own_setting_of_that_name(make):
    entries = [{"name": "mine", "weighting": "samples"}, {"name": "mine", "label": "other", "weighting": "loss"}]

    assert len(set(heads(run(make(f'{MINE}    weighting: str = "loss"', entries, rounds=1))))) == 1
