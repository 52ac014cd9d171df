"""Unchanged NVFlare jobs as recipes, with the real package in the environment that `make install-dev` creates.

Imports dominate the time, so the tests share a process, and choose a job's variant by its command line.
NVFLARE_PYTHON selects another environment. With nvflare 2.8.1, leave out the features of 2.9: `-k 'not since_2_9'`.
"""

import json
import os
import shlex
import sys
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.aggregate.registry import SERVER_OPTIMISERS
from bflnode.fl.aggregate.server_optimiser import Step
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.models.task_model import task_model
from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.declaration import declare, logged_warnings
from bflnode.fl.recipes.learner import count_samples, describe, recipe_learner, stop_processes, trial
from bflnode.fl.recipes.runner.apps import is_nvflare, split_received
from tests.fl.recipes.tiny import installed, write_files

PYTHON = os.environ.get("NVFLARE_PYTHON", f"{sys.prefix}/nvflare/bin/python")
EXAMPLE = Path(__file__).parents[3] / "examples" / "recipes" / "nvflare"
NODE = RecipeConfig(device="cpu", entropy="secret", rounds=9)

pytestmark = pytest.mark.skipif(not Path(PYTHON).exists(), reason="nvflare is not installed: run make install-dev")

JOB = """
import sys
from unittest.mock import MagicMock
sys.modules["transformers"] = MagicMock(__spec__=sys.__spec__)  # Lightning would spend seconds on importing it
import numpy as np
import torch
from nvflare import FedJob
from nvflare.apis.fl_component import FLComponent
from nvflare.app_common.aggregators.model_aggregator import ModelAggregator
from nvflare.app_common.filters import PercentilePrivacy
from nvflare.app_common.np.recipes.fedavg import NumpyFedAvgRecipe
from nvflare.app_common.workflows.fedavg import FedAvg
from nvflare.app_opt.pt.recipes import FedAvgRecipe, FedOptRecipe, ScaffoldRecipe, CyclicRecipe
from nvflare.app_opt.pt.recipes.swarm import SwarmLearningRecipe
from nvflare.app_opt.sklearn.recipes.fedavg import SklearnFedAvgRecipe
from nvflare.job_config.script_runner import ScriptRunner
from nvflare.recipe import SimEnv, add_cross_site_evaluation, add_experiment_tracking

class Median(ModelAggregator):
    accept_model = aggregate_model = reset_stats = None

def make(kind=FedAvgRecipe, **options):
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))
    return kind(**{"model": model, "min_clients": 2, "num_rounds": 4, "train_script": "client.py", **options})

def fed_job(recipe):
    return recipe.job if hasattr(recipe, "job") else recipe._job

def sgd(**options):
    return {"path": "torch.optim.SGD", "args": options}

recipe = make()
exec(sys.argv[1])
recipe.execute(SimEnv(num_clients=2))
"""

CLIENT = """
import sys
import numpy as np
import torch
import nvflare.client as flare
from nvflare.client.tracking import MLflowWriter, SummaryWriter

torch.manual_seed(7)
flare.init()
rounds_here, noise = 0, 0.0
while flare.is_running():
    model = flare.receive()
    if flare.is_evaluate():
        flare.send(flare.FLModel(metrics={"val_loss": model.params["0.bias"][0]}))
        continue
    rounds_here += 1
    if model.current_round == 0:
        noise = 1.0
    params, options = {name: value + 1 for name, value in model.params.items() if not isinstance(value, str)}, {}
    metrics = {"rounds_here": rounds_here, "noise": noise, "round": model.current_round, "total": model.total_rounds}
    exec(sys.argv[-1] if len(sys.argv) > 1 else "")
    flare.send(flare.FLModel(params=params, metrics=metrics, **options))
"""

