"""A Flower app's strategy becomes task settings that give the same models, or is refused with the reason."""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.specification import Weighting
from bflnode.fl.data.manifest import RecipeSpec, TaskManifest
from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.declaration import Declaration, declare
from bflnode.fl.recipes.learner import count_samples, describe, recipe_learner, stop_processes
from bflnode.fl.tensors.weights import parse, serialize, table_of
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.declared import declared_settings
from bflnode.node.tasks.publish import draft_recipe
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.workers.aggregation.job_planning import rule_settings, server_optimiser
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import AggregateJob, OptimiserStep
from tests.fl.recipes.test_flower import IMPORTS, PYTHON, app, pytestmark  # noqa: F401

APP = """
from flwr.client.mod import secaggplus_mod
from flwr.server import LegacyContext, ServerConfig, workflow
legacy = fl.server.strategy
client, server = ClientApp(), ServerApp()
secure = ClientApp(mods=[secaggplus_mod])

def train(message, context):
    config = message.content["config"]
    metrics = {"num-examples": 10, "events": 3, "lr": config.get("lr", 0), "node": config.get("node", 0)}
    content = {"arrays": message.content["arrays"], "metrics": MetricRecord(metrics)}
    return Message(RecordDict(content), reply_to=message)
client.train()(train), secure.train()(train)

@server.main()
def main(grid, context):
    model = ArrayRecord([np.zeros(4, np.float32)])
    parameters = fl.common.ndarrays_to_parameters(model.to_numpy_ndarrays())
    def run(chosen, fit=None):
        workflow.DefaultWorkflow(fit)(grid, LegacyContext(context, ServerConfig(num_rounds=7), chosen))
    exec(open(os.environ["RECIPE_SERVER"]).read(), globals() | locals())
"""


@pytest.fixture(scope="module")
def serve(tmp_path_factory):
    """Makes the code the ServerApp's main function. All cases share one process."""
    folder = tmp_path_factory.mktemp("flower")
    installation = app(folder, APP)

    def serve(code):
        (folder / "server").write_text(code)
        Path(installation.log).parent.mkdir(parents=True, exist_ok=True)
        Path(installation.log).write_text("")
        return installation

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RECIPE_SERVER", str(folder / "server"))
        yield serve
        stop_processes()


def settings(**given):
    return parse_settings({"name": "t", "reward": 1, "recipe": "app", "participants": SITES, **given})


SITES, ROUNDS, WEIGHTS = 7, 4, (20, 35, 50, 10, 80, 25, 60)
MESSAGE_API = (
    *("FedAvg()", "FedProx(proximal_mu=0.1)", "FedMedian()", "FedTrimmedAvg(beta=0.3)", "Krum(num_malicious_nodes=2)"),
    *("MultiKrum(num_malicious_nodes=1, num_nodes_to_select=6)", "FedAvgM(server_momentum=0.9)"),
    *("FedAdam(eta=0.01, tau=0.01)", "FedYogi()", "FedAdagrad(eta=0.01, tau=0.01)"),
)
LEGACY_API = (
    *("FedAvg(START)", "FedMedian(START)", "FedTrimmedAvg(START, beta=0.15)", "Krum(START, num_malicious_clients=1)"),
    *("FedAvgM(START, server_learning_rate=0.5, server_momentum=0.3)", "FedAdam(START, eta=0.01, tau=0.01)"),
    *("FedYogi(START)", "FedAdagrad(START, eta=0.01, tau=0.01)"),
)
CASES = [
    *(f"strategy.{text}" for text in MESSAGE_API),
    *(f"legacy.{text}".replace("START", "initial_parameters=parameters") for text in LEGACY_API),
]

FLOWER = f"""{IMPORTS}
from types import SimpleNamespace
from flwr.common import FitRes, ndarrays_to_parameters, parameters_to_ndarrays
from flwr.supercore.task_identity import TaskIdentity
TaskIdentity.task_id = TaskIdentity.run_id = TaskIdentity.node_id = 1
legacy, steps, results = fl.server.strategy, np.load(sys.argv[1]), []
for text in sys.argv[3:]:
    model, weights = np.zeros(4, np.float32), [10] * 7 if "MultiKrum" in text else {WEIGHTS}
    parameters = ndarrays_to_parameters([model])
    chosen = eval(text)
    for number, step in enumerate(steps, 1):
        if text.startswith("legacy"):
            sent = (ndarrays_to_parameters([one]) for one in model + step)
            fits = [(None, FitRes(None, one, n, {{}})) for one, n in zip(sent, weights)]
            (model,) = parameters_to_ndarrays(chosen.aggregate_fit(number, fits, [])[0])
        else:
            grid = SimpleNamespace(get_node_ids=lambda: range(2, 9))
            sent = chosen.configure_train(number, ArrayRecord([model]), ConfigRecord(), grid)
            replies = [
                Message(RecordDict(dict(a=ArrayRecord([one]), m=MetricRecord({{"num-examples": n}}))), reply_to=message)
                for one, n, message in zip(model + step, weights, sent)
            ]
            (model,) = chosen.aggregate_train(number, replies)[0].to_numpy_ndarrays()
        model = model.astype(np.float32)
        results.append(model)
np.save(sys.argv[2], results)
"""


