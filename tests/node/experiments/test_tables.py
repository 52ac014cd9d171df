"""Experiments on CSV files, and their refusal to resume on changed data."""

import re
import tomllib

import numpy as np
import pandas as pd
import pytest

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard
from bflnode.fl.support.progress import silent
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.experiments.data_digest import data_digest
from bflnode.node.experiments.file import ExperimentError, read_experiment
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.run import Workers, read_sites, run_experiment
from bflnode.node.experiments.store import ExperimentFolder, make_folder, open_folder

FILE = """
name = "table"
rounds = 3
clients = 2
training = { learning_rate = 0.1 }
methods = [{ name = "fedavg" }]
[data]
path = "rows.csv"
"""
PARTITIONED = FILE + 'kind = "table"\ntarget = "size"\n'
SITES = FILE + 'kind = "sites"\ntarget = "size"\nsite = "site"\n'
PRESET_RATE = SITES.replace("training = { learning_rate = 0.1 }", "")
SCHEMA = """
[schema]
target = "size"
classes = { large = ["large"], small = ["small"] }
[schema.columns]
width = { centre = 0, scale = 1 }
"""


def begun(path, text):
    values = np.random.default_rng(0).normal(size=(200, 2))
    rows = [f"{'ab'[n % 2]},{x:.2f},{y:.2f},{'large' if x > y else 'small'}" for n, (x, y) in enumerate(values)]
    (path / "rows.csv").write_text("\n".join(["site,width,depth,size", "a,1.234,0,large", *rows]))
    (path / "file.toml").write_text(text)
    return make_folder(path / "results", path / "file.toml", *read_experiment(path / "file.toml"))


def accuracies(folder):
    progress = []
    run_experiment(open_folder(folder.path), Workers(), progress.append)
    return [one.post for one in progress]


def interrupt(_progress):
    raise KeyboardInterrupt


@pytest.mark.parametrize("text", [PARTITIONED, SITES], ids=["partitioned", "sites"])
@pytest.mark.parametrize("row", ["1.235,0,large", "1.234,0,small"])
def test_an_experiment_resumes_only_on_its_original_table(tmp_path, text, row):
    folder, table = begun(tmp_path, text), tmp_path / "rows.csv"
    with pytest.raises(KeyboardInterrupt):
        run_experiment(folder, Workers(), interrupt)
    original = table.read_text()

    table.write_text(original.replace("1.234,0,large", row))
    with pytest.raises(ExperimentError, match="the data has changed"):
        accuracies(folder)

    table.write_text(original)
    assert accuracies(folder)[-1] > 0.85


def test_a_table_without_a_target_is_refused_with_the_key_to_set(tmp_path):
    with pytest.raises(ExperimentError, match=r"data\.target"):
        accuracies(begun(tmp_path, FILE + 'kind = "table"\n'))


def test_a_schema_file_is_stored_with_the_experiment(tmp_path):
    (tmp_path / "schema.toml").write_text(SCHEMA)
    folder = begun(tmp_path, SITES + '[task]\nschema = "schema.toml"\n')
    (tmp_path / "schema.toml").unlink()

    assert list(open_folder(folder.path).experiment.task["schema"]["columns"]) == ["width"]


def test_a_changed_numeric_target_changes_the_data_digest():
    def digest(target):
        inputs, labels = np.ones((1, 1, 1, 2), np.float32), np.zeros(1, np.int64)
        data = LabelledData(inputs, labels, ("value",), targets=np.array([target], np.float32))
        return data_digest([Shard(data, data)])

    assert digest(1.5) == digest(1.5) != digest(2.5)


def test_the_report_names_the_model_and_the_learning_rate_that_was_used(tmp_path):
    def run(name, text):
        (tmp_path / name).mkdir()
        folder = begun(tmp_path / name, text)
        accuracies(folder)
        write_report([folder], folder.path, with_plots=False)
        return pd.read_csv(folder.path / "rounds.csv")["loss"].tolist(), (folder.path / "report.md").read_text()

    losses, report = run("default", PRESET_RATE)
    written_losses, _ = run("written", SITES.replace("0.1", "0.01"))

    assert "The model is linear/1x1x2/2." in report
    assert "The local test sets come from 40 samples; the global one has 40." in report
    assert "learning rate 0.01," in report
    assert losses == written_losses


