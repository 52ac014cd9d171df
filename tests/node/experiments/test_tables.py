"""Experiments on CSV files, and their refusal to resume on changed data."""

import numpy as np
import pytest

from bflnode.node.experiments.file import ExperimentError, read_experiment
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder, open_folder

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
