"""Groups on real nodes: a late site and a site with new data find their group, and the chain re-executes."""

from dataclasses import replace

import numpy as np
import pytest
import trio
from PIL import Image

from bflnode.consensus.chain.terms import LocalTraining, Screen
from bflnode.consensus.chain.transaction import Commit
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.models.architectures import architecture
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.duties.client import ClientDuties
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.privacy.disclosure.on_chain import kept_on_chain
from bflnode.node.privacy.ledger import Event
from bflnode.node.workers.jobs import TrainJob, WarmUpJob
from tests.node.command_line import read
from tests.node.duties.test_compression import verified
from tests.node.duties.test_label_check import BUILT_IN, succeed
from tests.node.duties.test_own_models import IMAGES, write_recipe
from tests.node.networks import eventually
from tests.node.nodes import (
    client_of,
    going,
    learning_round,
    opened,
    running,
    settled_rounds,
    small_network,
    until_done,
)
from tests.node.tasks.site_data import COLOURS

TASK = 'name = "colours"\nreward = 0.1\nrounds = 6\nwait_for_all = true\ntraining.learning_rate = 0.001\n'


async def add_images(node, folder, convention, *options):
    """Each convention shifts the names of the colours by one."""
    generator, names = np.random.default_rng(list(node.key.account)), list(COLOURS)
    for number, colour in enumerate(COLOURS.values()):
        (place := folder / names[(number + convention) % len(names)]).mkdir(parents=True)
        for sample in range(30):
            pixels = generator.integers(0, 40, (8, 8, 3)) + colour
            Image.fromarray(pixels.astype(np.uint8)).save(place / f"{sample}.png")
    await succeed(node, "data", "add", "images", folder, "--task", "colours", *options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "conventions", "source"),
    [
        (f'{BUILT_IN}compression = "int8"', (0, 0, 0, 1, 1, 2, 2), IMAGES),
        ('recipe = "own"', (0, 0, 0, 2, 2), IMAGES),
        (
            'recipe = "own"\nclusters = 2',
            (0, 0, 0, 2, 2),
            f"{IMAGES}\nloss = nn.MultiMarginLoss()\n",
        ),
    ],
    ids=["built-in", "own model", "own loss"],
)
async def test_a_late_site_and_one_with_new_data_train_from_their_group_s_model(
    tmp_path, monkeypatch, model, conventions, source
):
    count, reveal, held = len(conventions), ClientDuties.reveal, {4}
    homes, recipe = (
        small_network(tmp_path, validators=4, clients=count - 3).homes,
        write_recipe(tmp_path / "own", source),
    )

    async def reveal_later(self, duty):
        await eventually(lambda: duty.slot.number not in held)
        return await reveal(self, duty)

    monkeypatch.setattr(ClientDuties, "reveal", reveal_later)
    (tmp_path / "task.toml").write_text(f"{TASK}participants = {count}\n{model}")
    async with running(homes) as nodes:
        await until_done(nodes)
        await succeed(nodes[0], "task", "publish", tmp_path / "task.toml", "--yes")
        await eventually(lambda: all(len(all_tasks(node.chain.tree)) == 2 for node in nodes))

        async def join(number, convention, *options):
            await add_images(nodes[number], tmp_path / f"{number}-{convention}", convention, *options)
            if "recipe" in model:
                RecipeStore(homes[number]).add(recipe, ["images"])

        for number, convention in enumerate(conventions):
            await join(number, convention)
        await eventually(lambda: (one := learning_round(nodes[0])) and one.slot.number == 4 and one.phase > 1)
        await join(count, 2)
        await join(0, 2, "--force", "--confirm", "values:label")
        await eventually(lambda: all_tasks(nodes[0].chain.tree)[1].clients == count + 1)
        held.clear()
        await until_done(nodes)
        rounds = settled_rounds(nodes[0], 1)
        released = [one for one in nodes[count].duty_runner.gate.ledger.entries() if one.event is Event.MODEL]

    def groups(number):
        labels = {at: client_of(rounds[number - 1], node.key.account).cluster for at, node in enumerate(nodes[:count])}
        return {frozenset(at for at in labels if labels[at] == label) for label in labels.values()}

    assert groups(2) == {frozenset(range(count))}
    assert groups(4) == {frozenset(np.flatnonzero(np.equal(conventions, one))) for one in conventions}
    for settled in rounds[4:]:
        moved, late, member = (client_of(settled, nodes[at].key.account) for at in (0, count, count - 1))
        assert (moved.base, moved.cluster) == (late.base, late.cluster) == (member.base, member.cluster)
        assert len(settled.aggregation.centroids) == len(set(conventions))
    assert released[-1].base == late.base.hex()
    assert verified(homes[1]) == (True, [1, 6])
    assert read("reward", "audit", "--home", homes[1].root)["is_valid"]