def test_a_site_column_trains_like_one_file_per_site(tmp_path):
    text = PRESET_RATE.replace("fedavg", "prior-rows")
    (tmp_path / "apart" / "sites").mkdir(parents=True)
    together = begun(tmp_path, text)
    apart = begun(tmp_path / "apart", text.replace("rows.csv", "sites").replace('site = "site"', ""))
    for site, rows in pd.read_csv(tmp_path / "rows.csv").groupby("site"):
        rows.drop(columns="site").to_csv(tmp_path / "apart" / "sites" / f"{site}.csv", index=False)

    def losses(folder):
        accuracies(folder)
        return pd.read_csv(folder.path / "rounds.csv")["loss"].tolist()

    assert losses(together) == losses(apart)


def test_a_schema_beside_the_table_and_the_order_of_sites_are_named(tmp_path, caplog):
    (tmp_path / "schema.toml").write_text(SCHEMA)
    folder = begun(tmp_path, SITES.replace('target = "size"', 'target = "depth"'))

    accuracies(folder)

    assert f"is read with the schema in {tmp_path / 'schema.toml'}" in caplog.text
    assert "the schema defines the target size" in caplog.text
    assert folder.metadata()["sites"] == ["a", "b"]


def test_the_head_of_training_alone_depends_on_its_models(tmp_path):
    heads = set()
    for run, rate in enumerate(["0.1", "0.1", "0.2"]):
        (path := tmp_path / str(run)).mkdir()
        folder = begun(path, SITES.replace("fedavg", "local").replace("0.1", rate))
        accuracies(folder)
        heads.add(pd.read_csv(folder.path / "rounds.csv")["head"].iloc[-1])

    assert len(heads) == 2


@pytest.mark.parametrize("text", [PARTITIONED, SITES], ids=["partitioned", "sites"])
def test_the_used_schema_repeats_a_run_and_another_one_changes_the_model(tmp_path, text):
    def run(name, schema):
        (tmp_path / name).mkdir()
        if schema:
            (tmp_path / name / "schema.toml").write_text(schema)
        accuracies(folder := begun(tmp_path / name, text))
        return folder.metadata()

    drafted = run("drafted", "")
    repeated = run("repeated", (tmp_path / "drafted" / "results" / "used-schema.toml").read_text())

    assert repeated["data_sha256"] == drafted["data_sha256"]
    assert drafted["architecture"] != run("narrow", SCHEMA)["architecture"] == "linear/1x1x1/2"


def test_private_training_keeps_its_learning_rate_beside_that_of_the_other_methods(tmp_path):
    (tmp_path / "schema.toml").write_text(SCHEMA)
    accuracies(folder := begun(tmp_path, 'task.schema = "schema.toml"\n' + PRESET_RATE))
    write_report([folder], tmp_path, with_plots=False)
    report = (tmp_path / "report.md").read_text()

    assert "(adam, learning rate 0.01," in report
    assert "steps per round, learning rate 0.3)" in report


def test_sites_in_one_table_are_refused_without_their_column(tmp_path):
    with pytest.raises(ExperimentError, match=r"the site in data\.site"):
        accuracies(begun(tmp_path, SITES.replace('site = "site"', "")))


def test_a_site_column_gives_a_warning_for_a_folder_of_sites(tmp_path, caplog):
    folder = begun(tmp_path, SITES.replace("rows.csv", "sites"))
    (tmp_path / "sites").mkdir()
    for site, rows in pd.read_csv(tmp_path / "rows.csv").groupby("site"):
        rows.to_csv(tmp_path / "sites" / f"{site}.csv", index=False)

    accuracies(folder)

    assert "the site column does not split them" in caplog.text


TASK = PRESET_RATE.replace('methods = [{ name = "fedavg" }]', "").replace("rounds = 3", "rounds = 2")


def test_a_task_without_a_schema_is_warned_and_the_advice_gives_a_table_tasks_defaults(tmp_path, caplog):
    accuracies(begun(tmp_path, TASK + "[task]\nlabel_check = true"))
    advice = re.search(r"names no schema.* task\.(schema = .*)", caplog.text)[1]
    caplog.clear()
    (tmp_path / "again").mkdir()

    accuracies(folder := begun(tmp_path / "again", f"{TASK}[task]\n{advice}"))

    assert (folder.experiment.task_settings.epsilon, "names no schema" in caplog.text) == (2, False)


@pytest.mark.parametrize("setting", ['outcome = "size"', 'event = ["large"]', 'columns = ["width"]'])
def test_a_data_dictionarys_settings_are_refused_with_the_key_to_use(tmp_path, setting):
    with pytest.raises(ExperimentError, match=r"refers to a data dictionary.* data\.target"):
        begun(tmp_path, f"{TASK}[task]\n{setting}")