LIGHTNING = """
import pytorch_lightning as pl
import torch
import nvflare.client.lightning as flare

class Net(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.zeros(2))

    def training_step(self, batch, _):
        return -self.weight[0] + self.weight[1] * torch.rand(())

    def validation_step(self, batch, _):
        self.log("val_loss", self.weight[0], batch_size=1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=1)

if __name__ == "__main__":
    pl.seed_everything(7)
    net, loader = Net(), torch.utils.data.DataLoader(range(3))
    trainer = pl.Trainer(max_epochs=1, logger=False, enable_checkpointing=False, enable_progress_bar=False)
    flare.patch(trainer)
    while flare.is_running():
        trainer.validate(net, loader, verbose=False)
        trainer.fit(net, loader)
"""


@pytest.fixture(autouse=True)
def _no_kept_processes():
    """Replaces the fixture that ends the processes after each test."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    files = {"job.py": JOB, "client.py": CLIENT, "lit.py": LIGHTNING}
    yield installed(write_files(tmp_path_factory.mktemp("nvflare") / "job", files), PYTHON)
    stop_processes()


@pytest.fixture
def site(shared, tmp_path):
    """An installation with statements for the end of job.py, and for the client's loop."""

    def install(job="pass", client="", **settings):
        Path(shared.log).write_text("")
        settings = {"job-args": shlex.quote(job), "args": shlex.quote(client), **settings}
        return replace(shared, state=str(tmp_path / "state"), node_config=json.dumps(settings))

    return install


def started(installation, data=None):
    spec, initial = describe(installation, RecipeConfig(device="cpu"), data)
    return recipe_learner(installation, spec), initial


@pytest.mark.slow
def test_the_example_learns(tmp_path):
    y = np.arange(40) % 10
    np.savez(tmp_path / "data.npz", x_train=np.eye(64)[y], y_train=y, x_test=np.eye(64)[y], y_test=y)
    with trial(EXAMPLE, PYTHON) as installation:
        report = check_recipe(installation, tmp_path / "data.npz", RecipeConfig(), lambda _: None)
    assert (report.samples, report.after["accuracy"], report.declaration.settings) == (40, 1, {"rounds": 5})
    assert report.before["loss"] == pytest.approx(np.log(10)) == report.training["received/loss"]


def test_the_tasks_settings_end_the_command_line_and_an_evaluation_counts_its_samples(tmp_path):
    client = """
    import sys
    import nvflare.client as flare
    flare.init()
    flare.receive()
    assert flare.is_evaluate() and sys.argv[1:] == ["--steps", "20", "--on", "--steps=3"], sys.argv
    flare.send(flare.FLModel(metrics={"dice": 0.5, "num_examples": 30}))
    """
    declared = "[settings]\nsteps = { min = 1, max = 9 }\non = { default = true }\noff = { default = false }"
    job = (EXAMPLE / "job.py").read_text().replace("--steps 20", "--off --steps 20")
    folder = write_files(tmp_path / "job", {"job.py": job, "client.py": client, "bflnode.toml": declared})
    learner, model = started(replace(installed(folder, PYTHON), settings='{"steps": 3}'))
    assert learner.score(model, tmp_path, RecipeConfig()) == ({"dice": 0.5}, 30)


@pytest.mark.slow
def test_a_script_keeps_running_between_rounds_and_evaluations(site, tmp_path):
    learner, model = started(site())
    initial = dict(model)
    assert set(learner.spec.statistics) == {"1.running_mean", "1.running_var", "1.num_batches_tracked"}
    for number in (1, 2, 3):
        config = replace(NODE, round=number)
        assert learner.measure(model, tmp_path, config) == {}
        assert learner.measure(model, tmp_path, RecipeConfig(device="cpu"))["loss"] == model["0.bias"][0]
        model, metrics = learner.train(model, tmp_path, config)
        assert split_received(metrics) == ({"rounds_here": number, "noise": 1, "round": number - 1, "total": 9}, {})
    for name, array in model.items():
        np.testing.assert_allclose(array, initial[name] + 3, rtol=1e-6)


