"""Every entry point gives images `convnet`, unless something needs `cnn`. Sites get one model everywhere."""

import numpy as np
import pytest
import tomli_w

from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.simulation.population import make_population, population_of_sites
from bflnode.fl.support.progress import silent
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.round import architecture_of
from bflnode.node.experiments.run import Workers, population_options, read_data, read_sites, run_experiment
from bflnode.node.experiments.store import make_folder, open_folder
from bflnode.node.studies.training_request import training_settings
from bflnode.node.tasks.initial_model import default_model
from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import run

SHAPE = "1x16x16/2"

CASES = [
    ({}, "convnet"),
    ({"initial": "cnn.weights"}, "cnn"),
    ({"initial": "convnet.weights"}, "convnet"),
    ({"initial": "cnn.weights", "epsilon": 2}, "cnn"),
    ({"initial": "convnet.weights", "epsilon": 2}, "convnet"),
    ({"architecture": "cnn"}, "cnn"),
]


def write_sites(folder, shape):
    for seed, site in enumerate(("north", "south")):
        inputs = np.random.default_rng(seed).integers(0, 256, (200, *shape), np.uint8)
        data = LabelledData(inputs, np.arange(200) % 2, ("0", "1"))
        save_shard(folder / "sites" / f"{site}.npz", Shard(data.take(np.arange(160)), data.take(np.arange(160, 200))))


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Two sites, and weights without metadata."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sites").mkdir()
    write_sites(tmp_path, (1, 16, 16))
    for name in ("cnn", "convnet"):
        (tmp_path / f"{name}.weights").write_bytes(architecture(f"{name}/{SHAPE}").initial_weights(1))
    return tmp_path


def first_home(folder, settings, *flags):
    options = [word for key, value in settings.items() for word in (f"--{key}", value)]
    result = run("testnet", "init", "-o", folder / "net", *flags, *options)
    assert result.exit_code == 0, result.output
    return load_testnet(folder / "net").homes[0]


def partitioned_home(folder, settings):
    return first_home(folder, settings, "-v", 2, "--alpha", 0, "--dataset", "npz", "--data", "sites/north.npz")


def founding_model(home):
    return home.load_genesis().tasks[0].specification.architecture


def partitioned(folder, settings):
    return founding_model(partitioned_home(folder, settings))


def sites(folder, settings):
    return founding_model(first_home(folder, settings, "--sites", "sites"))


def notebook(folder, settings, **network):
    return training_settings(partitioned_home(folder, network), None, "", settings)[0]["architecture"]


def experiment(folder, settings, **outer):
    document = {"clients": 2, "alphas": [0], "data": {"kind": "npz", "path": "sites/north.npz"}, "task": settings}
    content, file = tomli_w.dumps({"name": "images", **document, **outer}).encode(), folder / "experiment.toml"
    made = make_folder(folder / "run", file, parse_experiment(content, file), content)
    population = make_population(read_data(made), population_options(made.experiment, 0, 1))
    return architecture_of(made.experiment, population, made.source).id


@pytest.mark.parametrize("entry_point", [partitioned, sites, notebook, experiment])
@pytest.mark.parametrize(("settings", "name"), CASES, ids=str)
def test_images_get_convnet_unless_the_settings_need_cnn(folder, entry_point, settings, name):
    assert entry_point(folder, settings) == f"{name}/{SHAPE}"


def test_a_notebook_continues_from_a_task_with_cnn(folder):
    assert notebook(folder, {"initial": "0"}, architecture="cnn") == f"cnn/{SHAPE}"


def test_a_private_experiment_keeps_cnn(folder):
    assert experiment(folder, {}, methods=[{"name": "private"}]) == f"cnn/{SHAPE}"


@pytest.mark.parametrize(
    ("fitting", "chosen"),
    [("cnn/1x8x8/3", "convnet/1x8x8/3"), ("cnn/1x28x7/3", "cnn/1x28x7/3"), ("mlp/1x8x8/3", "mlp/1x8x8/3")],
)
def test_only_a_cnn_with_eight_pixels_per_side_is_replaced(fitting, chosen):
    assert default_model(fitting) == chosen


def experiment_on_sites(folder, **outer):
    document = {"name": "sites", "clients": 2, "data": {"kind": "sites", "path": "sites"}, **outer}
    content, file = tomli_w.dumps(document).encode(), folder / "experiment.toml"
    return make_folder(folder / "run", file, parse_experiment(content, file), content)


@pytest.mark.parametrize("shape", [(1, 1, 20), (1, 7, 7), (1, 14, 14), (3, 32, 15), (3, 16, 16)], ids=str)
def test_an_experiment_and_nodes_choose_the_same_model_for_the_same_sites(folder, shape):
    write_sites(folder, shape)
    made = experiment_on_sites(folder, task={})
    population = population_of_sites(read_sites(made, silent), population_options(made.experiment, 0, 1))
    assert architecture_of(made.experiment, population, made.source).id == sites(folder, {})


def test_an_experiment_that_has_begun_keeps_the_model_of_its_release(folder):
    write_sites(folder, (1, 8, 8))
    made = experiment_on_sites(folder, rounds=1, methods=[{"name": "fedavg"}], training={"epochs": 1})
    made.save_metadata(architecture="convnet/1x8x8/2")  # as 0.7.0 has chosen and stored it
    run_experiment(open_folder(made.path), Workers(), lambda _: None)
    assert made.metadata()["architecture"] == "convnet/1x8x8/2"
