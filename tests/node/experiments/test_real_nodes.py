"""With equal seeds, an experiment and real nodes reveal the same files and compute the same outputs."""

import numpy as np
import pytest
import tomli_w

from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.state.tables import SETTLED, all_tasks
from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.data.splitting import subkey
from bflnode.fl.recipes.runner.generators import seed_secretly
from bflnode.fl.simulation import client_round
from bflnode.fl.simulation.module_round import ModulePlayer
from bflnode.fl.simulation.population import load_data
from bflnode.node.experiments.chain import VirtualChain
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder
from bflnode.node.tasks import assembly
from bflnode.storage.chain_store import ChainStore
from bflnode.studies import start_testnet
from tests.fork_server import forking

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_recipes")]

ROUNDS = 3

SITES = {"a": (range(4), 12), "b": (range(2, 8), 40), "c": (range(10), 200)}
"""Each site's classes and training samples. The cap on counts, 4 x 40, would be 4 x 12 if `b` did not count."""

MODULE = """
import numpy as np
from torch import nn

def build_model():
    return nn.Sequential(nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Dropout(0.1), nn.Linear(16, 10))

def load_data(path, split):
    with np.load(path) as arrays:
        return arrays[f"x_{split}"].reshape(-1, 64).astype("float32") / 255, arrays[f"y_{split}"]
"""

LOOP = """
import numpy as np

def build_model():
    return {"mean": np.zeros(64, "float32")}

def load_data(path, split):
    with np.load(path) as arrays:
        return arrays[f"x_{split}"].reshape(-1, 64).astype("float32")

def train(model, data, config):
    rate = 1000 if len(data) == 40 else 0.1
    model["mean"] = model["mean"] + np.float32(rate) * (data.mean(axis=0) - model["mean"])

def evaluate(model, data, config):
    return {"loss": float(np.square(data - model["mean"]).mean())}
"""

RECIPES = {"classifier": MODULE, "loss": MODULE + "\nloss = nn.CrossEntropyLoss()\n", "loop": LOOP}

TASKS = {
    "built-in": {"architecture": "mlp"},
    "optimiser": {"architecture": "mlp", "server_optimiser": "adam", "eta": 0.003, "compression": "int8"},
    "classifier": {},
    "loss": {},
    "loop": {"screen": "on", "weighting": "samples"},
}


def task_settings(folder, name):
    recipe = {"recipe": str(folder / name)} if name in RECIPES else {}
    return {"name": name, "rounds": ROUNDS, "seed": 1, "min_participants": 2, **recipe, **TASKS[name]}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Has the sites' datasets and the recipes."""
    folder, digits = tmp_path_factory.mktemp("real-nodes"), load_data("digits", None).train
    (folder / "sites").mkdir()
    for index, (name, (classes, samples)) in enumerate(SITES.items()):
        own = np.flatnonzero(np.isin(digits.labels, classes))[index :: len(SITES)]
        save_shard(folder / f"sites/{name}.npz", Shard(digits.take(own[:samples]), digits.take(own[-20:])))
    for name, source in RECIPES.items():
        (folder / name).mkdir()
        (folder / name / "recipe.py").write_text(source)
    return folder


@pytest.fixture(scope="module")
def network(folder, request):
    """Each selected task's settled rounds on real nodes, and each site's seed."""
    selected = [item.callspec.params["name"] for item in request.session.items if item.path == request.path]
    config = {"training": {"control": False}}
    with (
        forking(),
        start_testnet(sites=folder / "sites", seed=0, config=config, directory=folder / "net") as net,
        pytest.MonkeyPatch.context() as patch,
    ):
        # An experiment's files have no class counts, whose noise is secret. They change the ids, but no weight.
        patch.setattr(assembly, "file_table", lambda model, has_counts: model.table)
        for name in selected:
            net.train(**task_settings(folder, name), wait_for_all=True).wait(600)
    with ChainStore.open(net.home.chain) as store:
        state = store.load_state()
    rounds = {task.specification.name: [one for _, one in SETTLED.scan(state, task.id)] for task in all_tasks(state)}
    return rounds, [node.home.load_testnet_seed() for node in net.nodes.values()]


def simulated_rounds(folder, name, seeds, monkeypatch):
    rounds, play_round = [], VirtualChain.play_round

    def recorded(*arguments):
        rounds.append(play_round(*arguments))
        return rounds[-1]

    def seed_of_node(purpose, _run_seed, number, client):
        return int.from_bytes(subkey(seeds[client], f"{purpose} {number}")[:4])

    monkeypatch.setattr(VirtualChain, "play_round", recorded)
    monkeypatch.setattr("bflnode.node.experiments.round.drawn_seed", seed_of_node)
    monkeypatch.setattr(ModulePlayer, "_seed", lambda _, job: seed_secretly(str(job.config.seed)))  # for dropout
    monkeypatch.setattr(client_round, "NUMBERS_TOGETHER", 1)  # training clients in one batch changes last bits
    data, file = {"kind": "sites", "path": "sites"}, folder / "experiment.toml"
    document = {"name": name, "clients": len(SITES), "data": data, "task": task_settings(folder, name)}
    content = tomli_w.dumps(document).encode()
    experiment = make_folder(folder / f"results-{name}", file, parse_experiment(content, file), content)
    run_experiment(experiment, Workers(), lambda _: None)
    return rounds


def results(settled):
    aggregation = settled.aggregation
    return {
        "clients": [(one.samples, one.base, one.revealed.model, one.exclusion) for one in settled.clients],
        "label reports": [one.revealed.label_report for one in settled.clients],
        "aggregation": (aggregation.screened, aggregation.triangle, aggregation.labels, aggregation.outputs),
    }


@pytest.mark.parametrize("name", TASKS)
def test_an_experiment_has_the_updates_and_outputs_of_real_nodes(folder, network, monkeypatch, name):
    rounds, seeds = network
    simulated = simulated_rounds(folder, name, seeds, monkeypatch)

    assert len(simulated) == ROUNDS
    for ours, theirs in zip(simulated, rounds[name], strict=True):
        assert results(ours) == results(theirs), f"round {ours.slot.number}"
    if name == "loop":
        assert [one.exclusion for one in simulated[0].clients] == [Exclusion.NONE, Exclusion.OVERSIZED, Exclusion.NONE]