def test_a_script_that_starts_late_still_runs_its_setup_for_the_first_round(site, tmp_path):
    learner, model = started(site())
    for _ in ("late", "retried"):
        trained, metrics = learner.train(model, tmp_path, replace(NODE, round=5))
        assert split_received(metrics)[0] == {"rounds_here": 2, "noise": 1, "round": 4, "total": 9}
        assert np.array_equal(trained["0.bias"], model["0.bias"] + 1)


def test_differences_logs_and_the_weight_arrive(site, tmp_path):
    client = """
params = {"0.bias": torch.full((2,), 0.5), "1.num_batches_tracked": torch.tensor(3.0)}
model.params["0.bias"] += 100
options = {"params_type": "DIFF", "meta": {"NUM_STEPS_CURRENT_ROUND": 12, "extra": 1}}
metrics = {"accuracy": 80, "name": "text"}
for step in range(40):
    SummaryWriter().add_scalar("train_loss", torch.tensor(float(step)))
    MLflowWriter().log_metrics({f"layer{step}": step})
"""
    installation = site(client=client)
    learner, model = started(installation)
    trained, metrics = learner.train(model, tmp_path, NODE)
    expected = {**model, "0.bias": model["0.bias"] + 0.5, "1.num_batches_tracked": np.array(3)}
    assert all(np.array_equal(trained[name], expected[name]) for name in expected)
    assert (metrics["received/accuracy_percent"], metrics["loss"], len(metrics)) == (80, 39, 32)
    assert count_samples(installation, tmp_path, RecipeConfig(device="cpu")) == 12
    warnings = "\n".join(logged_warnings(installation))
    assert all(text in warnings for text in ("meta is not sent: extra", "name is not a number", "only 32 metrics"))
    assert "the script does not send 0.weight, 1.bias and 3 more" in warnings


@pytest.mark.parametrize(
    "client",
    [
        "metrics = {'torch': torch.rand(()), 'numpy': np.random.rand()}",
        "torch.manual_seed(1); np.random.seed(1); metrics = {'torch': torch.randn(()), 'numpy': np.random.normal()}",
    ],
    ids=["no seed", "own seed"],
)
def test_training_draws_from_the_secret_seed(site, tmp_path, client):
    learner, model = started(site(client=client))
    first, again, other = (learner.train(model, tmp_path, replace(NODE, entropy=text))[1] for text in "aab")
    assert first == again
    assert all(first[name] != other[name] for name in first)


def test_each_site_gets_its_own_arguments(site, tmp_path):
    job = "recipe = make(per_site_config={f'site-{n}': {'train_args': f'{n} {{data}}'} for n in (1, 2)})"
    client = f"assert sys.argv[1:3] == ['2', '{tmp_path}'] and flare.get_site_name() == 'site-2'"
    learner, model = started(site(job, client, **{"partition-id": 1}))
    learner.train(model, tmp_path, NODE)


@pytest.mark.parametrize(("is_kept", "rounds_here"), [(True, 2), (False, 1)])
def test_an_external_script_is_launched_as_the_job_says(site, tmp_path, is_kept, rounds_here):
    learner, model = started(site(f"recipe = make(launch_external_process=True, launch_once={is_kept})"))
    found = [learner.train(model, tmp_path, replace(NODE, round=number))[1] for number in (1, 2)]
    assert found[1]["received/rounds_here"] == rounds_here


def test_since_2_9_fedprox_sends_its_coefficient_with_each_training_task(site, tmp_path):
    job = "from nvflare.app_opt.pt.recipes import FedProxRecipe; recipe = make(FedProxRecipe, fedprox_mu=0.25)"
    learner, model = started(site(job, "metrics = {'mu': model.meta.pop('fedprox_mu')}"))
    found = [learner.train(model, tmp_path, replace(NODE, round=number))[1] for number in (1, 2)]
    assert found == [{"received/mu": 0.25}] * 2