def task_rounds(folder, chosen, steps):
    """The models that a task's aggregation jobs make, if the clients move each base by the same steps."""
    model = {"0": np.zeros(4, np.float32)}
    recipe = RecipeSpec(name="app", digest="0" * 64, tensors=table_of(model).tensors)
    task = draft_recipe(chosen, recipe, serialize(model)).body
    weights = WEIGHTS if task.specification.weighting is Weighting.SAMPLES else (1,) * SITES
    for number, step in enumerate(steps):
        paths = [str(folder / f"sent{site}") for site in range(SITES)]
        for path, one in zip([*paths, folder / "base"], [*(model["0"] + step), model["0"]], strict=True):
            Path(path).write_bytes(serialize({"0": one}))
        job = AggregateJob(recipe.architecture_id, tuple(paths), weights, (0,) * SITES, (str(folder / "out"),))
        job = replace(job, rule=rule_settings(task.specification), manifest=TaskManifest(recipe=recipe).to_bytes())
        if terms := task.terms.optimiser:
            files = folder / "base", folder / f"moments{number - 1}" if number else "", folder / f"moments{number}"
            job = replace(job, step=OptimiserStep(server_optimiser(terms), *map(str, files)))
        run_job(job, lambda *_: None, 1)
        model = parse((folder / "out").read_bytes(), recipe.table)
        yield model["0"]


@pytest.mark.slow
def test_each_mapped_strategy_gives_flowers_models(serve, tmp_path):
    steps = np.random.default_rng(3).normal(0, 0.1, (ROUNDS, SITES, 4)).astype(np.float32)
    np.save(tmp_path / "steps.npy", steps)
    command = [PYTHON, "-c", FLOWER, tmp_path / "steps.npy", tmp_path / "theirs.npy", *CASES]
    subprocess.run(command, check=True, env=os.environ | {"FLWR_TELEMETRY_ENABLED": "0"})
    for text, theirs in zip(CASES, np.load(tmp_path / "theirs.npy").reshape(len(CASES), ROUNDS, 4), strict=True):
        code = f"run({text})" if text.startswith("legacy") else f"{text}.start(grid, model, 7)"
        declared = declared_settings(declare(serve(code), RecipeConfig()), settings())
        assert declared.settings["rounds"] == 7
        ours = list(task_rounds(tmp_path, settings(**declared.settings), steps))
        np.testing.assert_allclose(ours, theirs, rtol=0, atol=1e-6, err_msg=text)


def subclass(base, change):
    return f"""
class Own(strategy.{base}):
    def aggregate_train(self, number, replies):
        arrays, metrics = super().aggregate_train(number, replies)
        {change}
        return arrays, metrics
Own().start(grid, model)"""


LOOP = """
for number in range(5):
    content = RecordDict(dict(arrays=model, config=ConfigRecord(dict(lr={rate}))))
    replies = grid.send_and_receive([Message(content, node, "train") for node in grid.get_node_ids()])
    model = ArrayRecord([np.{function}([one.content["arrays"]["0"].numpy() for one in replies], axis=0)])
"""
NOISE = "arrays['0'] = Array(arrays['0'].numpy() + np.random.normal(0, 0.01 * (number == 3), 4))"


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (subclass("FedMedian", "print(metrics['val_dice'])"), {"rounds": 3, "combination": "median"}),
        (subclass("FedAvg", "np.save('checkpoint', arrays['0'].numpy())"), {"rounds": 3}),
        (LOOP.format(rate=1, function="mean"), {"weighting": "uniform"}),
        (
            "run(legacy.FedAvg(initial_parameters=parameters), type('Own', (workflow.SecAggWorkflow,), {})(2))",
            {"rounds": 7, "secure_aggregation": True},
        ),
        (subclass("FedAvg", NOISE), "its model of round 3 differs from FedAvg's"),
        (subclass("FedAdam", "self.eta /= 2"), "its model of round 2 differs from FedAdam's"),
        (LOOP.format(rate=1, function="median"), "its second model is not the mean"),
        (LOOP.format(rate="1 / (1 + number)", function="mean"), "another configuration than its first"),
        ("strategy.Bulyan().start(grid, model)", "Bulyan has no equivalent"),
        ("strategy.Krum(num_malicious_nodes=3).start(grid, model)", "Krum needs 9 sites"),
        ("strategy.MultiKrum(num_nodes_to_select=2).start(grid, model)", "it selects 2 models"),
        ("strategy.FedAdam(tau=0).start(grid, model)", "its tau is 0"),
    ],
)
def test_other_aggregation_code_is_probed(serve, code, expected):
    found = declare(serve(code), RecipeConfig())
    if isinstance(expected, dict):
        assert declared_settings(found, settings()).settings == expected
        assert not any("not checked" in note for note in found.notes)
        return
    with pytest.raises(TaskSettingsError, match=f'{expected}.*set combination = "mean"'):
        declared_settings(found, settings())
    replaced = declared_settings(found, settings(combination="mean"))
    assert replaced.settings.keys() <= {"rounds"}
    assert "its aggregation replaces that of" in replaced.notes[-1]


