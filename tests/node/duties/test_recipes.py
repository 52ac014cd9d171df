"""Recipe tasks on running nodes: failures of a recipe, Shapley pay, and settings that no recipe can follow."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.specification import Similarity, StrategyId
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.models.task_model import task_model
from bflnode.fl.recipes.installation import SECRET_SEEDS
from bflnode.node.duties import runner
from bflnode.node.duties.client import ClientDuties
from bflnode.node.duties.task_models import check_model
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event
from bflnode.node.tasks.task_file import STANDARD_TASK
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec
from tests.node.duties.test_final_scoring import scored
from tests.node.networks import eventually
from tests.node.nodes import (
    by_command,
    is_included,
    learning_round,
    let_pass,
    running,
    settled_rounds,
    small_network,
    until,
    until_done,
)

FAILURES = """
fault = config.node_config.get(f"round-{config.round}")
if fault == "crash":
    raise KeyError("patient 4711")
if fault == "nan":
    model["bias"] += np.nan
if fault == "hang":
    print("waiting for ever", flush=True)
    time.sleep(10_000)
"""


async def publish(node, folder, settings):
    (folder / "task.toml").write_text(f'name = "own"\nrecipe = "own"\nreward = 0.1\nparticipants = 3\n{settings}')
    result = await by_command(node, "task", "publish", folder / "task.toml", "--yes")
    assert result.exit_code == 0, result.output


def logs(home):
    return "".join(path.read_text() for path in home.root.glob("data/recipes/*/logs/*"))


@pytest.mark.slow
async def test_a_failing_recipe_costs_only_that_clients_round(tmp_path, monkeypatch):
    homes, folder = small_network(tmp_path, validators=3).homes, tiny_recipe(tmp_path / "own", in_train=FAILURES)
    for home, faults in zip(homes, [{"round-1": "crash"}, {"round-2": "nan"}, {"round-3": "hang"}], strict=True):
        RecipeStore(home).add(folder, ["shard"], node_config=faults)
    async with running(homes) as nodes:
        first = nodes[0]
        await until_done(nodes)
        await publish(first, tmp_path, "rounds = 4\nmin_participants = 2")
        task = all_tasks(first.chain.tree)[1].id
        for number, sign in enumerate(["patient 4711", "NaN", "waiting for ever"]):
            await eventually(lambda number=number, sign=sign: sign in logs(homes[number]))
            await until(first, lambda: sum(one.committed is not None for one in learning_round(first).clients) == 2)
            if number == 0:
                await eventually(lambda: "round 1 failed" in first.duty_runner.reason_against(task))
                assert "4711" not in first.duty_runner.reason_against(task)
            await let_pass(nodes, monkeypatch, lambda: learning_round(first).phase is not Phase.COMMIT)
            await until(first, lambda number=number: len(settled_rounds(first, 1)) > number)
        await until_done(nodes)
        missed = [
            [at for at, node in enumerate(nodes) if not is_included(one, node.key.account)]
            for one in settled_rounds(first, 1)
        ]
        assert missed == [[0], [1], [2], []]
        losses = [one.metrics["received"]["loss"] for one in first.journal.entries() if one.task == task.hex()]
        assert losses[-1] < losses[0]
    assert "in train" in logs(homes[0])
    assert "in train" in logs(homes[2])


@pytest.mark.slow
async def test_a_recipe_is_screened_on_request_and_its_warnings_reach_only_the_owner(tmp_path):
    faulty = """
if config.node_config.get("faulty"):
    from bflnode_runner.channel import alert
    alert("bias is odd")
    model["bias"] += 1000