def test_scikit_learn_starts_from_hyperparameters(site, tmp_path):
    job = "recipe = SklearnFedAvgRecipe(min_clients=2, model_params={'loss': 'log'}, train_script='client.py')"
    learner, model = started(site(job, "if 'loss' in model.params: params = {'coef': np.full(3, 5.0)}"), tmp_path)
    found = [model["coef"][0]]
    for number in (1, 2):
        model = learner.train(model, tmp_path, replace(NODE, round=number))[0]
        found.append(model["coef"][0])
    assert found == [0, 5, 6]


@pytest.mark.slow
def test_lightning_trains_and_evaluates_through_patch(site, tmp_path):
    learner, model = started(site("import lit; recipe = make(model=lit.Net(), train_script='lit.py')"))
    other = learner.train(model, tmp_path, replace(NODE, entropy="another secret"))[0]
    first, _ = learner.train(model, tmp_path, NODE)
    assert (first["weight"][0], other["weight"][0]) == (3, 3)
    assert first["weight"][1] != other["weight"][1]
    assert learner.evaluate({"weight": np.full(2, 4, "f4")}, tmp_path, RecipeConfig(device="cpu"))["loss"] == 4
    second, metrics = learner.train({"weight": np.full(2, 10, "f4")}, tmp_path, replace(NODE, round=2))
    assert (second["weight"][0], metrics["received/val_loss"]) == (13, 10)


@pytest.mark.parametrize(
    ("job", "settings", "refusal"),
    [
        ("pass", {}, ""),
        ("recipe = make(FedOptRecipe)", {}, ""),
        ("recipe = make(aggregator=Median())", {}, "it has its own aggregator, Median"),
        ("recipe = make(exclude_vars='bias')", {}, "it sets exclude_vars"),
        ("recipe = make(aggregation_weights={'site-1': 2})", {}, "it sets aggregation_weights"),
        ("fed_job(recipe).to_server(type('Noise', (FLComponent,), {})())", {}, "the server component Noise may"),
        ("recipe = make(FedOptRecipe, optimizer_args=sgd(lr=1, nesterov=True))", {}, "its server optimiser is"),
        ("recipe = make(FedOptRecipe, lr_scheduler_args={'path': 'a'})", {}, "its server has a learning rate"),
        (
            "recipe = make(FedOptRecipe); recipe.aggregator._weigh_by_local_iter = False",
            {"weighting": "uniform"},
            "",
        ),
        (
            "job = FedJob(); job.to_server(FedAvg(num_rounds=4, model={'a': np.ones(2)}));"
            "job.to_clients(ScriptRunner('client.py')); job.simulator_run('unused')",
            {},
            "",
        ),
    ],
)
def test_the_aggregation_is_mapped_or_refused(site, job, settings, refusal):
    found = declare(site(job), NODE)
    assert found.settings == {"rounds": 4, **settings}
    assert found.refusal.startswith(refusal)
    assert bool(found.refusal) == bool(refusal)


def test_fedopt_equals_nvflares_own_server_step(site, tmp_path):
    job = f"""
net = torch.nn.Linear(3, 1, bias=False)
recipe = make(FedOptRecipe, model=net, optimizer_args=sgd(lr=0.7, momentum=0.6))
server = fed_job(recipe)._deploy_map["server"].app_config.components["shareable_generator"]
server.model, server.device = __import__("copy").deepcopy(net), "cpu"
server.optimizer = torch.optim.SGD(server.model.parameters(), **server.optimizer_args["args"])
steps = np.random.default_rng(1).normal(size=(4, 1, 3)).astype("f4")
models = [server.server_update({{"weight": step}})[0]["weight"].numpy().copy() for step in steps]
np.savez("{tmp_path}/theirs.npz", steps=steps, models=models)
"""
    installation = site(job)
    learner, model = started(installation)
    settings = declare(installation, NODE).settings
    optimiser = replace(SERVER_OPTIMISERS[settings["server_optimiser"]], eta=settings["eta"], beta1=settings["beta1"])
    kind = task_model(learner.spec.architecture_id, TaskManifest(recipe=learner.spec).to_bytes())
    theirs, moments = np.load(tmp_path / "theirs.npz"), None
    for difference, expected in zip(theirs["steps"], theirs["models"], strict=True):
        step = Step(optimiser, kind, model, {"weight": model["weight"] + difference})
        moments = {name: array for _, [part] in step.moments(moments) for name, array in part.items()}
        [(_, [model])] = step.model(moments)
        model = {"weight": model["weight"].reshape(1, 3)}
        np.testing.assert_allclose(model["weight"], expected, rtol=0, atol=1e-6)


