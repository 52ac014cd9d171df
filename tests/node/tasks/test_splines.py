"""`architecture = "splines"` in a task file."""

import re

import numpy as np
import pytest
import tomli_w

from bflnode.consensus.chain.sum_terms import Method
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import HomeError
from bflnode.node.experiments.task import expand_task
from bflnode.node.models.model_files import content_id, load_model, with_description
from tests.node.command_line import read
from tests.node.tasks.test_sums import NUMERIC, SCHEMA, SITES, drafted, initialised, table

SPLINES = {"architecture": "splines"}
WIDE = SCHEMA | {"columns": {f"x{index}": {"centre": 0, "scale": 1} for index in range(63)}}


@pytest.mark.parametrize("settings", [{}, {"epsilon": 0}, {"schema": NUMERIC}, {"shared_noise": True}])
def test_splines_select_newtons_method(tmp_path, settings):
    body = drafted(tmp_path, SPLINES | settings).body
    assert body.terms.sums.method is Method.NEWTON
    assert body.specification.architecture.startswith("splines/1x1x4/")


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"schema": None}, "is for tables"),
        ({"solver": "gradient"}, "cannot be combined with solver"),
        ({"initial": "model.safetensors"}, "cannot be combined with initial"),
        ({"analysis": "logistic"}, "trains no model"),
        ({"schema": WIDE}, "adds 7 inputs per numeric column"),
    ],
)
def test_what_splines_cannot_do_is_refused(tmp_path, settings, reason):
    with pytest.raises(HomeError, match=reason):
        drafted(tmp_path, SPLINES | settings)


def test_experiments_refuse_splines_instead_of_taking_gradient_steps():
    experiment = {"name": "x", "data": {"kind": "sites"}, "task": SPLINES | {"schema": SCHEMA}}
    with pytest.raises(HomeError, match='architecture = "splines" is for tasks on sums'):
        expand_task(experiment, default_clients=3)


def test_a_spline_model_loads_and_is_evaluated_but_starts_no_training(tmp_path):
    task = drafted(tmp_path, SPLINES)
    about = ModelDescription(content_id(task.files[0]), task.model.id, ("no", "yes"), task.schema.decode())
    (tmp_path / "model").write_bytes(with_description(task.files[0], about))
    (tmp_path / "new.csv").write_text("pain,age\n1,60\n")
    model = load_model(tmp_path / "model", "")
    assert model(model.read(tmp_path / "new.csv")).shape == (1, 2)
    assert drafted(tmp_path, {"schema": None, "evaluate": "model"}).model.id == task.model.id
    with pytest.raises(HomeError, match="training cannot continue from splines"):
        drafted(tmp_path, {"initial": "model"})


def forecast(home, folder, settings):
    (folder / "task.toml").write_text(tomli_w.dumps(table(settings)))
    notes = read("task", "publish", folder / "task.toml", "--dry-run", "--home", home.root)["notes"]
    return " ".join(note for note in notes if "training alone" in note)


@pytest.mark.slow
def test_the_dry_run_warns_until_its_advice_is_followed(tmp_path):
    """The outcome is a deterministic curve of the age, so every split gives the same forecast."""
    (tmp_path / "sites").mkdir()
    ages = np.random.default_rng(0).uniform(10, 90, 900)
    rows = "".join(f"{n % 3},{age},{((age - 50) / 5) ** 2 + n * 7 % 11}\n" for n, age in enumerate(ages))
    for site in SITES:
        (tmp_path / "sites" / f"{site}.csv").write_text("pain,age,days\n" + rows)
    home, _ = initialised(tmp_path, "--sites SITES --target days --regression")
    schema = Schema.from_bytes(load_shard(home.shard).schema).to_document()
    warning = forecast(home, tmp_path, {"schema": schema})
    assert "unlikely to beat training alone" in warning
    assert 'Set architecture = "gam"' in warning
    assert forecast(home, tmp_path, {"schema": schema, "architecture": "gam"}) == ""
    assert forecast(home, tmp_path, {"schema": schema, **SPLINES}) == ""
    noisy = forecast(home, tmp_path, {"schema": schema, **SPLINES, "epsilon": 0.1})
    epsilon = float(re.search(r"set epsilon = (\d+)", noisy)[1])
    assert forecast(home, tmp_path, {"schema": schema, **SPLINES, "epsilon": epsilon}) == ""
    assert forecast(home, tmp_path, {"architecture": "linear"}).startswith("No local dataset fits")
