"""Class rates and final scores on a testnet whose outcome is rare, and rarer at one site."""

import json
import re
from html import escape
from itertools import product

import numpy as np
import pytest
import torch

import bflnode
from bflnode.datasets import load_shard
from bflnode.studies import StudyError, start_testnet
from tests.fl.serving.export.test_graphs import run_onnx, run_torch
from tests.node.command_line import complaint, read, run

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_recipes")]


def patients(count, rate, seed):
    draw = np.random.default_rng(seed)
    is_ill = np.arange(count) < rate * count
    inputs = draw.normal(0.35 + 0.25 * is_ill[:, None, None, None], 0.2, (count, 1, 1, 2)).clip(0, 1)
    return inputs.astype("f"), np.where(is_ill, "ill", "well")


RESULT = "task result --described"

NEW = torch.tensor(patients(2000, 0.1, 2)[0])


@pytest.fixture(scope="module")
def trained():
    said = []
    sites = {"a": patients(1000, 0.05, 0), "b": patients(500, 0.2, 1)}
    with start_testnet(sites=sites, seed=1, report=said.append) as net:
        tasks = [net.train("linear", rounds=2, learning_rate=0.05, name="risk")]
        tasks.append(net.train("linear", rounds=1, learning_rate=1e-6, rule="paa", similarity="updates", name="idle"))
        results = [task.wait(300) for task in tasks]
        net.train("linear", rounds=1, rule="paa", similarity="updates", initial="risk", name="later").wait(300)
        return net, *results, said


def mean_risk(model):
    return model(NEW).softmax(1)[:, 0].mean().item()


def test_each_column_is_the_score_of_the_call_in_its_note(trained):
    net, results, *_ = trained
    table = results.accuracy("loss")
    calls = dict(re.findall(r"^(\w+): (model\(.*?\))", "\n".join(table.notes), re.MULTILINE))

    assert table.headings[2:-1] == [*calls] == ["global", "global_site", "personalised", "local_only"]
    shown = ["site", "round", "global", "personalised", "local_only", "served"]
    assert str(table).splitlines()[1].split() == re.findall("<th>(.*?)</th>", table.to_html()) == shown
    means = [np.mean([row["global_site"] for row in table.records])]
    assert [*map(float, re.findall(r"rates: mean ([\d.]+)", " ".join(table.notes)))] == pytest.approx(means, abs=1e-3)
    for row in table.records:
        test = load_shard(net.nodes[row["site"]].home.shard).test
        for column, call in calls.items():
            model = eval(call, {"model": results.model, "SITE": row["site"]})
            loss = torch.nn.functional.cross_entropy(model(torch.tensor(test.inputs)), torch.tensor(test.labels))
            assert loss.item() == pytest.approx(row[column], rel=1e-4), column
        assert "received" in row, "a key of version 0.5"


def test_a_temporary_testnet_prints_summaries_and_keeps_the_details(trained):
    net, results, _, said = trained
    table = results.accuracy()

    assert len(table.details) >= len(table.headings[2:-1])
    assert [note in str(table) for note in table.notes] == [note not in table.details for note in table.notes]
    assert all(escape(note) in table.to_html() for note in table.notes)
    assert "Published task 0 (risk). `training(0).on_chain()` lists what the chain keeps about each site." in said
    assert [line for line in said if line.startswith("Kept on")] == []
    assert net.training(0).on_chain()[0].startswith("Kept on the chain for good: each site's participation")


def test_every_way_gives_every_site_the_same_model_with_the_pooled_rates(trained, tmp_path, monkeypatch):
    net, results, _, said = trained
    monkeypatch.chdir(tmp_path)
    model, files = results.model(), [results.save("saved")]
    for site, line in product("ab", ("model export --which global --task", "model get --described --task", RESULT)):
        files.append(tmp_path / f"{len(files)}.safetensors")
        done = run(*line.split(), "risk", "-o", files[-1], "--json", "--home", net.nodes[site].home.root)
        assert json.loads(done.stdout)["class_rates"] == model.class_rates.to_json(), line
        said.append(done.stderr)
    loaded = [*map(bflnode.load_model, files), net.nodes["a"].training("risk").wait(300).model()]

    assert model.class_rates.values == pytest.approx((0.1, 0.9), abs=0.02)
    assert mean_risk(model) == pytest.approx(0.1, abs=0.04)
    assert {(one.id, mean_risk(one), mean_risk(one.classifier)) for one in loaded} == {
        (model.id, *[mean_risk(model)] * 2)
    }
    assert mean_risk(bflnode.load_model(files[0], class_rates="equal")) > 0.2
    assert not any("equally frequent" in line for line in said)