def test_since_1_47_early_stopping_is_named_as_ignored(serve):
    found = declare(serve("strategy.FedAvg().start(grid, model, should_stop=lambda *_: True)"), RecipeConfig())
    assert found.settings == {"rounds": 3}
    assert [note.partition(":")[0] for note in found.notes] == ["should_stop does not run"]


@pytest.mark.slow
def test_since_1_47_a_loop_that_polls_for_replies_by_their_ids_is_probed(serve):
    polling = "strategy.strategy_utils.send_and_receive(grid, timeout=5, messages="
    code = LOOP.format(rate=1, function="mean").replace("grid.send_and_receive(", polling)
    assert declare(serve(code), RecipeConfig()).settings == {"weighting": "uniform"}


def test_what_is_ignored_is_said(serve):
    code = subclass("FedAvg", "open('/missing')").replace(
        "Own()", "Own(fraction_train=0.5, evaluate_metrics_aggr_fn=max)"
    )
    notes = declare(serve(code.replace("model)", "model, evaluate_fn=print)")), RecipeConfig()).notes
    assert [note.partition(":")[0] for note in notes] == [
        "evaluate_fn does not run, because there is no server",
        "Own's fraction_train is ignored",
        "evaluate_metrics_aggr_fn does not run",
        "Own overrides aggregate_train, and that code does not run",
        "Own failed on made-up replies, so it was not checked",
    ]


def test_the_tasks_own_settings_take_precedence():
    app = Declaration("FedAdam", {"rounds": 3, "server_optimiser": "adam", "eta": 0.1, "tau": 1e-9})
    declared = declared_settings(app, settings(rounds=9, server_optimiser="adam", eta=0.2))
    assert declared.settings == {"tau": 1e-9}
    assert declared.notes[-1] == "Note: the task's eta replaces the app's, which is 0.1."


def test_an_own_start_keeps_its_schedule_and_each_site_gets_its_message_and_weight(serve, tmp_path):
    installation = serve("""
class Own(strategy.FedAvg):
    def configure_train(self, number, arrays, config, grid):
        config = lambda node: ConfigRecord({"lr": self.rate / number, "node": node})
        return [Message(RecordDict(dict(arrays=arrays, config=config(n))), n, "train") for n in grid.get_node_ids()]
    def start(self, grid, arrays):
        self.rate = 12
        grid.send_and_receive(self.configure_train(1, arrays, None, grid))
Own(weighted_by_key="events").start(grid, model)""")
    installation = replace(installation, node_config='{"partition-id": 3}')
    spec, tensors = describe(installation, RecipeConfig())
    learner = recipe_learner(installation, spec)
    assert learner.train(tensors, tmp_path, RecipeConfig(round=4))[1] == {"events": 3, "lr": 3, "node": 5}
    assert count_samples(installation, tmp_path, RecipeConfig()) == 3
    assert learner.measure(tensors, tmp_path, RecipeConfig()) == {}


def test_a_client_with_secure_aggregation_does_not_train_for_a_task_without(tmp_path, monkeypatch):
    (tmp_path / "server").write_text("strategy.FedAvg().start(grid, model)")
    monkeypatch.setenv("RECIPE_SERVER", str(tmp_path / "server"))
    installation = app(tmp_path, APP + "client = secure")
    spec, tensors = describe(installation, RecipeConfig())
    learner = recipe_learner(installation, spec)
    assert learner.train(tensors, tmp_path, RecipeConfig())[1]["events"] == 3
    with pytest.raises(RecipeError, match="needs secure aggregation, which the task lacks"):
        learner.train(tensors, tmp_path, RecipeConfig(is_published=True))


def test_a_server_that_creates_its_output_folder_can_run_again(serve):
    code = "os.makedirs('outputs/run')\n" + subclass("FedAvg", "open('outputs/run/best', 'w').close()")
    found = declare(serve(code), RecipeConfig())
    assert replace(found, notes=found.notes[1:]) == Declaration("Own", {"rounds": 3})
    assert found.notes[0].startswith("Own overrides aggregate_train,")


def test_an_undefined_loss_stops_only_what_needs_it(tmp_path, monkeypatch):
    (tmp_path / "server").write_text("strategy.FedAvg().start(grid, model)")
    monkeypatch.setenv("RECIPE_SERVER", str(tmp_path / "server"))
    reply = "Message(RecordDict(dict(m=MetricRecord(dict(loss=float('nan'), seen=1)))), reply_to=message)"
    installation = app(tmp_path, f"{APP}client.evaluate()(lambda message, context: {reply})")
    spec, tensors = describe(installation, RecipeConfig())
    learner = recipe_learner(installation, spec)
    assert learner.measure(tensors, tmp_path, RecipeConfig()) == {"seen": 1}
    with pytest.raises(RecipeError, match="NaN"):
        learner.evaluate(tensors, tmp_path, RecipeConfig())
