"""A retrained global model is compared with the last comparable one, on the site's present test rows."""

import re
import shlex
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import trio

from bflnode.fl.data.samples import load_shard
from bflnode.fl.scoring.site_scores import have_same_outcomes
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.reports.site_model_text import previous_text, previous_warning
from bflnode.node.studies.training_tables import final_table
from bflnode.node.testnets.folder import free_ports
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.nodes import by_command, running, until_done

from .test_final_scoring import scored

pytestmark = pytest.mark.slow

DICTIONARY = """
[schema.columns]
a = { centre = 0, scale = 1 }
noise = { centre = 0, scale = 1 }
ill = { levels = ["0", "1"] }
old = { levels = ["0", "1"] }
"""

TASKS = {
    "good": ("outcome=ill", 'columns=["a", "noise"]', "architecture=gam", "rounds=7"),
    "other": ("outcome=old", 'columns=["a", "noise"]'),
    "poor": ("outcome=ill", 'columns=["noise"]'),
}
"""In this order. The last one has other inputs and another model than the first, and more rows."""


def write_table(path, count):
    """A larger count adds persons."""
    a, noise, chance, old = np.random.default_rng(1).normal(size=(count, 4)).T
    rows = zip(a.round(3), noise.round(3), (3 * a > chance).astype(int), (old > 0).astype(int), strict=True)
    lines = (f"P{number},{','.join(map(str, row))}\n" for number, row in enumerate(rows))
    path.write_text("patient,a,noise,ill,old\n" + "".join(lines))
    return path


async def train(folder):
    home, table = Home(folder / "north"), write_table(folder / "rows.csv", 1200)
    (folder / "dictionary.toml").write_text(DICTIONARY)
    data = ("--schema", folder / "dictionary.toml", "--data", table, "--unit", "patient")
    read("found", "--name", "north", *data, "--port", free_ports(0, 1)[0], "--rpc-port", 0, "--home", home.root)
    async with running([home]) as [node]:
        for name, settings in TASKS.items():
            if name == "poor":
                added = await by_command(node, "data", "add", "shard", write_table(table, 1500), "--force")
                assert added.exit_code == 0, added.output
            options = (f"--set={one}" for one in ("participants=1", "min_participants=1", *settings))
            published = await by_command(node, "task", "publish", *options, "--name", name, "--approve", "--yes")
            assert published.exit_code == 0, published.output
            await until_done([node])
            await scored(node, name)
        await scored(node, "good")


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("retrained")
    trio.run(train, folder)
    return Home(folder / "north")


@pytest.fixture
def home(trained, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(trained.root))
    return trained


def scores(task):
    return read("model", "list", "--scores", "--task", task)


def test_the_last_task_with_the_same_outcome_is_scored_on_the_present_test_rows(home):
    good, other, poor = map(scores, TASKS)
    found = poor["previous"]["verdict"]

    assert ("previous" in good, "previous" in other) == (False, False)
    assert (poor["previous"]["task_number"], found["outcome"]) == (0, "worse")
    assert [(found[key], found["samples"]) for key in ("federated", "alone")] == [
        (site["scores"][0]["metrics"]["loss"], site["scores"][0]["samples"]) for site in (poor, good)
    ]
    assert read("model", "use")["model"]["task_name"] == "poor"


def test_every_report_warns_and_the_advised_command_restores_an_overwritten_model(home):
    export = ("model", "export", "--which", "global", "-o", "model.safetensors", "--force")
    read(*export, "--task", "good")
    good = Path("model.safetensors").read_bytes()
    exported = run(*export)
    assert Path("model.safetensors").read_bytes() != good

    texts = [" ".join(final_table({"north": scores("poor")}, {}, {}, "").notes)]
    with visitor(home) as browser:
        texts.append(browser.get("/tasks/2").text)
    for text in (*texts, exported.stderr, run("model").output, run(*export, "--json").stderr):
        assert " ".join(text.split()).count("the new model is clearly worse") == 1, text

    [advised] = re.findall("`bflnode (model export .*?)`", " ".join(exported.stderr.split()))
    read(*shlex.split(advised), "--force")
    assert Path("model.safetensors").read_bytes() == good


def test_the_advice_to_go_back_follows_the_models_in_service(home):
    site = scores("poor")
    served = site["previous"]["served_verdict"]
    losses = [
        next(one["metrics"]["loss"] for one in found["scores"] if one["kind"] == found["served"])
        for found in (site, scores("good"))
    ]
    assert [served["federated"], served["alone"]] == losses
    assert previous_warning(site).startswith("The model in service has")

    served["outcome"] = "better"

    assert previous_warning(site) == ""
    assert previous_warning(site, is_global=True).startswith("The global model has")


def test_without_a_clear_loss_the_comparison_is_a_line_and_no_warning(home):
    site = scores("poor")
    site["previous"]["verdict"]["outcome"] = site["previous"]["served_verdict"]["outcome"] = "cannot tell"
    assert (previous_warning(site), "test samples: no clear difference (" in previous_text(site)) == ("", True)
    site["previous"] |= {"verdict": None, "reason": "its model is no longer on this disk"}
    assert previous_text(site) == "No comparison with task 0: its model is no longer on this disk."


def test_labels_are_doubted_only_where_the_local_only_model_fails_too(home):
    assert "The local-only model is no better, so the labels may not" in scores("other")["warnings"][0]
    assert "Next step: check that this site's labels" in " ".join(
        run("model", "list", "--task", "other").stdout.split()
    )


def test_views_with_other_rows_are_not_paired(home):
    test = load_shard(DatasetStore.of(home).path("shard"), exact=False).test
    labels = np.arange(len(test)) % 2
    first = replace(test, labels=labels, class_names=("a", "b"))
    assert have_same_outcomes(first, replace(first, inputs=-first.inputs))
    assert not have_same_outcomes(first, replace(first, labels=1 - labels))