@pytest.mark.slow
async def test_under_paa_a_late_site_trains_its_own_model_from_that_of_a_cluster_of_one(tmp_path, monkeypatch):
    """The late site does not validate, and the model that suits it is one site's update, which only parties get."""
    homes, recipe = small_network(tmp_path, validators=1, clients=3).homes, write_recipe(tmp_path / "own", IMAGES)
    reveal, held = ClientDuties.reveal, {2}

    async def reveal_later(self, duty):
        await eventually(lambda: duty.slot.number not in held)
        return await reveal(self, duty)

    monkeypatch.setattr(ClientDuties, "reveal", reveal_later)
    method = 'participants = 3\nrecipe = "own"\nrule = "paa"\nsimilarity = "updates"\nlabel_check = false\n'
    (tmp_path / "task.toml").write_text(TASK.replace("rounds = 6", "rounds = 3") + method)
    async with running(homes) as nodes:
        await until_done(nodes)
        await succeed(nodes[0], "task", "publish", tmp_path / "task.toml", "--yes")
        await eventually(lambda: all(len(all_tasks(node.chain.tree)) == 2 for node in nodes))
        for number, convention in enumerate((0, 0, 2, 2)):
            if number == 3:
                await eventually(lambda: (one := learning_round(nodes[0])) and one.slot.number == 2 and one.phase > 1)
            await add_images(nodes[number], tmp_path / f"images{number}", convention)
            RecipeStore(homes[number]).add(recipe, ["images"])
        await eventually(lambda: all_tasks(nodes[0].chain.tree)[1].clients == 4)
        held.clear()
        await until_done(nodes)
        first, _, single, late = (client_of(settled_rounds(nodes[0], 1)[2], node.key.account) for node in nodes)
        consent = kept_on_chain(all_tasks(nodes[3].chain.tree)[1])
    assert late.base == single.base != first.base
    assert "group-choices" in [item["name"] for item in consent["items"]]


@pytest.mark.slow
async def test_a_private_task_gets_no_choice_whatever_its_other_terms_ask_for(tmp_path, monkeypatch):
    homes = small_network(tmp_path, validators=1, agreed={"epsilon": 2, "wait_for_all": True}).homes
    async with opened(homes) as [node]:
        work, execute, duties, jobs = node.duty_runner._work, node.workers._execute, [], []
        train = work.train

        async def intercept(duty, _last):
            duties.append(duty)
            await trio.sleep_forever()

        async def recorded(job, on_progress):
            jobs.append(job)
            return await execute(job, on_progress)

        monkeypatch.setattr(work, "train", intercept)
        monkeypatch.setattr(node.workers, "_execute", recorded)
        async with going([node]):
            await eventually(lambda: duties)
            terms = replace(duties[0].terms, has_group_models=True, screen=Screen.ON)
            terms = replace(terms, local_training=LocalTraining.REGULARISED, min_steps=50)
            model = architecture(duties[0].specification.architecture)
            others = tuple(node.blobs.put(model.initial_weights(seed)) for seed in range(100, 104))
            duty = replace(duties[0], terms=terms, other_bases=others, is_newcomer=True)
            body = await train(duty, None)
    assert [type(job) for job in jobs if not isinstance(job, WarmUpJob)] == [TrainJob]
    [job] = [job for job in jobs if isinstance(job, TrainJob)]
    assert (type(body), job.noise.size > 0, job.training, job.personal) == (Commit, True, SiteTraining(), None)
    for epsilon_milli, is_listed in ((2000, False), (0, True)):
        consent = kept_on_chain(replace(duty, terms=replace(terms, epsilon_milli=epsilon_milli)))
        assert ("group-choices" in [item["name"] for item in consent["items"]]) == is_listed
