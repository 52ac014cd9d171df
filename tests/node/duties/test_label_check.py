"""The label check on real nodes, whose sites import folders of images."""

import re
from dataclasses import replace

import numpy as np
import pytest
from PIL import Image

from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.config.home import Home
from bflnode.node.duties.client import ClientDuties
from bflnode.node.findings.label_warnings import label_warning, record_warning
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.privacy.ledger import Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.rpc.vital_signs import basic_signs
from tests.node.command_line import read, run
from tests.node.duties.test_compression import verified
from tests.node.duties.test_final_scoring import scored
from tests.node.duties.test_own_models import IMAGES, write_recipe
from tests.node.duties.test_recipes import never_reveal
from tests.node.networks import eventually
from tests.node.nodes import by_command, client_of, learning_round, running, settled_rounds, small_network, until_done
from tests.node.rpc.test_vital_signs import values as metric_values
from tests.node.tasks.site_data import COLOURS

FIRST, SECOND, _ = COLOURS
CONFUSION = f"in dataset images, the other sites' joint model confuses this site's {FIRST!r} with {SECOND!r}"
TASK = 'name = "colours"\nreward = 0.1\nparticipants = 3\nwait_for_all = true\ntraining.learning_rate = 0.01\n'
BUILT_IN = f'architecture = "mlp/3x8x8/3"\nclasses = {list(COLOURS)}\n'


def write_folders(folder, seed, *, is_swapped):
    generator, renamed = np.random.default_rng(seed), {FIRST: SECOND, SECOND: FIRST} if is_swapped else {}
    for name, colour in COLOURS.items():
        (place := folder / renamed.get(name, name)).mkdir(parents=True)
        for number in range(30):
            pixels = generator.integers(0, 40, (8, 8, 3)) + colour
            Image.fromarray(pixels.astype(np.uint8)).save(place / f"{number}.png")
    return folder


async def succeed(node, *arguments):
    result = await by_command(node, *arguments)
    assert result.exit_code == 0, result.output


async def health(node):
    return " ".join((await by_command(node, "health")).output.split())


async def start_task(nodes, folder, settings):
    """The first node has swapped two class folders."""
    await until_done(nodes)
    (folder / "task.toml").write_text(TASK.replace("= 3", f"= {len(nodes)}") + settings)
    await succeed(nodes[0], "task", "publish", folder / "task.toml", "--yes")
    for seed, node in enumerate(nodes):
        await eventually(lambda node=node: len(all_tasks(node.chain.tree)) == 2)
        images = write_folders(folder / f"images{seed}", seed, is_swapped=not seed)
        await succeed(node, "data", "add", "images", images, "--task", "colours")


@pytest.fixture
def hold_round(monkeypatch):
    """A function that keeps all nodes from revealing in a round; 0 for none."""
    reveal = ClientDuties.reveal

    def hold(number):
        monkeypatch.setattr(
            ClientDuties,
            "reveal",
            lambda self, duty: (never_reveal if duty.slot.number == number else reveal)(self, duty),
        )

    return hold


def is_held(nodes, number):
    rounds = map(learning_round, nodes)
    return all(one and (one.slot.number, one.phase) == (number, Phase.REVEAL) for one in rounds)


def reports(node):
    return [entry for entry in node.duty_runner.gate.ledger.entries() if entry.event is Event.LABEL_CHECK]


