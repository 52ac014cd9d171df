"""A recipe task in every view: its metrics, its model's label, and the reason why it was not accepted."""

from dataclasses import replace

import numpy as np
import pytest
from prometheus_client.parser import text_string_to_metric_families

from bflnode.client import connect, metric
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.data.manifest import RecipeSpec, TaskManifest
from bflnode.fl.tensors.weights import DType, TensorSpec, serialize
from bflnode.node.api.named_metrics import format_metric, stage_metrics
from bflnode.node.cli.console.measures import metric_cell
from bflnode.node.dashboard.chart import chart
from bflnode.node.journal import Journal
from bflnode.node.reports.site_model_text import score_headings
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from tests.consensus.economy.contract_harness import VALUED_TERMS, accept, cancel
from tests.node.cli.console.test_event_files import shown
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.manifest_homes import published, requester_home
from tests.node.nodes import opened

RECIPE = RecipeSpec(name="unet", digest="ab" * 32, tensors=(TensorSpec("w", DType.F32, (2,)),))
MANIFEST = TaskManifest(recipe=RECIPE)
WEIGHTS = serialize({"w": np.ones(2, np.float32)})
DICE = 'dice <b>[/x] "肝"'


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    harness = published(MANIFEST, RECIPE.architecture_id, WEIGHTS)
    home = requester_home(tmp_path_factory.mktemp("metrics") / "home", harness, MANIFEST.to_bytes(), WEIGHTS)
    for number, dice in enumerate((0.5, 0.75), 1):
        reported = {"received": {"loss": 3e4, DICE: 0.25}, "post": {"loss": 2e4 / number, DICE: dice}}
        Journal(home.rounds).update(Slot(harness.task_id, number, 0), reported=reported)
    return home


def test_commands_and_the_client_show_a_recipes_metrics(home, tmp_path):
    status = run("status", "--home", home.root).stdout
    assert f"test {DICE}  round 2: received 0.2500, after training 0.7500\n" in status
    assert "accuracy" not in status
    journal = run("journal", "--full", "--home", home.root, "--tensorboard", tmp_path).stdout
    assert f"{DICE} 2 1 0.2500 0.7500 - loss 1 1 30000 20000" in " ".join(journal.split())
    assert f"{DICE} 2 0.2500 0.7500 Test {DICE}" in " ".join(run("journal", "--home", home.root).stdout.split())
    assert shown(next(tmp_path.iterdir()))[f"post_{DICE}"] == [(1, 0.5), (2, 0.75)]
    with connect(home.root) as node:
        assert metric(node.journal(), DICE).tolist() == [0.5, 0.75]
        assert metric_cell(node.status()["accuracy"], "post") == f"{DICE} 0.7500"


def test_the_dashboard_draws_each_metric_and_escapes_its_name(home):
    with visitor(home) as browser:
        page = browser.get("/me").text
        assert "recipe unet (abababababab)" in browser.get("/tasks/order").text
    assert (page.count("<figure>"), ">0.7500</td>" in page, "dice &lt;b&gt;" in page) == (2, True, True)
    assert "dice <b>" not in page
    assert "ccuracy" not in page


async def test_only_the_owner_reads_a_recipes_metrics(home):
    async with opened([home]) as [node]:
        methods = RpcMethods(node, "")
        families = {one.name: one for one in text_string_to_metric_families((await methods.metrics()).decode())}
        samples = families["bflnode_model_metric"].samples
        assert {one.labels["metric"]: one.value for one in samples if one.labels["kind"] == "post"}[DICE] == 0.75
        assert b"dice" not in await PublicMethods(node, "").metrics()
        for method in ("status", "journal"):
            assert "dice" in str(await methods.call(method, {}))
        assert "dice" not in str(await PublicMethods(node, "").call("status", {}))


@pytest.mark.parametrize("values", [(0.0, 0.0), (5.0, 5.0), (-3e9, 2.0), (1e-9, 3e-9), (87.0, 91.0), (1e308, 0.0, 1.0)])
@pytest.mark.parametrize("name", ["accuracy", "r2"])
def test_any_values_fit_the_chart(name, values):
    drawn = chart([{"number": 1, "metrics": {"post": {name: value}}} for value in values], name)
    assert all(drawn.ticks[-1].y <= point.y <= drawn.ticks[0].y for point in drawn.lines[0].points)
    assert 2 <= len({tick.text for tick in drawn.ticks}) == len(drawn.ticks) <= 6


def test_accuracy_is_a_named_metric_also_in_stored_reports():
    assert stage_metrics({"post_accuracy": 0.5, "post": None}, "post") == {"accuracy": 0.5}
    assert [format_metric("accuracy", value) for value in (0.5, 87.0, None)] == ["50.0 %", "87.00", "-"]


@pytest.mark.parametrize(
    ("accepting", "is_withdrawn", "reason"),
    [
        (
            (0,),
            False,
            "too few validators approved the recipe in time, and the escrow of 20.000000 tokens was refunded",
        ),
        ((0, 1, 2), False, "no computing centre approved the recipe in time, and the escrow of 20.000000 tokens"),
        ((3, 0, 1), False, ""),
        ((0,), True, ""),
    ],
)
def test_an_unaccepted_task_states_the_reason_and_the_refund(tmp_path, accepting, is_withdrawn, reason):
    centre = published(MANIFEST, RECIPE.architecture_id, WEIGHTS).account(3)
    harness = published(
        MANIFEST, RECIPE.architecture_id, WEIGHTS, replace(VALUED_TERMS, centres=(centre,), approval_ms=20_000)
    )
    accept(harness, *accepting)
    if is_withdrawn:
        cancel(harness)
    while harness.task.status is not TaskStatus.CANCELLED:
        harness.wait(60_000)
    show = ("task", "show", "order", "--home", requester_home(tmp_path / "home", harness).root)
    assert bool(read(*show)["status_reason"]) == bool(reason)
    assert reason in run(*show).stdout
    assert read(*show)["model_label"] == RECIPE.architecture_id, "the manifest has not arrived"


def test_the_table_of_scores_omits_a_trainers_timings_and_repeated_columns():
    metrics = {"loss": 1.0, "eval_loss": 1.0, "accuracy": 0.5, "eval_accuracy": 0.6, "eval_runtime": 2.0, "epoch": 0.0}
    assert score_headings({"scores": [{"metrics": metrics}]})[4:] == ["accuracy", "eval_accuracy", "loss"]