def test_the_report_names_a_site_that_was_left_out(tmp_path):
    attack = 'attack = { name = "scale", share = 0.25, strength = 1000 }'
    folder = begun(tmp_path, attack + TASK.replace("clients = 2", "clients = 4") + "[task]\nepsilon = 0")
    rows = pd.read_csv(tmp_path / "rows.csv")
    rows.assign(site=["abcd"[n % 4] for n in rows.index]).to_csv(tmp_path / "rows.csv", index=False)
    accuracies(folder)

    (answer,) = write_report([folder], tmp_path, with_plots=False)["experiments"]

    assert [(one["site"], one["exclusions"]) for one in answer["excluded_clients"]] == [("d", {"oversized": 2})]
    assert "| 3 (d), attacker | 2 of 2 | screening: oversized (2) |" in (tmp_path / "report.md").read_text()


def test_sites_of_one_table_that_differ_widely_are_standardised_by_all_rows(tmp_path, caplog):
    folder = begun(tmp_path, SITES)
    table = pd.read_csv(tmp_path / "rows.csv")
    table["width"] = (table["width"] + 10) * np.where(table["site"] == "a", 1, 37)
    table.to_csv(tmp_path / "rows.csv", index=False)
    other = make_folder(tmp_path / "other", tmp_path / "file.toml", folder.experiment, SITES.encode())

    run_experiment(other, Workers(), lambda _: None)

    assert "differ widely from the largest one (b in width)" in caplog.text
    (width,) = (one for one in read_sites(other, silent) if len(one.train) == 80)
    assert 0 < np.ptp(width.train.inputs[..., 0]) < 5


@pytest.mark.parametrize("name", ["paa", "bfln"])
def test_clustering_compares_the_updates_of_a_linear_model_and_refuses_its_prototypes(tmp_path, name):
    text = SITES.replace("clients = 2", "clients = 4").replace('"fedavg"', f'"{name}", clusters = 2')
    folder, rows = begun(tmp_path, text), pd.read_csv(tmp_path / "rows.csv")
    rows["site"] = ["abcd"[n % 4] for n in rows.index]
    is_reversed = rows["site"].isin(["b", "c"])
    rows.loc[is_reversed, "size"] = rows["size"].map({"large": "small", "small": "large"})
    rows.to_csv(tmp_path / "rows.csv", index=False)

    accuracies(folder)

    assert pd.read_csv(folder.path / "clients.csv")["cluster"].tolist() == [0, 1, 1, 0] * 3
    (tmp_path / "refused").mkdir()
    with pytest.raises(ExperimentError, match="linear models all have equal prototypes"):
        accuracies(begun(tmp_path / "refused", SITES.replace('"fedavg"', f'"{name}", similarity = "prototypes"')))


def test_the_default_methods_global_model_is_scored_with_the_pooled_class_rates(tmp_path):
    """The columns say nothing about the outcome, so equal rates would predict each class half of the time."""
    folder, rows = begun(tmp_path, SITES.replace("fedavg", "prior-rows")), pd.read_csv(tmp_path / "rows.csv")
    rows["size"] = np.where(rows.index % 20 < 2, "large", "small")
    rows.to_csv(tmp_path / "rows.csv", index=False)

    accuracies(folder)

    assert pd.read_csv(folder.path / "rounds.csv")["global"].iloc[-1] > 0.75


def test_a_mistyped_site_is_named(tmp_path):
    folder = begun(tmp_path, SITES)
    with (tmp_path / "rows.csv").open("a") as file:
        file.write("\naa,0.5,0.1,large")

    with pytest.raises(DatasetError, match="the site 'aa' has 1 training and 0 test samples"):
        read_sites(folder, silent)


@pytest.mark.parametrize("text", [PARTITIONED, SITES, f'{SITES}[task]\nschema = "schema.toml"\nsolver = "gradient"\n'])
def test_a_begun_experiment_keeps_version_1_of_a_schema_that_states_none(tmp_path, monkeypatch, text):
    def stop(_):
        raise KeyboardInterrupt

    (tmp_path / "schema.toml").write_text(SCHEMA)
    folder = begun(tmp_path, text.replace('target = "size"\n', "") if "[task]" in text else text)
    with (tmp_path / "rows.csv").open("a") as file:
        file.write("\na,>2,0,large\nb,>2,0,large")  # a missing value only in version 1
    stored = Schema.from_document(tomllib.loads(SCHEMA)["schema"]).with_default_version(1)
    with monkeypatch.context() as patched:
        patched.setattr(ExperimentFolder, "first_version_schema", lambda _: stored)
        with pytest.raises(KeyboardInterrupt):
            run_experiment(folder, Workers(), stop)

    assert accuracies(folder)
    assert open_folder(folder.path).first_version_schema().version == 1