@pytest.mark.slow
async def test_a_site_with_swapped_folders_is_told_once_and_left_out_until_it_corrects_them(
    tmp_path, hold_round, caplog
):
    homes = small_network(tmp_path, validators=4).homes
    hold_round(2)
    async with running(homes) as nodes:
        await start_task(nodes, tmp_path, f'{BUILT_IN}rounds = 4\ncompression = "int8"\nclusters = 2\nshared = 0.3')
        await eventually(lambda: is_held(nodes, 2))
        assert f"{CONFUSION}, so its updates can be left out unpaid" in await health(nodes[0])
    hold_round(3)
    async with running(homes) as nodes:
        await eventually(lambda: is_held(nodes, 3))
        assert CONFUSION in await health(nodes[0])
        views = {verb: " ".join((await by_command(nodes[0], verb)).output.split()) for verb in ("status", "health")}
        views["model"] = " ".join((await by_command(nodes[0], "model", "--task", "1")).output.split())
        assert "unpaid in round 2 of task 1 ('colours'): label check failed" in views["status"]
        assert f"{CONFUSION}, so its update was left out unpaid in round 2" in views["model"]
        assert "can be left out" not in str(views)
        assert (views["health"].count("confirm them"), views["health"].count("same remedy as above")) == (1, 1)
        assert "confuses" not in str([nodes[0].watch.warnings(is_owner=False), nodes[1].watch.warnings()])
        assert "a task with" not in await health(nodes[0])
        corrected = write_folders(tmp_path / "corrected", 0, is_swapped=False)
        advice = re.search("`bflnode (data add .*?)`", await health(nodes[0]))[1]
        asked = await by_command(nodes[0], *(corrected if word == "SOURCE" else word for word in advice.split()))
        await succeed(nodes[0], *re.search("`bflnode (data add .* --confirm values:label)`", asked.output)[1].split())
        assert advice not in await health(nodes[0])
    hold_round(0)
    async with running(homes) as nodes:
        await until_done(nodes)
        assert "confuses" not in await health(nodes[0])
        rounds, released = settled_rounds(nodes[0], 1), reports(nodes[0])
        gate, context = nodes[0].duty_runner.gate, nodes[0].duty_runner.context()
        task = context.task(released[0].task)
        with pytest.raises(PolicyError, match="no report of the label check"):
            gate.release(context, replace(task, terms=replace(task.terms, epsilon_milli=1000)), released[0])
    own = [client_of(settled, nodes[0].key.account) for settled in rounds]
    paid, unpaid = (Exclusion.NONE, True), (Exclusion.LABELS, False)
    assert [(one.exclusion, one.gross > 0) for one in own] == [paid, unpaid, unpaid, paid]
    assert [len(settled.included) for settled in rounds] == [4, 3, 3, 4]
    assert own[2].base in rounds[1].aggregation.outputs, "made without its update; as a newcomer it chooses which"
    assert [int(entry.note) for entry in released] == [one.revealed.label_report for one in own[1:]]
    assert caplog.text.count("confuses") == caplog.text.count(CONFUSION) == 1
    assert "first check whether" not in caplog.text
    assert verified(homes[1]) == (True, [1, 4])
    assert read("reward", "audit", "--home", homes[1].root)["is_valid"]


@pytest.mark.slow
async def test_a_site_that_confirms_its_labels_is_included_again_also_after_a_restart_and_in_another_task(
    tmp_path, hold_round
):
    homes = small_network(tmp_path, validators=4).homes
    hold_round(2)
    async with running(homes) as nodes:
        await start_task(nodes, tmp_path, f"{BUILT_IN}rounds = 4\nclusters = 1")
        await eventually(lambda: is_held(nodes, 2))
        advice = re.search("`bflnode (data labels .*?)`", await health(nodes[0]))[1]
        await succeed(nodes[0], *advice.split())
        assert "confuses" not in await health(nodes[0])
    hold_round(0)
    async with running(homes) as nodes:
        await until_done(nodes)
        (tmp_path / "next.toml").write_text(
            f"{TASK.replace('colours', 'next').replace('= 3', '= 4')}{BUILT_IN}rounds = 2"
        )
        await succeed(nodes[0], "task", "publish", tmp_path / "next.toml", "--yes")
        await eventually(lambda: all(len(all_tasks(node.chain.tree)) == 3 for node in nodes))
        await until_done(nodes)
        rounds = [*settled_rounds(nodes[0], 1), *settled_rounds(nodes[0], 2)]
        assert [entry.round for entry in reports(nodes[0])] == [2]
    own = [client_of(settled, nodes[0].key.account) for settled in rounds]
    paid, unpaid = (Exclusion.NONE, True), (Exclusion.LABELS, False)
    assert [(one.exclusion, one.gross > 0) for one in own] == [paid, unpaid, paid, paid, paid, paid]
    assert verified(homes[1]) == (True, [1, 4, 2])


