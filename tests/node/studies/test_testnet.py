"""Testnets from Python, with real node processes."""

import gc
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest
import torch
from sklearn.datasets import load_digits

import bflnode
from bflnode.datasets import load_shard
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.testnets.processes import poll
from bflnode.node.testnets.site_data import read_sites
from bflnode.studies import StudyError, connect, start_testnet
from tests.e2e import notebook
from tests.fl.recipes.tiny import tiny_recipe
from tests.installation import ROOT
from tests.node.command_line import read
from tests.ready_python import RECIPE_IMPORTS, starting_at_once

DIGITS = load_digits()
PAIR = DIGITS.images[:400, None] / 16, DIGITS.target[:400]


def processes_of(directory):
    """The launcher and its forks. Under the fork server, only their logs show the folder."""
    found, log_folders = [], {directory / "run", *directory.glob("*/run")}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_named = bytes(directory) in (process / "cmdline").read_bytes()
            if is_named or (process / "fd/2").readlink().parent in log_folders:
                found.append(process.name)
    return found


def accuracy_at(node, model):
    test = load_shard(node.home.shard).test
    return (model.predict(torch.tensor(test.inputs)).astype(str) == np.array(test.class_names)[test.labels]).mean()


@pytest.mark.slow
def test_the_notebook_trains_an_own_model_and_leaves_only_its_folder():
    names = {"__name__": "__main__"}
    with starting_at_once(*RECIPE_IMPORTS):
        shown = [notebook.run_cell(cell, names) for cell in notebook.cells(ROOT / "examples/own_model.ipynb")]
    directory, rows = names["net"].directory, names["results"].accuracy().records

    assert ["<table" in one for one in shown] == [True, True, True, False, False]
    assert (names["model"].predict(names["images"][600:]) == names["labels"][600:]).mean() > 0.8
    assert [(row["round"], row["local_only"] > 0.5) for row in rows] == [(5, True)] * 4
    assert processes_of(directory) == []
    names.clear()
    gc.collect()
    assert connect(directory / "node0").training(0).wait().model() is not None


@pytest.mark.slow
def test_a_built_in_model_trains_once_and_an_interrupt_stops_every_process(tmp_path):
    lines = []
    with suppress(KeyboardInterrupt), start_testnet(PAIR, 3, report=lines.append) as net:
        assert len(processes_of(net.directory)) > 3
        with pytest.raises(StudyError, match=r"cancelled, because node0 cannot take part: .* expects \(1, 9, 9\)"):
            net.train("mlp/1x9x9/10")
        with pytest.raises(StudyError, match="without an encoder or an intensity range"):
            net.train(intensity=[0, 100])
        with pytest.raises(StudyError, match="`sandbox_read` belongs to your own model"):
            net.train(sandbox_read=tmp_path)
        settings = {"rounds": 2, "reward": 3, "pay": "shapley", "validation": PAIR}
        task = net.train(**settings)
        results = task.wait(300)
        assert net.train(**settings).id == task.id

        real = connect(net.directory / "node1", report=lines.append)
        unapproved = real.train("linear", rounds=1)
        with pytest.raises(TimeoutError, match=r"training\(2\)\.wait"):
            unapproved.wait(0)
        for node in net.nodes.values():
            home = "--home", node.home.root
            assert poll(lambda home=home: read("task", "list", *home)[2:] or None, 60)
            read("task", "approve", 2, *home)
        assert [row["site"] for row in unapproved.wait(300).accuracy().records] == ["node1"]
        raise KeyboardInterrupt

    assert processes_of(net.directory) == []
    assert sum(line.startswith("Published") for line in lines) == 3
    rows = results.accuracy().records
    assert {row["site"]: row["personalised"] for row in rows} == {
        name: accuracy_at(node, results.model(name)) for name, node in net.nodes.items()
    }
    assert all(row["local_only"] is not None for row in results.history("loss").records)
    assert [list(row) for row in results.clusters().records] == [["round", *net.nodes]] * 2
    assert sum(row["total"] for row in results.pay().records) == pytest.approx(6, abs=1e-4)
    assert bflnode.load_model(results.save(tmp_path / "model")).id == real.training(task.name).wait().model().id
    with pytest.raises(FileExistsError):
        results.save(tmp_path / "model", "node0")


@pytest.mark.slow
def test_code_is_approved_only_for_the_data_of_a_tasks_sites(short_path):
    def build():
        return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))

    def approved():
        stores = {name: RecipeStore(node.home) for name, node in net.nodes.items()}
        return {name: sorted(list(one.datasets) for one in store.approvals()) for name, store in stores.items()}

    config = {"training": {"control": False, "sandbox": False}}
    with start_testnet(sites=dict.fromkeys("abc", PAIR), config=config, directory=short_path / "net") as net:
        failing = tiny_recipe(short_path / "code", in_train="raise ValueError")
        with pytest.raises(StudyError, match="too few sites can train"):
            net.train(recipe=str(failing), sites=["a"], rounds=1).wait(120)
        assert approved() == {"a": [["shard"]], "b": [], "c": []}

        assert net.train(build, sites=["b"], rounds=1).wait(300).save(short_path / "model.pt2").is_file()
        assert approved() == {"a": [[], ["shard"]], "b": [["shard"]], "c": []}

        net.train(build, sites=["a", "b"], rounds=1, pay="shapley", validation=PAIR).wait(300)
        assert approved()["c"] == [[]]  # as a validator


def test_sites_with_different_classes_get_the_same_labels():
    inputs = np.zeros((20, 3))
    sites = read_sites({"a": (inputs, ["cat", "dog"] * 10), "b": (inputs, ["dog", "ant"] * 10)}, TableOptions(), 0)

    assert {shard.train.class_names for shard in sites.values()} == {("ant", "cat", "dog")}
    assert [tuple(shard.train.histogram()) for shard in sites.values()] == [(0, 8, 8), (8, 0, 8)]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "give a dataset"),
        ({"data": PAIR, "sites": 1}, "has 2 to"),
        ({"data": iter(PAIR)}, "not a dataset"),
        ({"data": (PAIR[0], PAIR[1][:5])}, "one class for each"),
        ({"data": PAIR, "outcome": "y"}, "column of a DataFrame"),
        ({"data": "absent.npz"}, "does not exist"),
        ({"sites": {"../a": PAIR, "b": PAIR}}, "cannot name a site"),
        ({"sites": {"a": PAIR, "b": PAIR}, "alpha": 1}, "leave it out"),
        ({"sites": {"a": PAIR, "b": (PAIR[0][..., :4], PAIR[1])}}, "give all sites the same"),
        ({"data": PAIR, "config": {"training": {"devise": "cpu"}}}, "devise"),
    ],
)
def test_bad_arguments_are_refused_and_leave_no_process(arguments, message, short_path):
    with pytest.raises(StudyError, match=message):
        start_testnet(**arguments, directory=short_path)

    assert processes_of(short_path) == []