def test_ignored_parts_are_named(site):
    job = """
recipe = make(stop_cond="accuracy > 9")
add_experiment_tracking(recipe, "mlflow")
add_cross_site_evaluation(recipe)
recipe.enable_log_streaming()
recipe.add_client_config({"timeout": 1})
"""
    notes = "\n".join(declare(site(job), NODE).notes)
    parts = ("stop_cond", "tracking", "cross-site", "not streamed", "timeouts", "min_clients", "key_metric", "secret")
    assert [part for part in parts if part not in notes] == []


def test_jobs_that_would_differ_are_refused_by_name(site):
    refused = {
        "recipe = make(CyclicRecipe)": "the workflow CyclicController of CyclicRecipe",
        "recipe = make(ScaffoldRecipe)": "the workflow Scaffold of ScaffoldRecipe",
        "recipe = make(SwarmLearningRecipe, name='a')": "the workflow SwarmServerController",
        "recipe.add_client_output_filter(PercentilePrivacy(), ['train'])": "the filter PercentilePrivacy",
        "recipe.add_server_input_filter(PercentilePrivacy(), ['train'])": "the filter PercentilePrivacy",
        "recipe._add_to_client_apps(type('Noise', (FLComponent,), {})())": "the client component Noise",
        "recipe = make(launch_external_process=True, command='torchrun')": "the command `torchrun custom/client.py",
        "recipe = make(initial_ckpt='/server/model.pt')": "the checkpoint /server/model.pt",
        "recipe = make(train_args='--token ${secret:TOKEN}')": "secret references",
    }
    assert_refused(site, refused)


def test_since_2_9_one_executor_serves_all_scripts_and_its_other_modes_are_refused(site):
    job = (
        "from nvflare.app_common.executors.client_api_executor import ClientAPIExecutor; job = FedJob();"
        "job.to_server(FedAvg(model={{'a': np.ones(2)}})); job.to_clients(ClientAPIExecutor({})); job.export_job('')"
    )
    modes = (
        "'attach', attach_id='trainer'",
        "'in_process', task_script_path='client.py', params_exchange_format='keras_layer_weights'",
    )
    assert_refused(site, dict.fromkeys(map(job.format, modes), "the executor ClientAPIExecutor"))


def assert_refused(site, refused):
    """A failure ends the process, so job.py catches the refusals of all variants itself."""
    job = f"""
from bflnode_runner.flare_job import Failure, read_job
for variant in {[shlex.quote(variant) for variant in refused]}:
    try:
        read_job(variant)
    except Failure as failure:
        print(failure)
recipe = make(CyclicRecipe)
"""
    with pytest.raises(RecipeError, match="uses an unsupported feature") as error:
        declare(site(job), NODE)
    lines = [line for line in error.value.output.splitlines() if line.startswith("bflnode does not support")]
    assert [text for text, line in zip(refused.values(), lines[:-1], strict=True) if text not in line] == []