"""
    homes, folder = small_network(tmp_path, validators=3).homes, tiny_recipe(tmp_path / "own", in_train=faulty)
    for home in homes:
        RecipeStore(home).add(folder, ["shard"], node_config={"faulty": home is homes[0]})
    async with running(homes) as nodes:
        first = nodes[0]
        await until_done(nodes)
        await publish(first, tmp_path, 'rounds = 1\nscreen = "on"\nwait_for_all = true\nmin_participants = 2')
        await until_done(nodes)
        (settled,) = settled_rounds(first, 1)
        assert [is_included(settled, node.key.account) for node in nodes] == [False, True, True]
        assert "task 1 ('own'): bias is odd" in (await by_command(first, "health")).output
        for command in (("task", "result", "own"), ("model", "get", "--task", "own")):
            assert "bias is odd" in (await by_command(first, *command, "-o", tmp_path / command[0])).output
        assert "bias is odd" in (await by_command(first, "task", "show", "own", "--json")).stdout
        assert "bias is odd" not in str(first.watch.warnings(is_owner=False))


@pytest.mark.slow
async def test_a_recipes_processes_end_with_its_cancelled_task(tmp_path, monkeypatch):
    monkeypatch.setattr("bflnode.node.runtime.node.BASELINE_NICENESS", 0)  # or a busy machine starves the baseline
    homes, folder = small_network(tmp_path, validators=3, control=True).homes, tiny_recipe(tmp_path / "own")
    with (folder / "recipe.py").open("a") as source:
        source.write("BASELINE = True\nprint('process', os.getpid())")
    for home in homes:
        RecipeStore(home).add(folder, ["shard"], validates=True)

    def alive():
        started = re.findall(r"process (\d+)", "".join(map(logs, homes)))
        return [number for number in started if Path("/proc", number).exists()]

    async with running(homes) as nodes:
        first = nodes[0]
        await until_done(nodes)
        await publish(first, tmp_path, f'rounds = 30\npay = "shapley"\nvalidation = "{homes[0].test_set}"')
        await until(first, lambda: settled_rounds(first, 1))
        assert alive()
        assert (await by_command(first, "task", "cancel", "own")).exit_code == 0
        await until(first, lambda: all_tasks(first.chain.tree)[1].status in (TaskStatus.DONE, TaskStatus.CANCELLED))
        assert (await scored(first, "own"))["status"] == "scored"
        await eventually(lambda: not alive())
    kinds = len(list(homes[0].root.glob("data/recipes/*/logs/*")))
    assert kinds == 3, "training, the baseline and validation each have a log"


async def never_reveal(*_):
    await trio.sleep_forever()


@pytest.mark.slow
async def test_a_node_that_restarts_reveals_the_random_model_that_it_committed_to(tmp_path, monkeypatch):
    homes = small_network(tmp_path, validators=3, rounds=1).homes
    folder = tiny_recipe(tmp_path / "own", in_train="model['bias'] += np.random.normal(size=10)\nprint('trained')")
    for home in homes:
        RecipeStore(home).add(folder, ["shard"])
    async with running(homes) as nodes:
        await until_done(nodes)
        with monkeypatch.context() as held:
            held.setattr(ClientDuties, "reveal", never_reveal)
            await publish(nodes[0], tmp_path, "rounds = 1")
            await until(nodes[0], lambda: getattr(learning_round(nodes[0]), "phase", None) is Phase.REVEAL)
            await eventually(lambda: all(getattr(learning_round(one), "phase", None) is Phase.REVEAL for one in nodes))
    async with running(homes) as nodes:
        await until_done(nodes)
        (settled,) = settled_rounds(nodes[0], 1)
        assert [is_included(settled, node.key.account) for node in nodes] == [True] * 3
    assert [logs(home).count("trained") for home in homes] == [1] * 3
    entries = DatasetStore(homes[0]).ledger.entries(settled.slot.task.hex())
    assert [entry.note for entry in entries if entry.event is Event.MODEL] == [SECRET_SEEDS]


@pytest.mark.slow
async def test_shapley_pay_waits_for_approvals_and_gives_a_harmful_client_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "RECONSIDER_S", 0.1)
    homes, folder = small_network(tmp_path, validators=3, alpha=0).homes, tiny_recipe(tmp_path / "own")
    source, broken = (folder / "recipe.py").read_text(), tmp_path / "broken"
    source += f"\nplain = build_model\ndef build_model():\n    assert not os.path.exists({str(broken)!r})\n"
    source += "    return plain()\n"
    (folder / "recipe.py").write_text(source.replace("0.5 *", 'config.node_config["rate"] *'))
    for home, rate in zip(homes, (0.5, 0.5, -0.005), strict=True):
        sandbox = home is not homes[0] and not bubblewrap_obstacle()  # validators must agree with and without it
        RecipeStore(home).add(folder, ["shard"], validates=rate > 0, node_config={"rate": rate}, sandbox=sandbox)
    async with running(homes) as nodes, trio.open_nursery() as nursery:
        await until_done(nodes)
        nursery.start_soon(
            publish, nodes[0], tmp_path, f'rounds = 1\npay = "shapley"\nvalidation = "{homes[0].test_set}"'
        )
        await until(nodes[0], lambda: len(all_tasks(nodes[0].chain.tree)) == 2)
        task = all_tasks(nodes[0].chain.tree)[1].id
        await eventually(lambda: "--validate" in nodes[2].duty_runner.reason_against(task))
        assert all_tasks(nodes[0].chain.tree)[1].status is TaskStatus.PROPOSED

        broken.touch()
        assert (await by_command(nodes[2], "recipe", "add", folder, "--validate", "--no-sandbox")).exit_code == 0
        await eventually(lambda: "cannot build the model" in nodes[2].duty_runner.reason_against(task))
        refused = await by_command(nodes[2], "task", "approve", "own")
        assert (refused.exit_code, "cannot build the model" in refused.stderr) == (1, True)
        assert all_tasks(nodes[0].chain.tree)[1].status is TaskStatus.PROPOSED

        broken.unlink()
        RecipeStore(homes[2]).add(folder, ["shard"], sandbox=sandbox)
        await until_done(nodes)
        paid = [SHAPLEY_VALUES.get(nodes[0].chain.tree, task + node.key.account).amount for node in nodes]
        assert min(paid[:2]) > paid[2] == 0


@pytest.mark.parametrize(
    ("changes", "terms", "feature"),
    [
        ({"similarity": Similarity.PROTOTYPES}, {}, "prototypes"),
        ({"rule": StrategyId.PRIOR_ROWS}, {}, "prior-rows"),
        ({}, {"epsilon_milli": 1}, "epsilon"),
        ({}, {"schema": BlobId(b"s" * 32)}, "a schema"),
    ],
)
def test_validators_refuse_settings_that_a_recipe_cannot_follow(tmp_path, changes, terms, feature):
    recipe = tiny_spec(tiny_recipe(tmp_path / "own"))
    model = task_model(recipe.architecture_id, TaskManifest(recipe=recipe).to_bytes())
    task = replace(STANDARD_TASK, model_bytes=model.size_bytes, rule=StrategyId.PAA, similarity=Similarity.UPDATES)
    check_model(task, BFLN_TERMS, model)
    with pytest.raises(ValueError, match=f"cannot be used with {feature}"):
        check_model(replace(task, **changes), replace(BFLN_TERMS, **terms), model)