def test_the_chain_has_no_counts_and_the_consent_says_where_they_show(trained):
    net, *_ = trained
    task = read("task", "show", "risk", "--home", net.home.root)

    assert [np.ptp(one["histogram"]) for one in task["participants"]] == [0, 0]
    assert "show its approximate class rates" in net.training("risk").on_chain()[0]
    assert "class rates" not in net.training("idle").on_chain()[0]


def test_a_task_of_another_strategy_starts_from_the_result_under_its_id(trained):
    net, results, *_ = trained
    task = read("task", "show", "later", "--home", net.home.root)

    assert task["specification"]["initial_model"] == results.model().id
    assert net.training("later").wait(300).model().class_rates is None


def test_a_built_in_model_of_floats_is_not_exported_as_one_of_bytes(trained, tmp_path):
    for site in None, "a":
        expected = bflnode.load_model(trained[1].save(tmp_path / f"{site}", site)).predict_proba(NEW)
        graph = trained[1].save(tmp_path / f"{site}.onnx", site).read_bytes()
        assert run_onnx(graph, NEW.numpy())[0] == pytest.approx(expected, abs=1e-4)


def test_a_site_gets_its_own_or_given_rates_on_request(trained, tmp_path, monkeypatch):
    net, results, *_ = trained
    monkeypatch.chdir(tmp_path)
    np.savez("new.npz", inputs=NEW)
    choice = "--task", "risk", "--home", net.home.root, "--class-rates"

    read("model", "get", "-o", "FILE", *choice, "well=99,ill=1")
    rows = read("model", "predict", "new.npz", *choice, "well=99,ill=1")["predictions"]

    risks = [mean_risk(bflnode.load_model("FILE")), np.mean([row["probabilities"][0] for row in rows])]
    assert risks == pytest.approx([mean_risk(results.model(class_rates={"ill": 0.01, "well": 0.99}))] * 2, rel=1e-3)
    assert results.model("a", which="global").class_rates.values == pytest.approx((0.05, 0.95), abs=0.001)
    evaluated = read("model", "eval", *choice, "pooled")
    assert evaluated["loss"] == pytest.approx(results.accuracy("loss").records[0]["global"])


def test_rates_are_refused_where_they_would_count_twice(trained):
    net, results, idle, _ = trained
    line = "model", "eval", "--class-rates", "1,9", "--home", net.home.root, "--task"

    assert "does not assume equal" in complaint(run(*line, "idle"), 1)
    assert run(*line, "risk", "--which", "personalised").exit_code == 2
    with pytest.raises(StudyError, match="does not assume equal"):
        idle.model(class_rates=[1, 9])
    with pytest.raises(StudyError, match="have its class rates"):
        results.model("a", class_rates=[1, 9])


def test_only_an_untrained_result_is_called_no_better_than_a_constant(trained):
    _, results, idle, said = trained
    warning = "Warning from a, b: The task's result is no better than a constant"

    assert (warning in str(idle.accuracy()), warning in str(results.accuracy())) == (True, False)
    assert sum(line.startswith(warning) for line in said) == 1


@pytest.mark.release
def test_save_writes_the_format_that_the_suffix_names(tmp_path):
    inputs, labels = patients(400, 0.2, 0)
    images = (inputs * 255).astype(np.uint8)
    with start_testnet((images, labels), 2, alpha=0, seed=1) as net:
        results = net.train("linear", rounds=1, learning_rate=0.05).wait(300)

    choices = {"global.ONNX": {}, "rated.pt2": {"class_rates": "pooled"}, "site.pt2": {"site": "node1"}}
    for name, choice in (choices | {"alone.pt2": {"site": "node0", "which": "local-only"}}).items():
        file = results.save(tmp_path / name, **choice)
        found, about = (run_torch if name.endswith(".pt2") else run_onnx)(file.read_bytes(), images)
        expected = bflnode.load_model(results.save(tmp_path / file.stem, **choice)).predict_proba(images)
        assert found == pytest.approx(expected, abs=1e-5), name
        assert about["is_personalised"] == ("site" in choice)
        assert results.save(file, **choice) == file, "a repeated call finds its file"