@pytest.mark.slow
async def test_by_default_a_site_is_warned_at_once_and_reports_only_from_round_five(tmp_path, caplog):
    async with running(small_network(tmp_path, validators=4).homes) as nodes:
        await start_task(nodes, tmp_path, f"{BUILT_IN}rounds = 5")
        await until_done(nodes)
        assert [entry.round for entry in reports(nodes[0])] == [5]
        own = [client_of(settled, nodes[0].key.account) for settled in settled_rounds(nodes[0], 1)]
    first, second, *later = (one.exclusion for one in own)
    assert second in (Exclusion.NONE, Exclusion.DISAGREES)  # with some batch orders, screening finds the update opposed
    assert [first, *later] == [Exclusion.NONE] * 3 + [Exclusion.LABELS]
    assert f"learning round 2 of task 'colours': {CONFUSION}, so from round 5 it can go unpaid" in caplog.text


@pytest.mark.slow
async def test_two_sites_with_an_own_model_are_both_warned_and_report_nothing(tmp_path):
    homes, folder = small_network(tmp_path, validators=2).homes, write_recipe(tmp_path / "own", IMAGES)
    async with running(homes) as nodes:
        await start_task(nodes, tmp_path, 'recipe = "own"\nrounds = 2')
        for home in homes:
            RecipeStore(home).add(folder, ["images"])
        await until_done(nodes)
        for node in nodes:
            assert CONFUSION in await health(node)
            assert reports(node) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [[], ["--architecture", "trees", "--epsilon", "0", "--rounds", "12"]], ids=["private", "trees"]
)
async def test_without_reports_only_the_operator_reads_that_an_outcome_may_be_reversed(tmp_path, caplog, settings):
    names, generator = ("east", "north", "west"), np.random.default_rng(1)
    (sites := tmp_path / "sites").mkdir()
    for name in names:
        values = generator.normal(size=(300 if name == "west" else 900, 2))
        events = (generator.logistic(size=len(values)) < 2 * values.sum(axis=1)) != (name == "west")
        rows = (f"{a:.2f},{b:.2f},{event:d}\n" for (a, b), event in zip(values.tolist(), events.tolist(), strict=True))
        (sites / f"{name}.csv").write_text("a,b,event\n" + "".join(rows))
    (sites / "west.toml").write_text('value.event.0 = "0"\nvalue.event.1 = "1"\n')  # a wrong confirmation
    made = run("testnet", "init", "--sites", sites, "--outcome", "event", *settings, "-o", tmp_path / "net")
    assert made.exit_code == 0, made.output

    async def is_told(node):
        return "may be reversed" in str((await scored(node))["warnings"]), "may be reversed" in await health(node)

    async with running([Home(tmp_path / "net" / name) for name in names]) as nodes:
        await until_done(nodes)
        assert [await is_told(node) for node in nodes] == [(False, False), (False, False), (True, True)]
        west = nodes[2]
        assert "reversed" not in str(west.watch.warnings(is_owner=False))
        assert reports(west) == []
        for is_owner, value in (True, 1), (False, None):
            assert metric_values(basic_signs(west, is_owner=is_owner)).get("bflnode_warning labels") == value
        await succeed(west, "data", "labels", "shard", "--confirm")
        assert await is_told(west) == (False, False)
    assert caplog.text.count("may be reversed") == 1


def test_an_episode_begins_with_the_first_finding_on_a_version_of_the_dataset(tmp_path):
    home, task = Home(tmp_path), bytes(32)
    home.own_models.parent.mkdir()
    findings = enumerate([("old", "a"), ("old", "b"), ("new", "b"), ("new", "c")], 2)
    assert [at for at, finding in findings if record_warning(home, Slot(task, at, 0), *finding)] == [2, 4]
    assert label_warning(home, task).text == "c"