@pytest.mark.parametrize(
    ("statement", "fault", "detail"),
    [("1 / 0", "raised an exception", "ZeroDivisionError"), ("pass", "required interface", "without calling")],
)
def test_a_failing_script_fails_its_call(tmp_path, statement, fault, detail):
    client = f"import nvflare.client as flare\nflare.init()\nflare.receive()\n{statement}"
    folder = write_files(tmp_path / "job", {"job.py": (EXAMPLE / "job.py").read_text(), "client.py": client})
    with pytest.raises(RecipeError, match=fault) as error:
        count_samples(installed(folder, PYTHON), tmp_path, RecipeConfig())
    assert detail in error.value.output


def test_a_flower_client_beside_a_job_stays_a_flower_client(tmp_path):
    assert is_nvflare(write_files(tmp_path, {"job.py": "import nvflare"}))
    assert not is_nvflare(write_files(tmp_path, {"client.py": "import flwr"}))


PERSONAL = """
import nvflare.client as flare
flare.init()
personal = 0
while flare.is_running():
    task = flare.receive()
    personal *= task.current_round > 0
    weights = task.params["numpy_key"]
    metrics = dict(personal=personal, received=weights.max(), num_examples=30)
    {}
    personal += 1
    flare.send(flare.FLModel(params=dict(numpy_key=weights + 1), metrics=metrics))
"""


def personal_job(tmp_path, branch=""):
    files = {"job.py": (EXAMPLE / "job.py").read_text(), "client.py": PERSONAL.format(branch)}
    return started(installed(write_files(tmp_path / "job", files), PYTHON))


@pytest.mark.slow
@pytest.mark.parametrize("branch", ["", "if flare.is_evaluate(): flare.send(flare.FLModel(metrics=metrics)); continue"])
def test_pooled_metrics_come_from_the_run_that_trains_and_do_not_change_its_training(tmp_path, branch):
    learner, model = personal_job(tmp_path, branch)
    for number in range(3):
        for _ in ("first", "repeated"):
            found = learner.score(model, tmp_path, replace(NODE, round=number, entropy=""))
            assert found == ({"personal": number, "received": number}, 30)
        model, _ = learner.train(model, tmp_path, replace(NODE, round=number + 1))
    assert logged_warnings(learner.installation)[-1].startswith("key_metric")


@pytest.mark.slow
def test_training_from_other_weights_than_the_scored_ones_is_repeated_and_reported(tmp_path):
    learner, model = personal_job(tmp_path)
    learner.score(model, tmp_path, replace(NODE, round=0, entropy=""))
    trained, _ = learner.train({"numpy_key": model["numpy_key"] + 5}, tmp_path, NODE)
    assert trained["numpy_key"].max() == 6
    assert logged_warnings(learner.installation)[-1].startswith("the script trains twice")


@pytest.mark.slow
def test_the_advice_for_a_job_with_configuration_files_works(tmp_path):
    net = "import torch\nclass Net(torch.nn.Linear):\n    def __init__(self): super().__init__(2, 1)"
    write_files(
        tmp_path / "job/app", {"config/config_fed_server.conf": "", "custom/net.py": net, "custom/train.py": CLIENT}
    )
    with pytest.raises(RecipeError, match="is an NVFlare job with a config_fed_server file") as caught:
        installed(tmp_path / "job")
    custom = write_files(tmp_path / "job/app/custom", {"job.py": str(caught.value).split("`")[-2]})
    learner, model = started(installed(custom, PYTHON))
    assert learner.train(model, tmp_path, NODE)[0]["bias"] == model["bias"] + 1


@pytest.mark.slow
def test_a_setting_that_a_lenient_parser_would_drop_is_named(tmp_path):
    files = {name: (EXAMPLE / name).read_text() for name in ("job.py", "client.py")}
    files["options.py"] = "parser.add_argument('--rate'); parser.parse_known_args()"
    files["bflnode.toml"] = "settings.rate.default = true\nsettings.decay.default = true"
    notes = declare(installed(write_files(tmp_path / "job", files), PYTHON), NODE).notes
    assert [note.partition(",")[0] for note in notes if "no option" in note] == ["the script defines no option --decay"]
