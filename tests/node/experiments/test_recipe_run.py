import pytest
import tomli_w
from click.testing import CliRunner

from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.node.cli.training.experiment import experiment
from bflnode.node.experiments.file import ExperimentError, read_experiment
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.results import read_rounds, read_table
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.run_reader import read_runs
from bflnode.node.experiments.store import describe, make_folder, open_folder
from tests.fl.recipes.tiny import tiny_recipe

COUNTING = """
with (config.state / "calls").open("a") as file:
    file.write("x")
    return dict(calls=file.tell())
"""


def make(tmp_path, output="results", **settings):
    base = {"name": "test", "recipe": "recipe", "clients": 4, "rounds": 2, "methods": [{"name": "fedavg"}]}
    file = tmp_path / "test.toml"
    file.write_text(tomli_w.dumps(base | settings | {"training": {"epochs": 5} | settings.get("training", {})}))
    return make_folder(tmp_path / output, file, *read_experiment(file))


def run(folder, jobs=1):
    run_experiment(folder, Workers(jobs), lambda _: None)
    return folder


def interrupt(_):
    raise KeyboardInterrupt


@pytest.mark.slow
def test_methods_are_compared_by_the_recipes_metrics(tmp_path):
    tiny_recipe(tmp_path / "recipe")
    methods = [{"name": "fedavg"}, {"name": "local"}, {"name": "paa", "clusters": 2}]
    folder = run(make(tmp_path, methods=methods, task={}, alphas=[0], shift={"name": "rotation", "groups": 2}))

    report = write_report([folder], tmp_path, with_plots=False)

    last = {row["method"]: row for row in report["experiments"][0]["last_round"]}
    assert last["fedavg"]["global/error_rate"]["mean"] < last["local"]["global/error_rate"]["mean"] < 0.7
    assert last["paa"]["received/loss"]["mean"] < last["task"]["received/loss"]["mean"] < 2
    assert ("post" in last["fedavg"], last["local"]["bytes_up"]["mean"]) == (False, 0)
    clusters = [row["cluster"] for row in read_table(folder, "clients.csv", dict) if row["method"] == "paa"]
    assert clusters[0] == clusters[2] != clusters[1] == clusters[3]
    assert "## POST: error_rate on a client's local test set" in (tmp_path / "report.md").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("method", [{"name": "paa", "momentum": 0.5}, {"name": "local"}])
def test_resuming_on_other_workers_keeps_state_and_head_but_needs_the_same_recipe(tmp_path, method):
    recipe = tiny_recipe(tmp_path / "recipe", in_train=COUNTING)
    whole, stopped = (make(tmp_path, name, methods=[method]) for name in "ab")
    with pytest.raises(KeyboardInterrupt):
        run_experiment(stopped, Workers(), interrupt)
    (recipe / "new.py").touch()
    with pytest.raises(ExperimentError, match="the recipe has changed"):
        run(stopped)
    (recipe / "new.py").unlink()

    assert describe(run(stopped, jobs=2))["runs"][0]["head"] == describe(run(whole))["runs"][0]["head"]
    assert [result.values["training/calls"] for result in read_rounds(stopped)] == [1, 2]
    assert read_runs(stopped.path)[0].metrics(client=3)[2]["training"] == {"calls": 2}


def test_the_flag_runs_a_recipe_on_folders_and_a_failure_names_the_log(tmp_path):
    recipe = tiny_recipe(tmp_path / "own", in_train="assert config.round == 1, 'on purpose'")
    for site in "ab":
        (tmp_path / "sites" / site).mkdir(parents=True)
        save_shard(tmp_path / "sites" / site / "data.npz", load_digits())
    path = make(tmp_path, clients=2, data={"kind": "sites", "path": "sites"}).path

    result = CliRunner().invoke(experiment, map(str, ["run", tmp_path / "test.toml", "-o", path, "--recipe", recipe]))

    assert "round 1 of 2, loss 0." in result.output
    assert "client 0, round 2: the recipe" in str(result.exception)
    assert "on purpose" in (path / "recipe.log").read_text()
    assert open_folder(path).experiment.recipe == str(recipe)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"methods": [{"name": "fedprox"}]}, "cannot run a recipe, because it needs the layers"),
        ({"methods": [{"name": "private"}]}, "differential privacy cannot be enforced"),
        ({"methods": [{"name": "paa", "similarity": "prototypes"}]}, "a recipe has no prototypes"),
        ({"encoder": "minilm"}, "encoder cannot be used with a recipe"),
        ({"task": {"pay": "shapley"}}, "Shapley pay for a recipe needs nodes"),
        ({"recipe": "", "encoder": "resnet18", "shift": {"name": "style"}}, "clients hold embeddings"),
    ],
)
def test_unsupported_settings_are_refused_with_the_reason(tmp_path, settings, reason):
    with pytest.raises(ExperimentError, match=reason):
        make(tmp_path, **settings)


CACHING = """
uncached, LOADED = load_data, {}
def load_data(path, split):
    return LOADED.setdefault(split, uncached(path, split))
"""


@pytest.mark.slow
@pytest.mark.parametrize(("available_bytes", "processes"), [(2**30, 2), (0, 4)])
def test_a_cache_in_a_global_changes_no_result(tmp_path, monkeypatch, available_bytes, processes):
    monkeypatch.setattr("bflnode.node.experiments.recipe_run._available_bytes", lambda: available_bytes)
    settings = {"clients": 2, "training": {"device": "cpu"}}
    source = tiny_recipe(tmp_path / "recipe", in_train="print('process', os.getpid())") / "recipe.py"
    plain = run(make(tmp_path, "plain", **settings))
    source.write_text(source.read_text() + CACHING)
    cached = run(make(tmp_path, "cached", **settings))

    assert list(read_table(cached, "metrics.csv", dict)) == list(read_table(plain, "metrics.csv", dict))
    lines = (cached.path / "recipe.log").read_text().splitlines()
    assert len({line for line in lines if line.startswith("process")}) == processes
